//! Connection settings of a host: address, login, host key, jump host and privilege.

pub(crate) mod host_key_policy;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use kwdb_scale_core::ports::PortError;
use kwdb_scale_core::secret::Secret;

use crate::error::{KEY_FOR_PASSWORD, config_error};
use host_key_policy::HostKeyPolicy;

/// A host and how to reach it.
///
/// ```
/// use kwdb_scale_core::secret::Secret;
/// use kwdb_scale_ssh::{Agent, HostKeyPolicy, KeyFile, Privilege, SshHost};
///
/// let keys = HostKeyPolicy::Strict { files: vec!["/etc/ssh/ssh_known_hosts".into()] };
/// let bastion = SshHost::new("bastion.example.com", "ops", keys.clone()).login(Agent::from_env());
/// let node = SshHost::new("10.0.0.1", "ops", keys)
///     .port(2222)
///     .login(KeyFile::new("/home/ops/.ssh/id_ed25519").passphrase(Secret::new("…")))
///     .via(bastion)
///     .privilege(Privilege::Sudo { user: Some("kaiwudb".into()) });
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub struct SshHost {
    pub(crate) address: String,
    pub(crate) port: u16,
    pub(crate) family: AddressFamily,
    pub(crate) user: String,
    pub(crate) logins: Vec<Login>,
    pub(crate) host_keys: HostKeyPolicy,
    pub(crate) known_as: Option<String>,
    pub(crate) revoked: Vec<PathBuf>,
    pub(crate) connect_timeout: Option<Duration>,
    pub(crate) via: Option<Box<SshHost>>,
    pub(crate) privilege: Privilege,
    pub(crate) is_this_machine: bool,
}

impl SshHost {
    /// Creates the settings for a host at a DNS name or an IP address (without brackets), on port 22.
    pub fn new(address: impl Into<String>, user: impl Into<String>, host_keys: HostKeyPolicy) -> Self {
        Self {
            address: address.into(),
            port: 22,
            family: AddressFamily::Any,
            user: user.into(),
            logins: Vec::new(),
            host_keys,
            known_as: None,
            revoked: Vec::new(),
            connect_timeout: None,
            via: None,
            privilege: Privilege::AsIs,
            is_this_machine: false,
        }
    }

    /// Creates a host whose commands and file transfers run on this machine, for use with sudo. It has no
    /// connection, so it supports neither `connect`, nor `probe`, nor a terminal.
    pub fn this_machine() -> Self {
        Self { is_this_machine: true, ..Self::new("", "", HostKeyPolicy::Strict { files: Vec::new() }) }
    }

    /// Sets the SSH port.
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// Selects which addresses of a DNS name are tried. Has no effect behind a jump host, which resolves the
    /// name itself.
    pub fn address_family(mut self, family: AddressFamily) -> Self {
        self.family = family;
        self
    }

    /// Adds a login method. Methods are tried in the order added. Servers disconnect after a few failures
    /// (`MaxAuthTries`, 6 by default), and each key of an agent counts as one attempt.
    pub fn login(mut self, login: impl Into<Login>) -> Self {
        self.logins.push(login.into());
        self
    }

    /// Sets this host's timeout for connecting and logging in, overriding [`SshLimits::connect`]
    /// (`ConnectTimeout`).
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = Some(timeout);
        self
    }

    /// Adds a file of host keys and CA keys that are always rejected, with one public key per line
    /// (`RevokedHostKeys`). It is read for every connection, which fails if the file is unreadable or
    /// contains anything else. The binary revocation lists of `ssh-keygen -k` are not supported.
    pub fn revoked_keys(mut self, file: impl Into<PathBuf>) -> Self {
        self.revoked.push(file.into());
        self
    }

    /// Sets the name to look up in known_hosts files, instead of the host's address and port
    /// (`HostKeyAlias`).
    pub fn known_as(mut self, name: impl Into<String>) -> Self {
        self.known_as = Some(name.into());
        self
    }

    /// Connects through a jump host (`ProxyJump`). Hosts behind the same jump host share one connection to
    /// it.
    pub fn via(mut self, jump: SshHost) -> Self {
        self.via = Some(Box::new(jump));
        self
    }

    /// Sets the user that runs commands and writes files.
    pub fn privilege(mut self, privilege: Privilege) -> Self {
        self.privilege = privilege;
        self
    }

    pub(crate) fn time_limit(&self, limits: &SshLimits) -> Duration {
        self.connect_timeout.unwrap_or(limits.connect)
    }

    /// Formats `address:port` for messages.
    pub(crate) fn endpoint(&self) -> String {
        if self.is_this_machine {
            "this machine".to_owned()
        } else if self.address.contains(':') {
            format!("[{}]:{}", self.address, self.port)
        } else {
            format!("{}:{}", self.address, self.port)
        }
    }

    /// Returns a copy without the settings that do not affect the connection. Hosts with equal copies share a
    /// connection.
    pub(crate) fn connection_key(&self) -> Self {
        self.clone().privilege(Privilege::AsIs)
    }

    pub(crate) fn check(&self) -> Result<(), PortError> {
        if self.is_this_machine {
            return self.check_sudo();
        }

        check_host_name("address", &self.address)?;
        if let Some(name) = &self.known_as {
            check_host_name("known_hosts name", name)?;
        }

        self.check_login()?;
        self.check_sudo()?;
        self.host_keys.check()?;
        if let Some(jump) = &self.via {
            jump.check()?;
        }
        Ok(())
    }

    fn check_login(&self) -> Result<(), PortError> {
        if self.user.is_empty() || self.user.starts_with('-') || self.user.chars().any(char::is_control) {
            return Err(config_error(format!(
                "the login user '{}' for '{}' is not a valid user name (it is empty, begins with a dash, or \
                 contains control characters): write only the name",
                self.user.escape_default(),
                self.endpoint()
            )));
        }
        if self.port == 0 {
            return Err(config_error(format!("'{}' has port 0", self.address)));
        }
        if self.logins.is_empty() {
            return Err(config_error(format!(
                "no way to log in to '{}' is given: name a key file that is there (IdentityFile), or an \
                 agent (SSH_AUTH_SOCK, IdentityAgent); {KEY_FOR_PASSWORD}",
                self.endpoint()
            )));
        }
        Ok(())
    }

    fn check_sudo(&self) -> Result<(), PortError> {
        if let Some(user) = self.privilege.user()
            && (user.is_empty()
                || user.starts_with('-')
                || user.chars().any(|c| c.is_control() || c.is_whitespace()))
        {
            return Err(config_error(format!(
                "the sudo user '{}' for '{}' is not a valid user name (it is empty, begins with a dash, or \
                 contains spaces): write only the name",
                user.escape_default(),
                self.endpoint()
            )));
        }

        // sudo reads only one line. The rest would become the command's standard input.
        if let Some(password) = self.privilege.password()
            && let Some(character) = password.expose().chars().find(|c| matches!(c, '\n' | '\r' | '\0'))
        {
            return Err(config_error(format!(
                "the password for sudo on '{}' contains {}, so the rest would be passed to the command: \
                 remove it (password files often end with a line break)",
                self.endpoint(),
                control_character_name(character)
            )));
        }
        Ok(())
    }
}

/// Rejects a name that would have a special meaning in a known_hosts line or on a command line.
fn check_host_name(what: &str, name: &str) -> Result<(), PortError> {
    let has_special_character =
        name.chars().any(|c| c.is_whitespace() || c.is_control() || "*?!,|[]#@/".contains(c));
    if name.is_empty() || name.starts_with('-') || has_special_character {
        return Err(config_error(format!(
            "the {what} '{}' of an SSH host is not a DNS name or an IP address",
            name.escape_default()
        )));
    }
    Ok(())
}

/// Selects which addresses of a host are tried (`AddressFamily`). If one is slow to respond, the next is
/// tried in parallel.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum AddressFamily {
    /// All addresses, in the order that the resolver returns them.
    #[default]
    Any,
    /// Only IPv4 addresses (`inet`).
    V4,
    /// Only IPv6 addresses (`inet6`).
    V6,
}

impl AddressFamily {
    pub(crate) fn includes(self, address: &SocketAddr) -> bool {
        match self {
            Self::Any => true,
            Self::V4 => address.is_ipv4(),
            Self::V6 => address.is_ipv6(),
        }
    }
}

/// A login method.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Login {
    /// A private key in a file.
    Key(KeyFile),
    /// The keys of an SSH agent.
    Agent(Agent),
    /// The `password` method.
    Password(Secret),
    /// The `keyboard-interactive` method. Each server prompt gets the first answer whose prompt it contains.
    KeyboardInteractive(Vec<Answer>),
}

impl From<KeyFile> for Login {
    fn from(key: KeyFile) -> Self {
        Self::Key(key)
    }
}

impl From<Agent> for Login {
    fn from(agent: Agent) -> Self {
        Self::Agent(agent)
    }
}

/// A private key file in OpenSSH, PKCS#1, PKCS#8, SEC1 or PuTTY format. Unlike `ssh`, this crate accepts a
/// file that other users can read.
#[derive(Clone, Debug, Eq, PartialEq)]
#[must_use]
pub struct KeyFile {
    pub(crate) source: KeySource,
    pub(crate) passphrase: Option<Secret>,
    pub(crate) certificate: Option<PathBuf>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum KeySource {
    Path(PathBuf),
    Text(Secret),
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "'{}'", path.display()),
            Self::Text(_) => f.write_str("given as text"),
        }
    }
}

impl KeyFile {
    /// Uses the key file at `path`, which is read for every connection. An encrypted key is decrypted once,
    /// and again only if the file changes.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { source: KeySource::Path(path.into()), passphrase: None, certificate: None }
    }

    /// Uses the content of a key file, such as one from a secret manager.
    pub fn from_text(text: Secret) -> Self {
        Self { source: KeySource::Text(text), passphrase: None, certificate: None }
    }

    /// Sets the passphrase that decrypts the key.
    pub fn passphrase(mut self, passphrase: Secret) -> Self {
        self.passphrase = Some(passphrase);
        self
    }

    /// Sets the key's OpenSSH certificate (`…-cert.pub`). If it cannot be used, the key is tried without it.
    pub fn certificate(mut self, path: impl Into<PathBuf>) -> Self {
        self.certificate = Some(path.into());
        self
    }
}

/// An SSH agent, and the selection of its keys to offer.
///
/// The agent has a third of the connect timeout to list its keys, and half of it to sign, which may need a
/// person's confirmation. After that, the next login method is tried.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[must_use]
pub struct Agent {
    pub(crate) socket: Option<PathBuf>,
    pub(crate) only: Vec<PathBuf>,
    pub(crate) first: Vec<PathBuf>,
    pub(crate) certificates: Vec<PathBuf>,
}

impl Agent {
    /// Uses the agent that `SSH_AUTH_SOCK` names.
    pub fn from_env() -> Self {
        Self::default()
    }

    /// Uses the agent that listens on `socket`.
    pub fn at(socket: impl Into<PathBuf>) -> Self {
        Self { socket: Some(socket.into()), ..Self::default() }
    }

    /// Offers only the key in this file, and its certificates. Call it again to allow more keys. The file is
    /// a `.pub` file or a private key, which is not decrypted.
    pub fn only(mut self, public_key: impl Into<PathBuf>) -> Self {
        self.only.push(public_key.into());
        self
    }

    /// Offers the key in this file, and its certificates, before the agent's other keys, so that it is tried
    /// before the server's attempt limit is reached. May be called repeatedly. A file without a key is
    /// ignored.
    pub fn first(mut self, public_key: impl Into<PathBuf>) -> Self {
        self.first.push(public_key.into());
        self
    }

    /// Adds an OpenSSH certificate (`…-cert.pub`) for a key that the agent holds without one. That key is
    /// offered before the others, first with the certificate. A file without a certificate for one of the
    /// agent's keys is ignored.
    pub fn certificate(mut self, path: impl Into<PathBuf>) -> Self {
        self.certificates.push(path.into());
        self
    }
}

/// The reply to a prompt from a login or from a command on a terminal. On a terminal it must not contain
/// control characters.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Answer {
    pub(crate) prompt: String,
    pub(crate) secret: Secret,
}

impl Answer {
    /// Replies with `secret` to a prompt that contains `prompt`.
    pub fn new(prompt: impl Into<String>, secret: Secret) -> Self {
        Self { prompt: prompt.into(), secret }
    }

    pub(crate) fn check_typeable(&self) -> Result<(), PortError> {
        check_secret_typeable(
            &self.secret,
            &format!("the answer to the prompt '{}'", self.prompt.escape_default()),
        )
    }
}

/// Fails if `secret` contains a control character, which a terminal would act on: a line break also answers
/// the next prompt, and others end the command or erase input. `what` names the secret in the error.
fn check_secret_typeable(secret: &Secret, what: &str) -> Result<(), PortError> {
    match secret.expose().chars().find(|c| c.is_control()) {
        Some(character) => Err(config_error(format!(
            "{what} contains {}, which a terminal does not accept in an answer; nothing was run: remove it \
             (password files often end with a line break)",
            control_character_name(character)
        ))),
        None => Ok(()),
    }
}

/// Names a control character, so that an error can describe it without showing the secret.
fn control_character_name(character: char) -> String {
    match character {
        '\n' => "a line break".to_owned(),
        '\r' => "a carriage return".to_owned(),
        '\0' => "a NUL".to_owned(),
        '\t' => "a tab".to_owned(),
        _ => "a control character".to_owned(),
    }
}

/// Selects the user that runs commands, reads and writes files, and starts processes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum Privilege {
    /// The login user.
    #[default]
    AsIs,
    /// Through `sudo -n`, which never asks for a password.
    Sudo {
        /// `sudo -u`; root when absent.
        user: Option<String>,
    },
    /// Through `sudo -S`. The password is written to sudo's standard input only when sudo prompts for it.
    SudoPassword {
        /// `sudo -u`; root when absent.
        user: Option<String>,
        /// The password that sudo asks for: one line, without a line break.
        password: Secret,
    },
}

impl Privilege {
    pub(crate) fn user(&self) -> Option<&str> {
        match self {
            Self::AsIs => None,
            Self::Sudo { user } | Self::SudoPassword { user, .. } => user.as_deref(),
        }
    }

    /// Returns the arguments to put before the command. `prompt` is the password prompt that sudo should
    /// print.
    pub(crate) fn sudo_prefix(&self, prompt: &str) -> Vec<String> {
        // With `-n` sudo never asks. With `-S` it reads the password from standard input.
        let mut argv = match self {
            Self::AsIs => return Vec::new(),
            Self::Sudo { .. } => vec!["sudo".to_owned(), "-n".to_owned()],
            Self::SudoPassword { .. } => ["sudo", "-S", "-p", prompt].map(str::to_owned).to_vec(),
        };
        // We recognize only the English messages of sudo.
        argv.splice(..0, ["env", "LC_ALL=C"].map(str::to_owned));
        if let Some(user) = self.user() {
            argv.extend(["-u".to_owned(), user.to_owned()]);
        }
        argv.push("--".to_owned());
        argv
    }

    pub(crate) fn is_sudo(&self) -> bool {
        !matches!(self, Self::AsIs)
    }

    pub(crate) fn check_typeable(&self) -> Result<(), PortError> {
        self.password().map_or(Ok(()), |password| check_secret_typeable(password, "the password for sudo"))
    }

    pub(crate) fn password(&self) -> Option<&Secret> {
        match self {
            Self::SudoPassword { password, .. } => Some(password),
            Self::AsIs | Self::Sudo { .. } => None,
        }
    }
}

/// Concurrency limits and connection timeouts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SshLimits {
    /// Maximum number of concurrent handshakes, across all hosts of the transport. sshd starts to refuse
    /// connections when 10 are unauthenticated (`MaxStartups`), which matters if hosts share an sshd, such as
    /// a jump host's. A host that has not responded within half a second does not count while it is awaited.
    pub handshakes: usize,
    /// Maximum number of concurrent commands and file transfers on one connection. sshd allows 10
    /// (`MaxSessions`), and two are reserved for terminating commands.
    pub sessions: usize,
    /// Timeout for connecting, key exchange and login together, for each hop. If the server disconnects
    /// before the key exchange completes, as sshd does under too many logins, up to six attempts are made
    /// within this time, with pauses that total 3.1 s.
    pub connect: Duration,
    /// Interval between keepalives to a silent server. The connection counts as lost after three unanswered
    /// keepalives, or if the server accepts no data for the same length of time.
    pub keepalive: Duration,
}

impl Default for SshLimits {
    /// Returns 8 handshakes, 8 sessions, 20 s to connect and a keepalive every 15 s.
    fn default() -> Self {
        Self {
            handshakes: 8,
            sessions: 8,
            connect: Duration::from_secs(20),
            keepalive: Duration::from_secs(15),
        }
    }
}

impl SshLimits {
    pub(crate) fn check(&self) -> Result<(), PortError> {
        if self.handshakes == 0 || self.sessions == 0 || self.connect.is_zero() || self.keepalive.is_zero() {
            return Err(config_error("a limit of the SSH transport is zero"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kwdb_scale_core::ports::PortErrorKind;

    use super::*;

    #[test]
    fn a_user_without_any_key_is_told_to_install_one() {
        let error =
            SshHost::new("n1", "ops", HostKeyPolicy::default_files()).check().unwrap_err().to_string();
        assert!(error.contains("ssh-copy-id") && error.contains("ssh-add"), "{error}");
    }

    #[test]
    fn a_sudo_password_with_a_line_break_or_nul_is_rejected() {
        let check_password = |password: &str| {
            let keys = HostKeyPolicy::Strict { files: vec!["/etc/ssh/ssh_known_hosts".into()] };
            let password = Secret::new(password);
            let privilege = Privilege::SudoPassword { user: None, password };
            SshHost::new("n1.example.com", "ops", keys).login(Agent::from_env()).privilege(privilege).check()
        };

        for password in ["hunter2", "t\tab", "", "ümlaut \u{7f}"] {
            assert!(check_password(password).is_ok());
        }

        for (password, name) in
            [("hunter2\n", "a line break"), ("hun\rter2", "a carriage return"), ("hunter2\0", "a NUL")]
        {
            let error = check_password(password).unwrap_err();
            assert_eq!(error.kind(), PortErrorKind::Config);
            // The error names the character and the host, but neither half of the password.
            let text = error.to_string();
            assert!(text.contains(name), "{text}");
            assert!(text.contains("n1.example.com"), "{text}");
            assert!(!text.contains("ter2"), "{text}");
            assert!(!text.contains("hun"), "{text}");
        }
    }

    #[test]
    fn a_terminal_answer_with_a_control_character_is_rejected() {
        let answer = |secret: &str| Answer::new("Password:", Secret::new(secret)).check_typeable();
        assert!(answer("correct horse ü").is_ok());

        for (secret, name) in [
            ("hunter2\nyes", "a line break"),
            ("hunter2\r", "a carriage return"),
            ("hunter2\0", "a NUL"),
            ("hun\tter2", "a tab"),
            ("hunter2\u{3}", "a control character"),
            ("hunter2\u{4}", "a control character"),
            ("hunter2\u{7f}", "a control character"),
        ] {
            let error = answer(secret).unwrap_err();

            assert_eq!(error.kind(), PortErrorKind::Config);
            let text = error.to_string();
            assert!(text.contains(name) && text.contains("'Password:'"), "{text}");
            assert!(!text.contains("hun"), "the secret must not be shown: {text}");
        }
    }
}
