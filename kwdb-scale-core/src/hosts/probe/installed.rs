//! Parses the installer's records `/etc/kaiwudb/info/MODE` and `/etc/kaiwudb/info/NODE`.
//!
//! Their lines have no labels, and are identified by position. Source: `kaiwudb_install` of V2.0.4 to V3.2.1.

use crate::host_facts::{InstallMethod, Installed, MODE_FILE, NODE_FILE, Peers};
use crate::topology::{Address, StartMode};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum InstallSecurity {
    Insecure,
    Tls,
    /// `tlcp`, which the open-source kwbase does not have.
    Tlcp,
}

impl InstallSecurity {
    /// Returns the word that the file has for it.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Insecure => "insecure",
            Self::Tls => "tls",
            Self::Tlcp => "tlcp",
        }
    }
}

/// The contents of the file MODE, in which KWDB's installer records how it set up the host.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Mode {
    /// Line 1: `bare` or `container`.
    pub(crate) method: InstallMethod,
    /// Line 2 (`single`, `single-replication` or `multi-replication`), as the subcommand that it selects.
    pub(crate) start_mode: StartMode,
    /// Line 3: `/usr/local/kaiwudb`, or the image's name.
    pub(crate) program: String,
    /// Line 4: the data directory on the host.
    pub(crate) data_root: String,
    /// Line 5: port for RPC and SQL.
    pub(crate) port: u16,
    /// Line 6: port of HTTP.
    pub(crate) http_port: u16,
    /// Line 7: the user that runs kwbase.
    pub(crate) user: String,
    /// Line 8: `insecure`, `tls` or `tlcp`.
    pub(crate) security: InstallSecurity,
    /// Line 9, from V2.2.0: `true` if the store is encrypted. `None` in older files.
    pub(crate) encrypted_store: Option<bool>,
    /// The last line: this node's host. `deploy.sh` finds its own node by comparing this with `sql_address`
    /// in `node status`.
    pub(crate) host: String,
}

impl Mode {
    /// Returns the address that the node of this installation advertises.
    pub(crate) fn address(&self) -> Address {
        Address::new(format!("{}:{}", self.host, self.port))
    }

    /// Returns the user who issues the certificates, and so must read the CA's key. For a container that is
    /// root, because the installer creates no user.
    pub(crate) fn certificates_owner(&self) -> &str {
        if self.method == InstallMethod::Container { "root" } else { &self.user }
    }
}

impl From<Mode> for Installed {
    fn from(mode: Mode) -> Self {
        Self {
            method: mode.method,
            start_mode: mode.start_mode,
            place: mode.program,
            data_root: mode.data_root,
            port: mode.port,
            http_port: mode.http_port,
            user: mode.user,
            security: mode.security.word().to_owned(),
            address: mode.host,
        }
    }
}

/// A file of the installer that cannot be parsed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("line {line} of {file} is '{}', not {expected}", found.escape_debug())]
pub(crate) struct InfoError {
    pub(crate) file: &'static str,
    /// Line number from 1.
    pub(crate) line: usize,
    /// The text of the line. Empty if there is no such line.
    pub(crate) found: String,
    pub(crate) expected: &'static str,
}

/// Parses the file MODE, in which KWDB's installer records its choices, one a line.
pub(crate) fn mode(text: &str) -> Result<Mode, InfoError> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let line_text = |number: usize| lines.get(number - 1).copied().unwrap_or_default();
    let invalid = |line: usize, expected: &'static str| InfoError {
        file: MODE_FILE,
        line,
        found: line_text(line).chars().take(80).collect(),
        expected,
    };
    let non_empty = |line: usize, expected: &'static str| match line_text(line) {
        "" => Err(invalid(line, expected)),
        text => Ok(text.to_owned()),
    };
    let port = |line: usize| {
        line_text(line).parse::<u16>().ok().filter(|p| *p > 0).ok_or_else(|| invalid(line, "a port number"))
    };

    // The host is on the last line, whose number depends on the release.
    let last = lines.iter().rposition(|l| !l.is_empty()).map_or(1, |i| i + 1);
    if last < 9 {
        return Err(invalid(last + 1, "there: the file has at least nine lines"));
    }

    Ok(Mode {
        method: match line_text(1) {
            "bare" => InstallMethod::Bare,
            "container" => InstallMethod::Container,
            _ => return Err(invalid(1, "bare or container")),
        },
        start_mode: match line_text(2) {
            "multi-replication" => StartMode::MultiReplica,
            "single-replication" => StartMode::SingleReplica,
            "single" => StartMode::SingleNode,
            _ => return Err(invalid(2, "single, single-replication or multi-replication")),
        },
        program: non_empty(3, "a directory or an image")?,
        data_root: non_empty(4, "a directory")?,
        port: port(5)?,
        http_port: port(6)?,
        user: non_empty(7, "a user")?,
        security: match line_text(8) {
            "insecure" => InstallSecurity::Insecure,
            "tls" => InstallSecurity::Tls,
            "tlcp" => InstallSecurity::Tlcp,
            _ => return Err(invalid(8, "tls, tlcp or insecure")),
        },
        encrypted_store: match line_text(9) {
            // Before V2.2.0 there is no line about encryption, and line 9 is the host.
            _ if last == 9 => None,
            "true" => Some(true),
            "false" => Some(false),
            _ => return Err(invalid(9, "true or false")),
        },
        host: non_empty(last, "an address")?,
    })
}

/// Parses the installer's file NODE. Its three lines are the addresses of the other members, the SSH port and
/// the SSH user. Each may be empty.
pub(crate) fn peers(text: &str) -> Result<Peers, InfoError> {
    let mut lines = text.lines().map(str::trim);
    let addresses = lines.next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    let ssh_port = match lines.next().unwrap_or_default() {
        "" => None,
        port => Some(port.parse().map_err(|_| InfoError {
            file: NODE_FILE,
            line: 2,
            found: port.chars().take(80).collect(),
            expected: "a port number",
        })?),
    };
    let ssh_user = lines.next().filter(|user| !user.is_empty()).map(str::to_owned);
    Ok(Peers { addresses, ssh_port, ssh_user })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODE: &str = "bare
multi-replication
/usr/local/kaiwudb
/var/lib/kaiwudb
26257
8080
kaiwudb
insecure
false
10.0.0.4
";

    /// `MODE` records an insecure, unencrypted, multi-replica installation on bare metal, at 10.0.0.4:26257.
    #[test]
    fn the_mode_file_of_a_bare_installation_is_parsed() {
        let mode = mode(MODE).unwrap();
        assert_eq!((mode.method, mode.start_mode.clone()), (InstallMethod::Bare, StartMode::MultiReplica));
        assert_eq!(mode.security, InstallSecurity::Insecure);
        assert_eq!(mode.encrypted_store, Some(false));
        assert_eq!(mode.address(), Address::new("10.0.0.4:26257"));

        let installed = Installed::from(mode);
        assert_eq!(installed.address.as_str(), "10.0.0.4");
        assert!(!installed.secure());
    }

    #[test]
    fn the_mode_file_of_a_secure_container_installation_is_parsed() {
        let text = MODE.replace("bare", "container").replace("multi", "single").replace("insecure", "tlcp");

        let installed = Installed::from(mode(&text).unwrap());

        assert_eq!(installed.method, InstallMethod::Container);
        assert_eq!(installed.start_mode, StartMode::SingleReplica);
        assert!(installed.secure());
    }

    #[test]
    fn before_v2_2_0_there_is_no_line_about_encryption() {
        // `false` is the line about encryption. The host follows it, as the last line.
        let mode = mode(&MODE.replace("false\n", "")).unwrap();
        assert_eq!((mode.encrypted_store, mode.host.as_str()), (None, "10.0.0.4"));
    }

    #[test]
    fn an_invalid_mode_file_is_rejected_with_its_line_number() {
        // Each case replaces a value of the valid file `MODE`, and names the line that has it.
        for (valid, invalid, line) in [
            ("bare", "vm", 1),
            ("multi-replication", "multi", 2),
            ("26257", "0", 5),
            ("8080", "many", 6),
            ("insecure", "", 8),
            ("false", "perhaps", 9),
        ] {
            let error = mode(&MODE.replacen(valid, invalid, 1)).unwrap_err();
            assert_eq!(error.line, line, "{error}");
        }

        assert!(mode("").unwrap_err().to_string().contains("nine lines"));
        assert!(mode("bare\nmulti-replication\n").is_err(), "two lines are too few");
    }

    #[test]
    fn the_node_file_is_parsed() {
        let text = "10.0.0.2 10.0.0.3
22
root
";
        let found = peers(text).unwrap();
        assert_eq!(found.addresses, ["10.0.0.2", "10.0.0.3"]);
        assert_eq!((found.ssh_port, found.ssh_user.as_deref()), (Some(22), Some("root")));
    }

    #[test]
    fn an_empty_node_file_has_no_peers() {
        assert_eq!(peers("\n").unwrap().addresses, Vec::<String>::new());
    }

    #[test]
    fn a_node_file_whose_ssh_port_is_no_number_is_rejected() {
        assert!(peers("a\nport\n").is_err());
    }
}
