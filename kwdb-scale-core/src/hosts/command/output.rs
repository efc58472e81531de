//! Parsers of kwbase's output other than tables: its version, its errors, and failures of a start.

use super::parse::ParseError;
use crate::topology::StartMode;

/// The text before a password in a flag or a connection string.
const PASSWORD_KEY: &str = "password=";

/// The output of `kwbase version`.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct VersionOutput {
    /// The build tag, such as `V3.2.1`. It is `unknown` for a build that was not made by the makefile.
    pub build: String,
    /// `Platform:`.
    pub platform: Option<String>,
    /// `Build SHA-1:`.
    pub sha1: Option<String>,
}

/// Parses `kwbase version`.
pub fn version(text: &str) -> Result<VersionOutput, ParseError> {
    let build = labelled_value(text, &["KaiwuDB Version", "KWDB Version", "Build Tag"]);
    Ok(VersionOutput {
        build: build.ok_or(ParseError::Absent("KaiwuDB Version:"))?,
        platform: labelled_value(text, &["Platform"]),
        sha1: labelled_value(text, &["Build SHA-1"]),
    })
}

/// Returns the first non-empty value of a line `LABEL: VALUE` that has one of `labels`.
fn labelled_value(text: &str, labels: &[&str]) -> Option<String> {
    for (label, value) in text.lines().filter_map(|line| line.split_once(':')) {
        let value = value.trim();
        let is_wanted = labels.iter().any(|wanted| label.trim().eq_ignore_ascii_case(wanted));
        if is_wanted && !value.is_empty() {
            return Some(value.to_owned());
        }
    }
    None
}

/// The parsed standard error of kwbase. `ERROR: …` may span lines, and be followed by `SQLSTATE:`, `DETAIL:`
/// and `HINT:`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Diagnostics {
    /// The lines `warning: …`, without that prefix. A successful command may print them too.
    pub warnings: Vec<String>,
    /// Log lines such as `E261123 … cannot reuse client connection`. They are harmless if the command
    /// succeeded.
    pub log: Vec<String>,
    /// The last error.
    pub error: Option<String>,
    /// `SQLSTATE:`; kwbase leaves out its own code XXUUU.
    pub sqlstate: Option<String>,
    /// `DETAIL:`.
    pub detail: Option<String>,
    /// `HINT:`.
    pub hint: Option<String>,
    /// The command of `Failed running "…"`.
    pub failed: Option<String>,
}

/// Parses the standard error of kwbase.
pub fn diagnostics(stderr: &str) -> Diagnostics {
    let mut parsed = Diagnostics::default();
    let mut in_error = false;

    for line in clean(stderr).lines() {
        let error_start = ["ERROR: ", "FATAL: ", "PANIC: "].iter().find_map(|s| line.strip_prefix(s));
        if let Some(first) = error_start {
            // Only the last error is kept, so the details of an earlier one no longer apply.
            parsed.sqlstate = None;
            parsed.detail = None;
            parsed.hint = None;

            // A message that came through the logger carries its severity twice.
            parsed.error = Some(first.strip_prefix("ERROR: ").unwrap_or(first).to_owned());
            in_error = true;
        } else if let Some(command) = line.strip_prefix("Failed running ") {
            parsed.failed = Some(command.trim().trim_matches('"').to_owned());
            in_error = false;
        } else if let Some(text) = line.strip_prefix("warning: ") {
            parsed.warnings.push(text.to_owned());
            in_error = false;
        } else if is_log_line(line) {
            parsed.log.push(line.to_owned());
            in_error = false;
        } else if let Some(code) = line.strip_prefix("SQLSTATE: ") {
            parsed.sqlstate = Some(code.trim().to_owned());
        } else if let Some(text) = line.strip_prefix("DETAIL: ") {
            parsed.detail = Some(text.to_owned());
        } else if let Some(text) = line.strip_prefix("HINT: ") {
            parsed.hint = Some(text.to_owned());
        } else if in_error && let Some(error) = &mut parsed.error {
            error.push('\n');
            error.push_str(line);
        }
    }

    parsed.error = parsed.error.map(|e| e.trim().to_owned());
    parsed
}

/// Returns `true` for a line such as `E261123 13:14:50.452520 28 rpc/context.go:1029  …`.
pub(crate) fn is_log_line(line: &str) -> bool {
    let mut chars = line.chars();
    let has_severity = chars.next().is_some_and(|c| "IWEF".contains(c));
    let has_date = chars.by_ref().take(6).filter(char::is_ascii_digit).count() == 6;
    has_severity && has_date && chars.next() == Some(' ')
}

/// A recognised cause of a failed start.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum StartFailure {
    /// `Check start mode failed!`: the cluster runs with another subcommand. The store now records the
    /// cluster's mode, and must be emptied before a retry.
    StartMode {
        /// The node's mode.
        is: StartMode,
        /// The cluster's mode.
        should: StartMode,
    },
    /// Another process listens on one of the node's ports.
    PortInUse {
        /// The flag to change, such as `--http-addr`, when it was named.
        flag: Option<String>,
    },
    /// The machine does not have an address on which the node should listen.
    AddressNotLocal {
        /// The flag with the address, such as `--listen-addr`, when it was named.
        flag: Option<String>,
    },
    /// The machine cannot resolve the host name in an address.
    NameUnknown {
        /// The flag with the address, such as `--listen-addr`, when it was named.
        flag: Option<String>,
        /// The name.
        name: String,
    },
    /// `--brpc-addr` without a port.
    BrpcPort,
    /// The store belongs to another cluster.
    OtherCluster,
    /// The store has the start mode file of an earlier node, or lacks its own.
    StartModeFile,
    /// Another process uses the store.
    StoreLocked,
    /// The certificates are absent, unreadable or from another CA.
    Certificates,
    /// The release needs a licence to join (2.2.0).
    Licence,
    /// The release does not know a flag.
    UnknownFlag(String),
    /// Access to a file or directory is denied.
    Permission,
}

impl StartFailure {
    /// Returns one line with the cause and the cure.
    pub fn advice(&self) -> String {
        match self {
            Self::StartMode { is, should } => format!(
                "the node was started with {is} but the cluster runs with {should}: start it with \
                 {should}, and name an empty directory as the store"
            ),
            Self::PortInUse { flag: Some(flag) } => {
                format!("the port of {flag} is in use: check what listens there, or change {flag}")
            }
            Self::PortInUse { flag: None } => {
                "a port is in use: check what listens there, or change it".to_owned()
            }
            Self::AddressNotLocal { flag } => {
                let flag = flag.as_deref().unwrap_or("its command line");
                format!(
                    "the address in {flag} does not belong to the machine: correct it, or how the host is \
                     reached (the node may have been started on another machine)"
                )
            }
            Self::NameUnknown { flag, name } => {
                let flag = flag.as_deref().unwrap_or("its command line");
                format!(
                    "the machine cannot resolve {name} in {flag}: use one of the machine's IP addresses, \
                     or add the name to its /etc/hosts or to DNS"
                )
            }
            Self::BrpcPort => "--brpc-addr has no port: give one, such as :27257".to_owned(),
            Self::OtherCluster => {
                "the store belongs to another cluster: name an empty directory as the store".to_owned()
            }
            Self::StartModeFile => "another node has used the store (kwbase.start_mode): \
                 name an empty directory as the store"
                .to_owned(),
            Self::StoreLocked => "another process uses the store, and may be a member: \
                 leave it alone, and name another store"
                .to_owned(),
            Self::Certificates => {
                "the certificates cannot be used: check certs_dir (ca.crt, node.crt, node.key of mode 0600, \
                 the node's address in node.crt, the cluster's CA)"
                    .to_owned()
            }
            Self::Licence => "this release joins only with a licence: use 2.2.1 or newer".to_owned(),
            Self::UnknownFlag(flag) => format!("this release does not know {flag}: leave it out"),
            Self::Permission => {
                "this user has no permission for a file or directory: check its owner".to_owned()
            }
        }
    }
}

/// Recognises the cause of a failed start in its combined standard output and standard error.
pub fn start_failure(text: &str) -> Option<StartFailure> {
    let text = clean(text);
    let text = text.as_str();

    if let Some(failure) = recognise_wrong_start_mode(text) {
        return Some(failure);
    }
    if text.contains("--brpc-addr's port not specified") {
        return Some(StartFailure::BrpcPort);
    }

    // A failed lookup comes first, because it may also carry the advice to change the port.
    if let Some(failure) = recognise_unknown_name(text) {
        return Some(failure);
    }
    if let Some((_, rest)) = text.split_once("consider changing the port via ") {
        let flag = first_word(rest);
        // kwbase gives this advice for every failure to listen.
        return Some(if reports_address_not_local(text) {
            StartFailure::AddressNotLocal { flag }
        } else {
            StartFailure::PortInUse { flag }
        });
    }

    if let Some((_, rest)) = text.split_once("unknown flag: ") {
        let flag = rest.split_whitespace().next().unwrap_or_default();
        return Some(StartFailure::UnknownFlag(flag.to_owned()));
    }
    if reports_address_not_local(text) {
        return Some(StartFailure::AddressNotLocal { flag: None });
    }
    recognise_by_phrase(text)
}

/// Recognises `Node start mode is start, should be start-single-replica`.
fn recognise_wrong_start_mode(text: &str) -> Option<StartFailure> {
    let (_, rest) = text.split_once("Node start mode is ")?;
    let mut words = rest.split([',', ' ', '\n']).filter(|word| !word.is_empty());

    let is = words.next().unwrap_or_default();
    let should = words.skip_while(|word| *word != "be").nth(1).unwrap_or_default().trim_end_matches('.');
    Some(StartFailure::StartMode { is: StartMode::from(is), should: StartMode::from(should) })
}

/// Recognises the failures that a fixed phrase identifies. The first entry that matches applies.
fn recognise_by_phrase(text: &str) -> Option<StartFailure> {
    let table: [(&[&str], StartFailure); 7] = [
        (&["address already in use"], StartFailure::PortInUse { flag: None }),
        (&["doesn't match server cluster ID", "from different cluster"], StartFailure::OtherCluster),
        (
            &["start mode file does not exist", "start mode file exist when bootstrap"],
            StartFailure::StartModeFile,
        ),
        (&["enterprise license"], StartFailure::Licence),
        (&["cannot load certificates", "x509:", "key file ", "problem with "], StartFailure::Certificates),
        (
            &["Resource temporarily unavailable", "resource temporarily unavailable", "could not lock"],
            StartFailure::StoreLocked,
        ),
        (&["permission denied", "Permission denied", "read-only file system"], StartFailure::Permission),
    ];

    for (phrases, failure) in table {
        if phrases.iter().any(|phrase| text.contains(phrase)) {
            return Some(failure);
        }
    }
    None
}

fn first_word(text: &str) -> Option<String> {
    text.split_whitespace().next().map(|word| word.trim_end_matches(['.', ',', ':', ')']).to_owned())
}

/// Recognises a failed lookup, such as `invalid --listen-addr: lookup NAME on 10.0.0.53:53: no such host`. If
/// the lookup fails only when the node opens its listener, kwbase prints its advice to change the port
/// instead.
fn recognise_unknown_name(text: &str) -> Option<StartFailure> {
    let before_flag = ["invalid --", "consider changing the port via --"];
    before_flag.iter().find_map(|before| {
        let (_, rest) = text.split_once(before)?;
        let line = rest.lines().next()?;
        let flag = first_word(line).map(|flag| format!("--{flag}"));
        let (_, after_lookup) = line.split_once(": lookup ")?;
        Some(StartFailure::NameUnknown { flag, name: first_word(after_lookup)? })
    })
}

/// Recognises `EADDRNOTAVAIL`, whose message starts with a lower-case letter in Go and a capital in libc.
fn reports_address_not_local(text: &str) -> bool {
    text.contains("annot assign requested address")
}

/// Returns the last `lines` lines of an output, without blank lines, the banner of insecure mode, colours and
/// secrets.
pub fn last_lines(text: &str, lines: usize) -> String {
    let clean = clean(text);
    let mut kept: Vec<&str> =
        clean.lines().map(str::trim_end).filter(|line| !is_blank_or_banner(line)).collect();
    let tail = kept.split_off(kept.len().saturating_sub(lines));
    tail.join("\n")
}

/// Returns `true` for a line that is blank, or looks like a part of the banner of insecure mode.
fn is_blank_or_banner(line: &str) -> bool {
    let bare = line.trim_start_matches(['*', ' ']);
    bare.is_empty()
        || bare.starts_with("- ")
        || bare.starts_with("WARNING: RUNNING IN INSECURE MODE")
        || bare.starts_with("Check out how to secure")
}

/// Returns text that is safe to show. Removes terminal escapes and other control characters, turns `\r` into
/// a line break, and redacts passwords.
pub fn clean(text: &str) -> String {
    let text = strip_control_characters(text);

    let may_have_password = text.contains("://") || text.to_ascii_lowercase().contains(PASSWORD_KEY);
    if !may_have_password {
        return text;
    }
    text.split_inclusive(char::is_whitespace).map(redact_word).collect()
}

fn strip_control_characters(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\u{1b}' if chars.peek() == Some(&'[') => {
                chars.next();
                // A control sequence ends at its first byte from @ to ~.
                for part in chars.by_ref() {
                    if ('@'..='~').contains(&part) {
                        break;
                    }
                }
            }
            '\r' if chars.peek() == Some(&'\n') => {}
            '\r' => out.push('\n'),
            '\n' | '\t' => out.push(c),
            _ if c.is_control() => {}
            _ => out.push(c),
        }
    }
    out
}

fn redact_word(word: &str) -> String {
    let word = redact_url_password(word).unwrap_or_else(|| word.to_owned());
    redact_password_value(&word).unwrap_or(word)
}

/// Redacts the rest of a word after `password=`. Returns `None` if it has no such key.
fn redact_password_value(word: &str) -> Option<String> {
    let value_start = word.to_ascii_lowercase().find(PASSWORD_KEY)? + PASSWORD_KEY.len();
    let head = word.get(..value_start).unwrap_or_default();
    let trailing_space = word.get(word.trim_end().len()..).unwrap_or_default();
    Some(format!("{head}[redacted]{trailing_space}"))
}

/// Redacts the password in `scheme://user:password@host`. Returns `None` for any other word.
fn redact_url_password(word: &str) -> Option<String> {
    let (scheme, rest) = word.split_once("://")?;
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let (credentials, _) = authority.rsplit_once('@')?;
    let (user, _) = credentials.split_once(':')?;

    let after_password = rest.get(credentials.len()..).unwrap_or_default();
    Some(format!("{scheme}://{user}:[redacted]{after_password}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_passwords_of_a_url_are_redacted() {
        assert_eq!(clean("pg://u:one@h?sslpassword=two"), "pg://u:[redacted]@h?sslpassword=[redacted]");
    }

    #[test]
    fn cleaned_output_has_no_colours_or_passwords() {
        let text = "\u{1b}[1;31mbad\u{1b}[0m postgresql://root:se@cret@h:1/db?x --import-password=abc\nnext";
        assert_eq!(
            clean(text),
            "bad postgresql://root:[redacted]@h:1/db?x --import-password=[redacted]\nnext"
        );
    }

    #[test]
    fn the_word_password_in_a_sentence_is_not_redacted() {
        assert_eq!(clean("password authentication failed"), "password authentication failed");
    }

    #[test]
    fn a_start_in_the_wrong_mode_is_recognised() {
        assert_eq!(
            start_failure(
                "ERROR: Check start mode failed! Node start mode is start, should be start-single-replica\n"
            ),
            Some(StartFailure::StartMode { is: StartMode::MultiReplica, should: StartMode::SingleReplica })
        );
    }

    #[test]
    fn a_port_in_use_is_recognised_with_its_flag() {
        assert_eq!(
            start_failure(
                "ERROR: consider changing the port via --http-addr: listen tcp: bind: address already in use"
            ),
            Some(StartFailure::PortInUse { flag: Some("--http-addr".into()) })
        );
    }

    #[test]
    fn an_address_that_the_machine_lacks_is_not_mistaken_for_a_port_in_use() {
        for message in ["cannot assign requested address", "Cannot assign requested address (os error 99)"] {
            let text = format!(
                "ERROR: consider changing the port via --listen-addr: listen tcp 10.0.0.7:26257: bind: {message}"
            );
            let failure = start_failure(&text).unwrap();
            assert_eq!(failure, StartFailure::AddressNotLocal { flag: Some("--listen-addr".into()) });
            let advice = failure.advice();
            assert!(advice.contains("address in --listen-addr does not belong to the machine"), "{advice}");
            assert!(!advice.contains("in use"), "{advice}");
        }
    }

    #[test]
    fn a_name_that_cannot_be_resolved_is_recognised_with_its_flag() {
        for message in [
            // The first message was recorded from KWDB V3.2.1.
            "failed to start server: invalid --brpc-addr: lookup db5.example.org on 10.255.255.53:53: no such host",
            "consider changing the port via --brpc-addr: listen tcp: lookup db5.example.org: server misbehaving",
        ] {
            let failure = start_failure(&format!("ERROR: {message}\nFailed running \"start\"\n")).unwrap();
            let expected = StartFailure::NameUnknown {
                flag: Some("--brpc-addr".into()),
                name: "db5.example.org".into(),
            };
            assert_eq!(failure, expected);
            assert!(failure.advice().contains("cannot resolve db5.example.org in --brpc-addr"));
        }
    }

    #[test]
    fn an_incomplete_or_unknown_flag_is_recognised() {
        assert_eq!(start_failure("--brpc-addr's port not specified"), Some(StartFailure::BrpcPort));
        assert_eq!(
            start_failure("unknown flag: --use-raft-store"),
            Some(StartFailure::UnknownFlag("--use-raft-store".into()))
        );
    }

    #[test]
    fn other_output_is_no_start_failure() {
        assert_eq!(start_failure("all is well"), None);
    }
}
