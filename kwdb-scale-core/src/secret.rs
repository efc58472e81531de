//! A string that must never be printed.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::{fmt, io};

use serde::Deserialize;

use crate::util::encoding::decode;

/// A password or a key. `Debug` and `Display` print `[redacted]`; there is no `Serialize`.
#[derive(Clone, Deserialize, Eq, PartialEq)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the password in a file with this content: its first line.
    ///
    /// # Errors
    /// Fails if the content is not text.
    pub fn from_password_file(content: Vec<u8>) -> io::Result<Self> {
        Ok(Self::new(decode(content)?.lines().next().unwrap_or_default()))
    }

    /// Returns the secret. Call this only where the value is used.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

/// Returns the names of environment variables, each with a placeholder that prints as `[redacted]`.
pub fn redacted(env: &BTreeMap<String, String>) -> BTreeMap<&str, Secret> {
    env.keys().map(|name| (name.as_str(), Secret::new(""))).collect()
}

/// Hides the login and the query of each URL in the output of another program. Users put passwords and tokens there.
pub fn redact_urls(text: &str) -> String {
    text.split_inclusive(char::is_whitespace).map(redact_url).collect()
}

fn redact_url(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };

    let mut rest = match rest.rsplit_once('@') {
        Some((_login, place)) => format!("[redacted]@{place}"),
        None => rest.to_owned(),
    };
    if let Some(query) = rest.find('?') {
        rest.replace_range(query + 1..rest.trim_end().len(), "[redacted]");
    }
    format!("{scheme}://{rest}")
}

/// The environment belongs to the whole process, so one cluster's password is kept from another's hooks too.
static SECRET_VARIABLES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Notes that an environment variable holds a secret. No program that the transports start inherits it afterwards.
pub fn withhold_variable(name: &str) {
    SECRET_VARIABLES.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
}

/// Creates the command for a program on this machine, without the [withheld](withhold_variable) variables.
pub fn command_without_secrets(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in SECRET_VARIABLES.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        command.env_remove(name);
    }
    command
}

#[cfg(test)]
mod tests {
    #[test]
    fn display_and_debug_redact_the_secret() {
        let s = super::Secret::new("hunter2");
        assert_eq!(format!("{s} {s:?}"), "[redacted] [redacted]");
    }

    #[test]
    fn password_file_may_come_from_a_windows_editor() {
        let plain: &[u8] = b"a b\n";
        let utf8_with_byte_order_mark: &[u8] = b"\xef\xbb\xbfa b\r\n";
        let utf16: &[u8] = b"\xff\xfea\0 \0b\0\r\0\n\0";

        for content in [plain, utf8_with_byte_order_mark, utf16] {
            assert_eq!(super::Secret::from_password_file(content.to_vec()).unwrap().expose(), "a b");
        }
    }

    #[test]
    fn urls_lose_their_login_and_their_query() {
        assert_eq!(
            super::redact_urls("get http://etl:p@ss@files/r.csv and s3://b/r?KEY=x\nfor me@home?"),
            "get http://[redacted]@files/r.csv and s3://b/r?[redacted]\nfor me@home?"
        );
    }
}
