//! Parses the file of `exec --hosts-file`. Each line has one `host`, `host:port` or `[address]:port`, and `#`
//! starts a comment.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use kwdb_scale::{Address, HostName};
use kwdb_scale_local::read_text_up_to;

use crate::failure::Failure;

#[derive(Debug)]
pub(crate) struct Target {
    /// A DNS name or an IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
}

impl Target {
    /// Returns the host's name for results: its address, with the port if the file gives one.
    pub(crate) fn name(&self) -> HostName {
        HostName::new(match self.port {
            None => self.host.clone(),
            Some(port) if self.host.contains(':') => format!("[{}]:{port}", self.host),
            Some(port) => format!("{}:{port}", self.host),
        })
    }

    /// Returns a normalized address, for detecting duplicates. A missing port counts as 0, because `--port`
    /// chooses it.
    fn address(&self) -> Address {
        Address::new(format!("[{}]:{}", self.host, self.port.unwrap_or_default()))
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let (host, port) = split_host_and_port(text)?;

        // Reject characters that are special to a shell, an option parser or a known_hosts file.
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%');
        if text.contains('@') {
            return Err("the user is given with --user");
        }
        if host.is_empty() || host.starts_with('-') || !host.chars().all(plain) {
            return Err("it is not a DNS name or an IP address");
        }

        let port = match port.map(str::parse) {
            None => None,
            Some(Ok(port)) if port > 0 => Some(port),
            Some(_) => return Err("its port is not between 1 and 65535"),
        };
        Ok(Self { host: host.to_owned(), port })
    }
}

/// Splits `host`, `host:port`, `[address]` or `[address]:port`.
fn split_host_and_port(text: &str) -> Result<(&str, Option<&str>), &'static str> {
    let Some(bracketed) = text.strip_prefix('[') else {
        return Ok(match text.split_once(':') {
            Some((host, port)) if !port.contains(':') => (host, Some(port)),
            // No colon, or the several colons of an IPv6 address.
            _ => (text, None),
        });
    };

    let (host, rest) = bracketed.split_once(']').ok_or("its '[' is not closed")?;
    if !rest.is_empty() {
        let port = rest.strip_prefix(':').ok_or("it has text after ']'")?;
        return Ok((host, Some(port)));
    }

    // Ignoring an inventory group such as `[db]` would run the command on the hosts of all groups.
    let is_ip_address = host.split('%').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok());
    if !is_ip_address {
        return Err("it looks like a group of an inventory, and groups are not supported");
    }
    Ok((host, None))
}

pub(crate) fn read(path: &Path) -> Result<Vec<Target>, Failure> {
    let shown = path.display();
    let limit_mib = 4;
    let text = read_text_up_to(path, limit_mib).map_err(|e| match e.kind() {
        ErrorKind::InvalidData => Failure::usage(format!("the file of hosts {shown}: {e}")),
        _ => Failure::unreadable("the file of hosts", path, &e),
    })?;

    // `why` begins with its own separator, as in ", line 3: …".
    parse(&text).map_err(|why| Failure::usage(format!("{shown}{why}")))
}

/// Parses the text of the file. An error is worded to follow the file's name.
fn parse(text: &str) -> Result<Vec<Target>, String> {
    let mut seen = BTreeMap::new();
    let mut targets = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let word = line.split('#').next().unwrap_or_default().trim();
        if word.is_empty() {
            continue;
        }

        let target = Target::parse(word).map_err(|why| {
            let word = word.escape_debug();
            format!(
                ", line {number}: '{word}' cannot be used: {why}; write host, host:port or [address]:port"
            )
        })?;
        if let Some(first) = seen.insert(target.address(), number) {
            return Err(format!(
                ", line {number}: '{}' already appears on line {first}; write each host once",
                target.name()
            ));
        }
        targets.push(target);
    }

    if targets.is_empty() {
        return Err(" names no host; write one per line".to_owned());
    }
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hosts_in_file_order() {
        let text = concat!(
            "# the fleet\n",
            "db1\n",
            "  10.0.0.2:2222 # second\r\n",
            "\n",
            "[fd00::1]:22\n",
            "fe80::1%eth0\n",
            "[::1]",
        );
        let names: Vec<String> = parse(text).unwrap().iter().map(|t| t.name().to_string()).collect();
        assert_eq!(names, ["db1", "10.0.0.2:2222", "[fd00::1]:22", "fe80::1%eth0", "::1"]);
    }

    #[test]
    fn parse_errors_name_the_line_and_the_reason() {
        for (text, why) in [
            ("", "names no host"),
            ("# none\n", "names no host"),
            ("a\nb\na", "line 3: 'a' already appears on line 1"),
            ("db1:22\nDB1:22", "line 2: 'DB1:22' already appears on line 1"),
            ("::1\n[0:0::1]", "line 2: '0:0::1' already appears on line 1"),
            // Names that ssh, a shell or a terminal would interpret.
            ("a\n-oProxyCommand=x", "line 2"),
            ("$(touch x)", "line 1"),
            ("a;reboot", "line 1"),
            ("a b", "line 1"),
            ("a\u{1b}[2J", "line 1"),
            // The error points to the option that gives the user.
            ("ops@a", "--user"),
            // Invalid ports, brackets and names.
            ("a:0", "between 1 and 65535"),
            ("a:99999", "between 1 and 65535"),
            ("a:ssh", "between 1 and 65535"),
            ("[db]\na", "line 1: '[db]' cannot be used: it looks like a group"),
            ("a\n[db:vars]", "group"),
            ("[::1", "not closed"),
            ("[::1]22", "after ']'"),
            (":22", "line 1"),
            ("ü", "line 1"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(why), "{text:?}: {error}");
            assert!(!error.contains(char::is_control), "{error:?}");
        }
    }
}
