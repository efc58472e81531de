//! Identifies the user and machine that run this process.

use std::env;
use std::fs;

/// Returns the user who runs this process and the machine, such as `ops@bastion`. Under `sudo`, this is the
/// user who invoked `sudo`.
pub fn operator() -> String {
    let uid = rustix::process::getuid().as_raw();
    let user = non_blank_variable("SUDO_USER")
        .or_else(|| user_name_of(uid, &fs::read_to_string("/etc/passwd").unwrap_or_default()))
        .or_else(|| non_blank_variable("USER"))
        .unwrap_or_else(|| format!("user {uid}"));
    format!("{}@{}", user.trim(), rustix::system::uname().nodename().to_string_lossy())
}

fn non_blank_variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.trim().is_empty())
}

/// Looks up a user id in the content of `/etc/passwd`, which lacks the users of a directory service such as
/// LDAP.
fn user_name_of(uid: u32, passwd: &str) -> Option<String> {
    let uid = uid.to_string();
    passwd.lines().find_map(|line| {
        // A line begins with `name:password:uid`.
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == uid).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_name_is_looked_up_by_uid() {
        let passwd = "\
root:x:0:0:root:/root:/bin/sh

ops:x:1005:1005::/home/ops:/bin/sh
";
        assert_eq!(user_name_of(1005, passwd).as_deref(), Some("ops"));
        assert_eq!(user_name_of(5, passwd), None, "the end of a uid is no match");
    }

    #[test]
    fn the_operator_names_a_user_and_a_machine() {
        let operator = operator();
        let (user, machine) = operator.split_once('@').unwrap();
        assert!(!user.is_empty() && !machine.is_empty() && !machine.contains('\n'), "{operator}");
    }
}
