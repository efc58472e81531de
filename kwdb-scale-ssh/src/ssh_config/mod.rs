//! Reads a user's ssh_config through `ssh -G`, so that OpenSSH itself resolves `Host`, `Match` and `Include`.

mod paths;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::secret::command_without_secrets;
use tokio::process::Command;
use tokio::time::timeout;

use crate::SshFault;
use crate::config::host_key_policy::HostKeyPolicy;
use crate::config::{AddressFamily, Agent, KeyFile, Login, SshHost};
use crate::error::{blocking, config_error, local_file_kind};
use crate::login::keys::{is_public_key_file, public_key};
use paths::{expand, split_home, split_paths};

const SSH: &str = "ssh";
/// Timeout for `ssh -G`, which may run any command through `Match exec`.
const DEADLINE: Duration = Duration::from_secs(30);
/// Path tokens whose values only `ssh` knows. We get them through a ControlPath, which `ssh -G` prints
/// expanded. All releases since 7.2 support them there.
const TOKENS: [char; 7] = ['C', 'i', 'L', 'l', 'n', 'p', 'u'];
/// Separates the token values, and occurs in none of them.
const SEPARATOR: char = '\u{1f}';
/// Maximum depth of nested jump hosts. A longer chain is assumed to be a cycle.
const MAX_JUMPS: usize = 8;

/// Reads host settings from an ssh_config by running `ssh -G`.
///
/// If there is neither `ssh` nor an ssh_config, the defaults of `ssh` apply: the user before the `@` or else
/// the current user, the agent of `SSH_AUTH_SOCK`, the keys `~/.ssh/id_rsa`, `id_ecdsa` and `id_ed25519`, and
/// the known_hosts files of [`HostKeyPolicy::default_files`].
///
/// The supported keywords are HostName, User, Port, AddressFamily, ConnectTimeout, HostKeyAlias, IdentityFile
/// (if the file exists), CertificateFile, IdentitiesOnly, IdentityAgent, ProxyJump, UserKnownHostsFile,
/// GlobalKnownHostsFile, HashKnownHosts, RevokedHostKeys (a list of keys) and StrictHostKeyChecking. For the
/// last, `no` and `ask` mean `yes`, because this crate cannot prompt. ProxyCommand and KnownHostsCommand
/// (which may also revoke keys) fail with [`Unsupported`](PortErrorKind::Unsupported). All other keywords are
/// ignored.
///
/// Paths may contain the tokens that ssh_config(5) allows, and `${VARIABLE}` from this process's environment.
///
/// Keys are tried in the same order as by `ssh`: the agent's keys that an IdentityFile names, its other keys
/// unless IdentitiesOnly is set, then the key files. An IdentityFile with a public key selects that key in
/// the agent. Certificate files also apply to the agent's keys.
///
/// ```no_run
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// use kwdb_scale_ssh::{SshConfig, SshTransport};
///
/// let host = SshConfig::of_user().host("db1").await?;
/// let transport = SshTransport::new([("db1".into(), host)])?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct SshConfig {
    program: PathBuf,
    file: Option<PathBuf>,
    /// The system-wide ssh_config. We only check whether it exists.
    system: PathBuf,
    /// Takes the place of `ssh` and of all its files.
    in_memory: Option<(Login, HostKeyPolicy)>,
    jump_host: Option<String>,
    user: Option<String>,
    port: Option<u16>,
    key: Option<PathBuf>,
}

impl SshConfig {
    /// Uses `~/.ssh/config` and `/etc/ssh/ssh_config`.
    pub fn of_user() -> Self {
        Self {
            program: SSH.into(),
            file: None,
            system: "/etc/ssh/ssh_config".into(),
            in_memory: None,
            jump_host: None,
            user: None,
            port: None,
            key: None,
        }
    }

    /// Uses only this file (`ssh -F`).
    pub fn in_file(path: impl Into<PathBuf>) -> Self {
        Self { file: Some(path.into()), ..Self::of_user() }
    }

    /// Uses neither `ssh` nor any file. Every host is then named as `user@host` or `user@host:port`, and must
    /// have its key in `known_hosts`, which is the content of such a file.
    ///
    /// ```
    /// use kwdb_scale_ssh::{KeyFile, Secret, SshConfig};
    ///
    /// # fn example(private_key: Secret, known_hosts: String) -> SshConfig {
    /// SshConfig::in_memory(KeyFile::from_text(private_key), known_hosts).via("ops@bastion.example.com")
    /// # }
    /// ```
    pub fn in_memory(login: impl Into<Login>, known_hosts: impl Into<String>) -> Self {
        let host_keys = HostKeyPolicy::Known { text: known_hosts.into() };
        Self { in_memory: Some((login.into(), host_keys)), ..Self::of_user() }
    }

    /// Sets the user of hosts that are named without one (`ssh -l`).
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// Sets the port of hosts that are named without one (`ssh -p`).
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Tries this key before those of the ssh_config (`ssh -i`).
    pub fn key(mut self, file: impl Into<PathBuf>) -> Self {
        self.key = Some(file.into());
        self
    }

    /// Reaches every host through this jump host (`ssh -J`).
    pub fn via(mut self, jump_host: impl Into<String>) -> Self {
        self.jump_host = Some(jump_host.into());
        self
    }

    /// Runs this program instead of the `ssh` on the `PATH`.
    pub fn program(mut self, path: impl Into<PathBuf>) -> Self {
        self.program = path.into();
        self
    }

    /// Returns the host that `ssh NAME` would connect to. The caller can add more login methods to it.
    ///
    /// Fails with [`NotFound`](PortErrorKind::NotFound) if there is an ssh_config but `ssh` is not installed,
    /// and with [`Config`](PortErrorKind::Config) if `ssh` rejects the configuration. [`SshFault::of`] shows
    /// whether the error affects every host.
    pub async fn host(&self, name: &str) -> Result<SshHost, PortError> {
        let mut target = Target::parse(name)?;
        target.user = target.user.or_else(|| self.user.clone());
        target.port = target.port.or(self.port);

        let depth = 0;
        let host = self.resolve(&target, depth).await?;
        match &self.jump_host {
            Some(jump) => Ok(host.via(self.resolve(&Target::parse(jump)?, depth + 1).await?)),
            None => Ok(host),
        }
    }

    /// Returns the settings of `target`, with its jump hosts. `depth` counts the jumps that led here, to
    /// detect a cycle.
    async fn resolve(&self, target: &Target, depth: usize) -> Result<SshHost, PortError> {
        // The caller has given the login and the host keys, so no ssh_config is read.
        if let Some((login, host_keys)) = &self.in_memory {
            let Target { user, host, port } = target;
            let user = user.as_ref().ok_or_else(|| {
                config_error(format!("the login user for '{host}' is not known: write USER@{host}"))
            })?;
            return Ok(SshHost::new(host, user, host_keys.clone())
                .port(port.unwrap_or(22))
                .login(login.clone()));
        }
        if depth > MAX_JUMPS {
            return Err(config_error(format!("the jump hosts of '{}' form a cycle", target.host)));
        }

        let mut settings = Settings::parse(&self.settings_text(target).await?);
        if let Some(key) = &self.key {
            // `%` starts a token in the paths of an ssh_config, so escape it.
            let path = key.to_string_lossy().replace('%', "%%");
            settings.0.entry("identityfile".to_owned()).or_default().insert(0, path);
        }

        let jumps = settings.unless_none("proxyjump").unwrap_or_default().to_owned();
        let home = std::env::home_dir();
        let name = target.host.clone();
        let mut host = blocking(move || settings.host(&name, home.as_deref())).await?;

        // The first jump host is reached by its own settings, and each later one through the previous one.
        let mut last_jump: Option<SshHost> = None;
        for name in jumps.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            let mut jump = Box::pin(self.resolve(&Target::parse(name)?, depth + 1)).await?;
            if let Some(previous) = last_jump {
                jump = jump.via(previous);
            }
            last_jump = Some(jump);
        }

        if let Some(jump) = last_jump {
            host = host.via(jump);
        }
        Ok(host)
    }

    /// Returns the output of `ssh -G`, or the defaults if there is neither `ssh` nor an ssh_config.
    async fn settings_text(&self, target: &Target) -> Result<String, PortError> {
        let output = match self.run_ssh_g(target).await {
            Err(error) if error.kind() == PortErrorKind::NotFound && self.is_absent() => {
                tracing::debug!(error = error.chain(), "no ssh and no ssh_config");
                let current_user = ["LOGNAME", "USER"].iter().find_map(|name| std::env::var(name).ok());
                return Ok(default_settings_text(target, current_user.as_deref()));
            }
            output => output?,
        };
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }

        let text = String::from_utf8_lossy(&output.stderr);
        let reason = text.lines().map(str::trim).find(|l| !l.is_empty()).unwrap_or("no reason given");
        let error = config_error(format!(
            "'{} -G' cannot resolve '{}': {reason}",
            self.program.display(),
            target.host
        ));

        // If `ssh` rejects `localhost` too, the whole file is broken. `SshFault::SshConfig` then tells the
        // caller that every host is affected.
        let other = Target { user: None, host: "localhost".to_owned(), port: None };
        if self.run_ssh_g(&other).await?.status.success() {
            return Err(error);
        }
        Err(error.with_ssh_fault(SshFault::SshConfig))
    }

    /// Returns `true` if no default ssh_config exists, and the caller chose neither a file nor a program.
    fn is_absent(&self) -> bool {
        let user = std::env::home_dir().map(|home| home.join(".ssh/config"));
        let mut files = user.into_iter().chain([self.system.clone()]);
        self.file.is_none() && self.program == Path::new(SSH) && !files.any(|file| file.exists())
    }

    /// Runs `ssh -G`, which prints the settings that apply to the target without connecting to it.
    async fn run_ssh_g(&self, target: &Target) -> Result<Output, PortError> {
        let mut command = Command::from(command_without_secrets(&self.program));
        // Paths in an ssh_config may contain tokens such as `%u`, the local user. To learn their values, pass
        // them as the ControlPath, which `ssh -G` prints expanded.
        let tokens: String = TOKENS.iter().map(|token| format!("{SEPARATOR}%{token}")).collect();
        command.arg("-G").arg("-o").arg(format!("ControlPath=/{tokens}"));
        if let Some(file) = &self.file {
            command.arg("-F").arg(file);
        }
        if let Some(user) = &target.user {
            command.arg("-l").arg(user);
        }
        if let Some(port) = target.port {
            command.arg("-p").arg(port.to_string());
        }
        command.arg("--").arg(&target.host).stdin(Stdio::null()).kill_on_drop(true);

        let shown = self.program.display();
        let output = timeout(DEADLINE, command.output()).await.map_err(|_| {
            PortError::new(PortErrorKind::Deadline, format!("'{shown} -G' does not end"))
                .with_ssh_fault(SshFault::SshConfig)
        })?;
        output.map_err(|e| {
            let what =
                format!("'{shown}', which reads the ssh_config, cannot be run: install OpenSSH's client");
            let kind = local_file_kind(&e);
            PortError::new(kind, what).with_ssh_fault(SshFault::SshConfig).with_source(e)
        })
    }
}

/// A destination of the form `[ssh://][user@]host[:port]`.
#[derive(Debug, Eq, PartialEq)]
struct Target {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

impl Target {
    fn parse(text: &str) -> Result<Self, PortError> {
        Self::split(text).ok_or_else(|| {
            config_error(format!("'{}' is not a host of an ssh_config", text.escape_default()))
        })
    }

    /// Parses `[ssh://][user@]host[:port]`. Returns `None` if a part is invalid.
    fn split(text: &str) -> Option<Self> {
        let rest = text.strip_prefix("ssh://").unwrap_or(text);
        let (user, rest) = match rest.rsplit_once('@') {
            Some((user, rest)) => (Some(user.to_owned()), rest),
            None => (None, rest),
        };
        let (host, port) = split_host_and_port(rest)?;

        if !is_safe_argument(host) || !user.as_deref().is_none_or(is_safe_argument) {
            return None;
        }
        Some(Self { user, host: host.to_owned(), port })
    }
}

/// Splits `host[:port]`, where the host may be in brackets. Returns `None` if the port is invalid.
fn split_host_and_port(text: &str) -> Option<(&str, Option<u16>)> {
    let bracketed = text.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let (host, port) = match bracketed {
        Some((host, "")) => return Some((host, None)),
        Some((host, rest)) => (host, rest.strip_prefix(':')?),
        None => match text.split_once(':') {
            Some((host, port)) if !port.contains(':') => (host, port),
            // With more than one colon, the text is an IPv6 address.
            _ => return Some((text, None)),
        },
    };
    Some((host, Some(port.parse().ok()?)))
}

/// Returns `true` if `ssh` cannot mistake the text for an option, and it has no control character.
fn is_safe_argument(text: &str) -> bool {
    !text.is_empty() && !text.starts_with('-') && !text.chars().any(char::is_control)
}

/// Returns the output that `ssh -G` would give without any ssh_config, for the supported keywords.
/// `current_user` logs in if the target names no user.
fn default_settings_text(target: &Target, current_user: Option<&str>) -> String {
    let mut text = format!(
        "hostname {}\nport {}\nidentityfile ~/.ssh/id_rsa\nidentityfile ~/.ssh/id_ecdsa\n\
         identityfile ~/.ssh/id_ed25519\n\
         userknownhostsfile ~/.ssh/known_hosts\nglobalknownhostsfile /etc/ssh/ssh_known_hosts\n",
        target.host,
        target.port.unwrap_or(22)
    );
    if let Some(user) = target.user.as_deref().or(current_user) {
        text += &format!("user {user}\n");
    }
    text
}

/// The parsed output of `ssh -G`: the values of each keyword.
#[derive(Clone, Debug)]
struct Settings(BTreeMap<String, Vec<String>>);

impl Settings {
    fn parse(text: &str) -> Self {
        let mut map = BTreeMap::<String, Vec<String>>::new();
        for (keyword, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            map.entry(keyword.to_ascii_lowercase()).or_default().push(value.trim().to_owned());
        }
        Self(map)
    }

    fn values(&self, keyword: &str) -> &[String] {
        self.0.get(keyword).map_or(&[], Vec::as_slice)
    }

    fn value(&self, keyword: &str) -> Option<&str> {
        self.values(keyword).first().map(String::as_str)
    }

    /// Returns the keyword's value, unless that is `none`.
    fn unless_none(&self, keyword: &str) -> Option<&str> {
        self.value(keyword).filter(|value| *value != "none")
    }

    /// Builds the host from these settings. Blocks the thread while it checks key files.
    fn host(&self, name: &str, home: Option<&Path>) -> Result<SshHost, PortError> {
        self.reject_commands(name)?;

        let address = self.value("hostname").unwrap_or(name);
        let user = self.value("user").ok_or_else(|| {
            config_error(format!(
                "the login user for '{name}' is not known: write USER@{name}, or set LOGNAME"
            ))
        })?;
        let port = self.value("port").map_or(Ok(22), str::parse);
        let port =
            port.map_err(|e| config_error(format!("the port of '{name}' is not a number")).with_source(e))?;
        let alias = self.value("hostkeyalias");

        let mut host = SshHost::new(address, user, self.host_key_policy(home)?).port(port);
        if let Some(alias) = alias {
            host = host.known_as(alias);
        }
        host = match self.value("addressfamily") {
            Some("inet") => host.address_family(AddressFamily::V4),
            Some("inet6") => host.address_family(AddressFamily::V6),
            _ => host,
        };
        if let Some(seconds) = self.value("connecttimeout").and_then(|t| t.parse().ok()).filter(|s| *s > 0) {
            host = host.connect_timeout(Duration::from_secs(seconds));
        }
        for file in self.files("revokedhostkeys", home)? {
            host = host.revoked_keys(file);
        }

        if !matches!(self.value("pubkeyauthentication"), Some("no" | "false")) {
            let tokens = self.tokens(address, user, alias);
            host.logins = self.logins(&|path| expand(path, home, &tokens))?;
        }
        Ok(host)
    }

    /// Fails if the host needs a ProxyCommand or a KnownHostsCommand.
    fn reject_commands(&self, name: &str) -> Result<(), PortError> {
        if let Some(command) = self.unless_none("proxycommand") {
            let program = command.split_whitespace().next().unwrap_or_default();
            return Err(PortError::new(
                PortErrorKind::Unsupported,
                format!(
                    "'{name}' is reached by a ProxyCommand ('{program} …'): write a ProxyJump instead; \
                     if it only fetches host keys, write 'ProxyCommand none' for this host, and put them in a file"
                ),
            ));
        }

        if let Some(command) = self.unless_none("knownhostscommand") {
            let program = command.split_whitespace().next().unwrap_or_default();
            return Err(PortError::new(
                PortErrorKind::Unsupported,
                format!(
                    "the host keys of '{name}' come from a KnownHostsCommand ('{program} …'), which is not \
                     run here: put them in a file (UserKnownHostsFile) and write 'KnownHostsCommand none' \
                     for this host"
                ),
            ));
        }
        Ok(())
    }

    /// Returns the login methods in the order of `ssh`: the agent, then the key files.
    fn logins(&self, expand: &dyn Fn(&str) -> Result<PathBuf, PortError>) -> Result<Vec<Login>, PortError> {
        let identities: Vec<PathBuf> = self
            .values("identityfile")
            .iter()
            .filter(|path| *path != "none")
            .map(|path| expand(path))
            .collect::<Result<_, _>>()?;
        let agent = self.agent(expand)?;
        // An IdentityFile with a public key selects the matching private key in the agent.
        let is_for_agent = |identity: &Path| agent.is_some() && is_public_key_file(identity);
        let key_files: Vec<&PathBuf> =
            identities.iter().filter(|path| path.is_file() && !is_for_agent(path)).collect();
        let certificates: Vec<PathBuf> =
            self.values("certificatefile").iter().map(|path| expand(path)).collect::<Result<_, _>>()?;

        let mut logins = Vec::new();
        if let Some(agent) = agent
            && let Some(agent) = self.select_agent_keys(agent, &identities, &certificates)
        {
            logins.push(Login::Agent(agent));
        }

        for identity in &key_files {
            // A single key file gets the first CertificateFile. With several, each gets the one that matches
            // its key.
            let configured = certificates
                .iter()
                .find(|certificate| key_files.len() == 1 || is_certificate_for(certificate, identity));
            let mut key = KeyFile::new(identity.as_path());
            key.certificate = configured.cloned().or_else(|| certificate_beside(identity));
            logins.push(Login::Key(key));
        }
        Ok(logins)
    }

    /// Sets which keys and certificates the agent offers. Returns `None` if IdentitiesOnly leaves it no key.
    fn select_agent_keys(
        &self,
        mut agent: Agent,
        identities: &[PathBuf],
        certificates: &[PathBuf],
    ) -> Option<Agent> {
        let public_keys: Vec<PathBuf> = identities.iter().filter_map(|path| public_key_file(path)).collect();
        agent.certificates.extend_from_slice(certificates);
        agent.certificates.extend(identities.iter().filter_map(|path| certificate_beside(path)));

        // The agent offers the keys of the IdentityFiles first or, with IdentitiesOnly, no others.
        if self.value("identitiesonly") != Some("yes") {
            agent.first.extend(public_keys);
        } else if public_keys.is_empty() {
            return None;
        } else {
            agent.only.extend(public_keys);
        }
        Some(agent)
    }

    /// Returns the values of the tokens that a path in an ssh_config may contain, such as `%h` for the
    /// address and `%r` for the user.
    fn tokens(&self, address: &str, user: &str, alias: Option<&str>) -> BTreeMap<char, String> {
        // Only `ssh` knows the values of `TOKENS`. `run_ssh_g` has made it print them as its ControlPath: a
        // `/`, and then each value after a `SEPARATOR`.
        let printed = self.value("controlpath").unwrap_or_default().split(SEPARATOR).skip(1);
        let printed = TOKENS.into_iter().zip(printed.map(str::to_owned));
        // A release of `ssh` that does not know a token leaves it unexpanded. Skip those.
        let mut tokens: BTreeMap<char, String> =
            printed.filter(|(token, value)| *value != format!("%{token}")).collect();

        tokens.extend([('h', address.to_owned()), ('r', user.to_owned())]);
        // `%k` is the HostKeyAlias, or else the host's name as it was given (`%n`).
        if let Some(alias) = alias.map(str::to_owned).or_else(|| tokens.get(&'n').cloned()) {
            tokens.insert('k', alias);
        }
        tokens
    }

    /// Returns the files of a keyword that takes several. `ssh -G` has already expanded everything except
    /// `~`.
    fn files(&self, keyword: &str, home: Option<&Path>) -> Result<Vec<PathBuf>, PortError> {
        let files =
            self.values(keyword).iter().flat_map(|line| split_paths(line, &|path| Path::new(path).is_file()));
        let path = |file: &str| split_home(file, home).map(|(home, rest)| (home + rest).into());
        files.filter(|file| *file != "none").map(path).collect()
    }

    /// Returns `AcceptNew` if StrictHostKeyChecking asks for it and the user has a file. Anything else, even
    /// `no`, is strict.
    fn host_key_policy(&self, home: Option<&Path>) -> Result<HostKeyPolicy, PortError> {
        let user_files = self.files("userknownhostsfile", home)?;
        let global_files = self.files("globalknownhostsfile", home)?;

        if self.value("stricthostkeychecking") == Some("accept-new")
            && let Some((file, others)) = user_files.split_first()
        {
            return Ok(HostKeyPolicy::AcceptNew {
                file: file.clone(),
                also: [others, &global_files].concat(),
                hashed: self.value("hashknownhosts") == Some("yes"),
            });
        }
        Ok(HostKeyPolicy::Strict { files: [user_files, global_files].concat() })
    }

    /// Returns the agent that IdentityAgent names, by default that of `SSH_AUTH_SOCK`.
    fn agent(&self, expand: &dyn Fn(&str) -> Result<PathBuf, PortError>) -> Result<Option<Agent>, PortError> {
        let socket = match self.value("identityagent") {
            Some("none") => return Ok(None),
            None | Some("SSH_AUTH_SOCK") => std::env::var_os("SSH_AUTH_SOCK").map(PathBuf::from),
            Some(variable) if variable.starts_with('$') => {
                let name = variable.trim_start_matches('$').trim_matches(['{', '}']);
                std::env::var_os(name).map(PathBuf::from)
            }
            Some(path) if Path::new(path).exists() => Some(path.into()),
            // OpenSSH up to 8.3 leaves the tokens unexpanded here.
            Some(path) => Some(expand(path)?),
        };
        Ok(socket.map(Agent::at))
    }
}

fn certificate_beside(identity: &Path) -> Option<PathBuf> {
    let path = with_suffix(identity, "-cert.pub");
    path.is_file().then_some(path)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns a file from which the identity's public key can be read: the identity itself, or the `.pub` next
/// to it.
fn public_key_file(identity: &Path) -> Option<PathBuf> {
    [identity.to_owned(), with_suffix(identity, ".pub")].into_iter().find(|path| public_key(path).is_ok())
}

/// Returns `true` if the certificate is for the identity's key.
fn is_certificate_for(certificate: &Path, identity: &Path) -> bool {
    let key = public_key_file(identity).and_then(|path| public_key(&path).ok());
    key.is_some() && key == public_key(certificate).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_HOME: Option<&Path> = None;

    #[test]
    fn destinations_are_parsed_into_user_host_and_port() {
        let parse = |text| Target::parse(text).map(|t| (t.user, t.host, t.port)).ok();
        let parts =
            |user: Option<&str>, host: &str, port| Some((user.map(str::to_owned), host.to_owned(), port));

        let no_user = None;
        let no_port = None;
        assert_eq!(parse("h"), parts(no_user, "h", no_port));
        assert_eq!(parse("u@h:22"), parts(Some("u"), "h", Some(22)));
        assert_eq!(parse("ssh://u@e.x@h"), parts(Some("u@e.x"), "h", no_port));
        assert_eq!(parse("[::1]:22"), parts(no_user, "::1", Some(22)));
        assert_eq!(parse("[::1]"), parts(no_user, "::1", no_port));
        assert_eq!(parse("fe80::1"), parts(no_user, "fe80::1", no_port));

        for bad in ["", "-oProxyCommand=x", "u@", "@h", "-l@h", "h:x", "h:99999", "a\nb", "[::1]22"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    const NO_ALIAS: Option<&str> = None;

    /// Expands `path` for the user "r" on the host with the name "N" and the address "h". The home directory
    /// is `/home/u%`.
    fn expanded(path: &str, alias: Option<&str>) -> Result<String, PortError> {
        // `ssh -G` reports the values of `%C %i %L %l %n %p %u` in `controlpath`, in that order and separated
        // by U+001F. This `ssh` does not know `%l`.
        let values = ["/", "c0", "1000", "box", "%l", "N", "22", "me"].join("\u{1f}");
        let printed = format!(
            "\
hostname h
controlpath {values}"
        );
        let tokens = Settings::parse(&printed).tokens("h", "r", alias);
        expand(path, Some(Path::new("/home/u%")), &tokens).map(|p| p.display().to_string())
    }

    #[test]
    fn a_tilde_expands_to_the_home_directory() {
        // The home directory is `/home/u%`. Its `%` must not be taken for a token.
        assert_eq!(expanded("~/.ssh/id", NO_ALIAS).unwrap(), "/home/u%/.ssh/id");
    }

    #[test]
    fn percent_tokens_expand_to_their_values() {
        // The home directory (`%d`) is `/home/u%`, the address (`%h`) is "h", and the user (`%r`) is "r".
        assert_eq!(expanded("%d/%h-%r%%", NO_ALIAS).unwrap(), "/home/u%/h-r%");

        // The values of these tokens come from `ssh -G`, whose output `expanded` fakes.
        assert_eq!(
            expanded("/hash=%C uid=%i machine=%L name=%n port=%p user=%u", NO_ALIAS).unwrap(),
            "/hash=c0 uid=1000 machine=box name=N port=22 user=me"
        );
    }

    #[test]
    fn the_token_k_is_the_host_key_alias_or_else_the_name_of_the_host() {
        // `expanded` works on a host with this name.
        let name_of_the_host = "N";

        assert_eq!(expanded("%k", Some("alias")).unwrap(), "alias");
        assert_eq!(expanded("%k", NO_ALIAS).unwrap(), name_of_the_host);
    }

    #[test]
    fn only_a_variable_in_braces_is_expanded() {
        // A bare `$x` and a stray `}` stay as they are.
        assert_eq!(expanded("/$x ${CARGO_PKG_NAME}}", NO_ALIAS).unwrap(), "/$x kwdb-scale-ssh}");
    }

    #[test]
    fn a_path_that_cannot_be_expanded_is_quoted_in_the_error() {
        // `%l` is a valid token, but the `ssh` that `expanded` fakes does not know it.
        for bad in ["~other/x", "%T", "%l", "${NO_SUCH_VARIABLE}/id", "${}", "${=}", "${X", "%", "%ä"] {
            let error = expanded(bad, NO_ALIAS).unwrap_err().to_string();
            assert!(error.contains(&format!("'{bad}'")), "{error}");
        }
    }

    fn home_with_default_key() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".ssh")).unwrap();
        std::fs::write(home.path().join(".ssh/id_ed25519"), "").unwrap();
        home
    }

    fn default_host(
        destination: &str,
        current_user: Option<&str>,
        home: &Path,
    ) -> Result<SshHost, PortError> {
        let text = default_settings_text(&Target::parse(destination).unwrap(), current_user);
        Settings::parse(&text).host(destination, Some(home))
    }

    #[test]
    fn openssh_defaults_apply_without_ssh_and_ssh_config() {
        let home = home_with_default_key();
        let id = home.path().join(".ssh/id_ed25519");

        let current_user = Some("me");
        let found = default_host("ops@db:2222", current_user, home.path()).unwrap();
        assert_eq!((found.address.as_str(), found.user.as_str(), found.port), ("db", "ops", 2222));
        let known = home.path().join(".ssh/known_hosts");
        let files = vec![known, "/etc/ssh/ssh_known_hosts".into()];
        assert_eq!(found.host_keys, HostKeyPolicy::Strict { files });
        assert_eq!(found.logins.last(), Some(&KeyFile::new(&id).into()));
    }

    #[test]
    fn a_destination_without_a_user_needs_the_current_user() {
        let home = home_with_default_key();

        let current_user = Some("me");
        assert_eq!(default_host("db", current_user, home.path()).unwrap().user, "me");

        let no_current_user = None;
        let error = default_host("db", no_current_user, home.path()).unwrap_err().to_string();
        assert!(error.contains("write USER@db"), "{error}");
    }

    /// If `ssh` is not installed, built-in defaults take the place of its settings. `is_absent` allows that
    /// only if the user has configured nothing that would then be ignored.
    #[test]
    fn defaults_do_not_replace_a_config_file_or_a_chosen_ssh() {
        let home = tempfile::tempdir().unwrap();
        let existing = home.path().join("config");
        std::fs::write(&existing, "").unwrap();

        let allows_defaults = |config: SshConfig| config.is_absent();
        let with_system_file = |system: PathBuf| SshConfig { system, ..SshConfig::of_user() };

        assert!(!allows_defaults(with_system_file(existing.clone())), "a system-wide ssh_config");

        let no_system_file = with_system_file(home.path().join("absent"));
        assert!(!allows_defaults(no_system_file.clone().program("/usr/bin/ssh")), "a chosen `ssh`");
        assert!(!allows_defaults(SshConfig { file: Some(existing), ..no_system_file }), "a chosen file");
    }

    #[test]
    fn ssh_config_cannot_turn_off_host_key_checking() {
        let strict = HostKeyPolicy::Strict { files: ["/a", "/b", "/c"].map(PathBuf::from).into() };
        let accept_new = HostKeyPolicy::AcceptNew {
            file: "/a".into(),
            also: vec!["/b".into(), "/c".into()],
            hashed: false,
        };

        for (word, expected) in [
            ("yes", &strict),
            ("ask", &strict),
            ("no", &strict),
            ("false", &strict),
            ("accept-new", &accept_new),
        ] {
            let text = format!(
                "\
stricthostkeychecking {word}
hashknownhosts no
userknownhostsfile /a /b
globalknownhostsfile /c
"
            );

            let policy = Settings::parse(&text).host_key_policy(NO_HOME).unwrap();

            assert_eq!(&policy, expected, "{word}");
        }
    }

    fn host_with_setting(keyword: &str, value: &str) -> Result<SshHost, PortError> {
        let text = format!(
            "\
user u
{keyword} {value}
"
        );
        Settings::parse(&text).host("h", NO_HOME)
    }

    #[test]
    fn the_address_family_is_read_from_ssh_config() {
        for (word, family) in
            [("any", AddressFamily::Any), ("inet", AddressFamily::V4), ("inet6", AddressFamily::V6)]
        {
            let host = host_with_setting("addressfamily", word);
            assert_eq!(host.unwrap().family, family);
        }
    }

    #[test]
    fn proxy_command_and_known_hosts_command_are_unsupported() {
        for (keyword, name) in [("proxycommand", "ProxyCommand"), ("knownhostscommand", "KnownHostsCommand")]
        {
            // The error must not show the command's arguments, which may be secret.
            let error = host_with_setting(keyword, "nc secret %h").unwrap_err();
            assert_eq!(error.kind(), PortErrorKind::Unsupported);
            assert!(error.to_string().contains(name), "{error}");
            assert!(!error.to_string().contains("secret"), "{error}");

            // The value `none` turns the option off.
            let _host = host_with_setting(keyword, "none").unwrap();
        }
    }
}
