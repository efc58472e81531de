//! Parsers of kwbase's output other than tables: its version, its errors, and failures of a start.

use super::parse::ParseError;
use crate::topology::StartMode;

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
    let value = |wanted: &[&str]| {
        text.lines().filter_map(|l| l.split_once(':')).find_map(|(key, value)| {
            let known = wanted.iter().any(|w| key.trim().eq_ignore_ascii_case(w));
            Some(value.trim().to_owned()).filter(|v| known && !v.is_empty())
        })
    };
    Ok(VersionOutput {
        build: value(&["KaiwuDB Version", "KWDB Version", "Build Tag"])
            .ok_or(ParseError::Absent("KaiwuDB Version:"))?,
        platform: value(&["Platform"]),
        sha1: value(&["Build SHA-1"]),
    })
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
    let mut d = Diagnostics::default();
    let clean = clean(stderr);
    let mut in_error = false;
    for line in clean.lines() {
        let severity = ["ERROR: ", "FATAL: ", "PANIC: "].iter().find_map(|s| line.strip_prefix(s));
        if let Some(first) = severity {
            (d.sqlstate, d.detail, d.hint) = (None, None, None);
            // A message that came through the logger carries its severity twice.
            d.error = Some(first.strip_prefix("ERROR: ").unwrap_or(first).to_owned());
            in_error = true;
        } else if let Some(command) = line.strip_prefix("Failed running ") {
            d.failed = Some(command.trim().trim_matches('"').to_owned());
            in_error = false;
        } else if let Some(text) = line.strip_prefix("warning: ") {
            d.warnings.push(text.to_owned());
            in_error = false;
        } else if is_log_line(line) {
            d.log.push(line.to_owned());
            in_error = false;
        } else if let Some(code) = line.strip_prefix("SQLSTATE: ") {
            d.sqlstate = Some(code.trim().to_owned());
        } else if let Some(text) = line.strip_prefix("DETAIL: ") {
            d.detail = Some(text.to_owned());
        } else if let Some(text) = line.strip_prefix("HINT: ") {
            d.hint = Some(text.to_owned());
        } else if in_error && let Some(error) = &mut d.error {
            error.push('\n');
            error.push_str(line);
        }
    }
    d.error = d.error.map(|e| e.trim().to_owned());
    d
}

/// Returns `true` for a line such as `E261123 13:14:50.452520 28 rpc/context.go:1029  …`.
pub(crate) fn is_log_line(line: &str) -> bool {
    let mut chars = line.chars();
    let severity = chars.next().is_some_and(|c| "IWEF".contains(c));
    severity && chars.by_ref().take(6).filter(char::is_ascii_digit).count() == 6 && chars.next() == Some(' ')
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
                "the node was started with {is} but the cluster runs with {should}: empty the store, then start \
                 with {should}"
            ),
            Self::PortInUse { flag: Some(flag) } => {
                format!("the port of {flag} is in use: check what listens there, or change {flag}")
            }
            Self::PortInUse { flag: None } => "a port is in use: check what listens there, or change it".to_owned(),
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
                    "the machine cannot resolve {name} in {flag}: use one of the machine's IP addresses, or add \
                     the name to its /etc/hosts or to DNS"
                )
            }
            Self::BrpcPort => "--brpc-addr has no port: give one, such as :27257".to_owned(),
            Self::OtherCluster => "the store belongs to another cluster: name an empty directory as the store".to_owned(),
            Self::StartModeFile => {
                "another node has used the store (kwbase.start_mode): name an empty directory as the store".to_owned()
            }
            Self::StoreLocked => "another process uses the store, and may be a member: leave it alone, and name another store".to_owned(),
            Self::Certificates => {
                "the certificates cannot be used: check certs_dir (ca.crt, node.crt, node.key of mode 0600, the \
                 node's address in node.crt, the cluster's CA)"
                    .to_owned()
            }
            Self::Licence => "this release joins only with a licence: use 2.2.1 or newer".to_owned(),
            Self::UnknownFlag(flag) => format!("this release does not know {flag}: leave it out"),
            Self::Permission => "this user has no permission for a file or directory: check its owner".to_owned(),
        }
    }
}

/// Recognises the cause of a failed start in its combined standard output and standard error.
pub fn start_failure(text: &str) -> Option<StartFailure> {
    let text = clean(text);
    let text = text.as_str();
    let has = |needle: &str| text.contains(needle);
    if let Some((_, rest)) = text.split_once("Node start mode is ") {
        let mut words = rest.split([',', ' ', '\n']).filter(|w| !w.is_empty());
        let is = words.next().unwrap_or_default();
        let should = words.skip_while(|w| *w != "be").nth(1).unwrap_or_default().trim_end_matches('.');
        return Some(StartFailure::StartMode { is: StartMode::from(is), should: StartMode::from(should) });
    }
    if has("--brpc-addr's port not specified") {
        return Some(StartFailure::BrpcPort);
    }
    if let Some(failure) = name_unknown(text) {
        return Some(failure);
    }
    if let Some((_, rest)) = text.split_once("consider changing the port via ") {
        let flag = first_word(rest);
        // kwbase gives this advice for every failure to listen.
        return Some(if is_not_local(text) {
            StartFailure::AddressNotLocal { flag }
        } else {
            StartFailure::PortInUse { flag }
        });
    }
    if let Some((_, rest)) = text.split_once("unknown flag: ") {
        return Some(StartFailure::UnknownFlag(
            rest.split_whitespace().next().unwrap_or_default().to_owned(),
        ));
    }
    if is_not_local(text) {
        return Some(StartFailure::AddressNotLocal { flag: None });
    }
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
    table.into_iter().find_map(|(needles, failure)| needles.iter().any(|n| has(n)).then_some(failure))
}

fn first_word(text: &str) -> Option<String> {
    text.split_whitespace().next().map(|word| word.trim_end_matches(['.', ',', ':', ')']).to_owned())
}

/// Recognises a failed lookup, such as `invalid --listen-addr: lookup NAME on 10.0.0.53:53: no such host`. If
/// the lookup fails only when the node opens its listener, kwbase prints its advice to change the port
/// instead.
fn name_unknown(text: &str) -> Option<StartFailure> {
    let before_flag = ["invalid --", "consider changing the port via --"];
    before_flag.iter().find_map(|before| {
        let (_, rest) = text.split_once(before)?;
        let line = rest.lines().next()?;
        let flag = first_word(line).map(|flag| format!("--{flag}"));
        Some(StartFailure::NameUnknown { flag, name: first_word(line.split_once(": lookup ")?.1)? })
    })
}

/// Recognises `EADDRNOTAVAIL`, whose message starts with a lower-case letter in Go and a capital in libc.
fn is_not_local(text: &str) -> bool {
    text.contains("annot assign requested address")
}

/// Returns the last `lines` lines of an output, without blank lines, the banner of insecure mode, colours and
/// secrets.
pub fn last_lines(text: &str, lines: usize) -> String {
    let clean = clean(text);
    let says = |l: &&str| {
        let bare = l.trim_start_matches(['*', ' ']);
        !bare.is_empty()
            && !bare.starts_with("- ")
            && !bare.starts_with("WARNING: RUNNING IN INSECURE MODE")
            && !bare.starts_with("Check out how to secure")
    };
    let mut kept: Vec<&str> = clean.lines().map(str::trim_end).filter(says).collect();
    let tail = kept.split_off(kept.len().saturating_sub(lines));
    tail.join("\n")
}

/// Returns text that is safe to show. Removes terminal escapes and other control characters, turns `\r` into
/// a line break, and redacts passwords.
pub fn clean(text: &str) -> String {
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
    if out.contains("://") || out.to_ascii_lowercase().contains("password=") { redact(&out) } else { out }
}

fn redact(text: &str) -> String {
    text.split_inclusive(char::is_whitespace)
        .map(|word| {
            let lower = word.to_ascii_lowercase();
            if let Some(at) = lower.find("password=").map(|i| i + "password=".len()) {
                let end = word.len() - word.trim_end().len();
                let (head, tail) = (word.get(..at), word.get(word.len() - end..));
                return format!("{}[redacted]{}", head.unwrap_or_default(), tail.unwrap_or_default());
            }
            let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
            let authority = rest.split(['/', '?']).next().unwrap_or_default();
            match authority.rsplit_once('@').and_then(|(user, _)| user.split_once(':')) {
                Some((user, secret)) => {
                    let from = scheme.len() + 3 + user.len() + 1 + secret.len();
                    format!("{scheme}://{user}:[redacted]{}", word.get(from..).unwrap_or_default())
                }
                None => word.to_owned(),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_removes_colours_and_redacts_passwords() {
        let text = "\u{1b}[1;31mbad\u{1b}[0m postgresql://root:se@cret@h:1/db?x --import-password=abc\nnext";
        assert_eq!(
            clean(text),
            "bad postgresql://root:[redacted]@h:1/db?x --import-password=[redacted]\nnext"
        );
        assert_eq!(clean("password authentication failed"), "password authentication failed");
    }

    #[test]
    fn start_failures_are_recognised_by_their_text() {
        let f = start_failure;
        assert_eq!(
            f("ERROR: Check start mode failed! Node start mode is start, should be start-single-replica\n"),
            Some(StartFailure::StartMode { is: StartMode::MultiReplica, should: StartMode::SingleReplica })
        );
        assert_eq!(
            f("ERROR: consider changing the port via --http-addr: listen tcp: bind: address already in use"),
            Some(StartFailure::PortInUse { flag: Some("--http-addr".into()) })
        );
        for said in ["cannot assign requested address", "Cannot assign requested address (os error 99)"] {
            let text = format!(
                "ERROR: consider changing the port via --listen-addr: listen tcp 10.0.0.7:26257: bind: {said}"
            );
            let failure = f(&text).unwrap();
            assert_eq!(failure, StartFailure::AddressNotLocal { flag: Some("--listen-addr".into()) });
            let advice = failure.advice();
            assert!(advice.contains("address in --listen-addr does not belong to the machine"), "{advice}");
            assert!(!advice.contains("in use"), "{advice}");
        }
        for said in [
            // The first message was recorded from KWDB V3.2.1.
            "failed to start server: invalid --brpc-addr: lookup db5.example.org on 10.255.255.53:53: no such host",
            "consider changing the port via --brpc-addr: listen tcp: lookup db5.example.org: server misbehaving",
        ] {
            let failure = f(&format!("ERROR: {said}\nFailed running \"start\"\n")).unwrap();
            let expected = StartFailure::NameUnknown {
                flag: Some("--brpc-addr".into()),
                name: "db5.example.org".into(),
            };
            assert_eq!(failure, expected);
            assert!(failure.advice().contains("cannot resolve db5.example.org in --brpc-addr"));
        }
        assert_eq!(f("--brpc-addr's port not specified"), Some(StartFailure::BrpcPort));
        assert_eq!(
            f("unknown flag: --use-raft-store"),
            Some(StartFailure::UnknownFlag("--use-raft-store".into()))
        );
        assert_eq!(f("all is well"), None);
    }
}
