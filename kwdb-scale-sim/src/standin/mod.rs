//! Stand-ins for what KWDB's installer puts on a host besides `kwbase`: `deploy.sh`, `systemctl`,
//! `kw-status`, the unit and the installer's files. Use them to test the documented procedures without a real
//! installation.
//!
//! They were written for this library, modelled on the documented scripts. They print the same messages on
//! the same streams, and have the same files, exit codes, order of events and bugs. `kwdb_scale_core::deploy`
//! lists those bugs. An unsupported command behaves like an unknown command of the real scripts. The unit
//! omits the real one's `ExecStartPre`, which sets `vm.max_map_count` for the whole machine.
//!
//! Each host's files are under a root directory, so that several hosts fit on one machine. An empty root
//! means the real root, for hosts that have their own namespaces. A container installation also has stand-ins
//! for `docker` and `docker-compose`, which run everything directly on the machine.

mod container;

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use kwdb_scale_core::host_facts::{MODE_FILE, NODE_FILE};
use kwdb_scale_core::topology::StartMode;
use kwdb_scale_core::topology::release::{Capabilities, Feature, NEWEST};
use kwdb_scale_core::topology::version::Version;

use crate::programs::write_program;

const DEPLOY: &str = include_str!("deploy.sh");
const SYSTEMCTL: &str = include_str!("systemctl.sh");
const KW_STATUS: &str = include_str!("kw-status.sh");

/// Configuration of a stand-in installation.
#[derive(Clone, Debug)]
pub struct Standin {
    /// Root directory of the host's files. Empty means the real root.
    pub root: PathBuf,
    /// The directory of `deploy.sh`, as the host sees it; not under `root`.
    pub install_dir: PathBuf,
    /// The program to install as `/usr/local/kaiwudb/bin/kwbase`: the simulator's wrapper or a real kwbase.
    pub kwbase: PathBuf,
    /// True if KWDB is installed in a container.
    pub container: bool,
    /// The release whose scripts are imitated.
    pub release: Version,
    /// The start mode, which is line 2 of MODE.
    pub mode: StartMode,
    /// Line 8 of MODE: `tls`, or `insecure`.
    pub secure: bool,
    /// The last line of MODE: the node's IPv4 address.
    pub address: String,
    /// Port for RPC and SQL.
    pub port: u16,
    /// Port of HTTP.
    pub http_port: u16,
    /// Port of brpc.
    pub brpc_port: u16,
    /// `--join` of the unit. `None` means this node's own address, as the installer leaves it.
    pub join: Option<String>,
    /// The user of the unit.
    pub user: String,
    /// The password that the script asks for, if the user needs one for sudo. With an empty root, the real
    /// sudo decides.
    pub password: Option<String>,
    /// `KAIWUDB_START_ARG`: extra flags of the start command.
    pub start_arg: String,
    /// Seconds that the script waits after starting the node, and between two status checks.
    pub waits: (f32, f32),
    /// Extra lines for the unit's `[Service]` section, such as `Restart=always`.
    pub service: Vec<String>,
}

impl Standin {
    /// Configures an insecure, multi-replica, bare-metal installation of V3.2.1 on the default ports.
    pub fn new(
        root: impl Into<PathBuf>,
        install_dir: impl Into<PathBuf>,
        kwbase: impl Into<PathBuf>,
        address: impl Into<String>,
    ) -> Self {
        let seconds_after_start = 3.0;
        let seconds_between_checks = 2.0;
        Self {
            root: root.into(),
            install_dir: install_dir.into(),
            kwbase: kwbase.into(),
            container: false,
            release: NEWEST,
            mode: StartMode::MultiReplica,
            secure: false,
            address: address.into(),
            port: 26257,
            http_port: 8080,
            brpc_port: 27257,
            join: None,
            user: "kaiwudb".to_owned(),
            password: None,
            start_arg: String::new(),
            waits: (seconds_after_start, seconds_between_checks),
            service: Vec::new(),
        }
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::of(Some(self.release))
    }

    /// Returns the location of a host's path under the root directory.
    pub fn at(&self, path: &str) -> PathBuf {
        if self.root.as_os_str().is_empty() {
            PathBuf::from(path)
        } else {
            self.root.join(path.trim_start_matches('/'))
        }
    }

    /// Returns the node's data directory.
    pub fn data_root(&self) -> PathBuf {
        self.at("/var/lib/kaiwudb")
    }

    /// Writes all files of the installation.
    ///
    /// # Errors
    /// Fails if a file cannot be written, or if a directory's path has a character that would break the
    /// scripts.
    pub fn install(&self) -> io::Result<()> {
        check_safe_for_shell(&self.root)?;
        check_safe_for_shell(&self.install_dir)?;

        let program = self.program();
        let bin = program.parent().map(Path::to_owned);
        for dir in [self.at("/etc/kaiwudb/certs"), self.data_root()].into_iter().chain(bin) {
            fs::create_dir_all(dir)?;
        }

        for (path, text, mode) in self.files() {
            if let Some(dir) = path.parent() {
                fs::create_dir_all(dir)?;
            }
            write_program(&path, &text, mode)?;
        }

        replace_link(&self.kwbase, &program)?;
        if let Some((target, link)) = self.kw_status_link() {
            replace_link(&target, &link)?;
        }
        Ok(())
    }

    /// Returns the path of the installed `kwbase`.
    pub fn program(&self) -> PathBuf {
        self.at(if self.container { container::PROGRAM } else { "/usr/local/kaiwudb/bin/kwbase" })
    }

    /// Returns the path, content and mode of every file except `kwbase`.
    pub(crate) fn files(&self) -> Vec<(PathBuf, String, u32)> {
        let start_arg = format!("KAIWUDB_START_ARG=\"{}\"\n", self.start_arg);
        let mut files = vec![
            (self.install_dir.join("deploy.sh"), self.fill_in_script(DEPLOY), 0o755),
            (self.at("/usr/bin/systemctl"), self.fill_in_script(SYSTEMCTL), 0o755),
            (self.at(MODE_FILE), self.mode_file(), 0o644),
            // NODE has only empty lines when the host was installed on its own.
            (self.at(NODE_FILE), "\n\n\n".to_owned(), 0o644),
            (self.at("/etc/kaiwudb/script/kaiwudb_env"), start_arg, 0o644),
        ];

        let (unit, kw_status) = if self.container {
            files.extend(self.container_files());
            (self.container_unit(), self.container_kw_status())
        } else {
            (self.unit(), self.fill_in_script(KW_STATUS))
        };
        files.push((self.at("/etc/systemd/system/kaiwudb.service"), unit, 0o644));
        if let Some((target, _)) = self.kw_status_link() {
            files.push((target, kw_status, 0o755));
        }
        files
    }

    /// Returns the path of the `kw-status` script and of its symlink, if the release has them.
    pub(crate) fn kw_status_link(&self) -> Option<(PathBuf, PathBuf)> {
        if !self.capabilities().has(Feature::PatientInstaller) {
            return None;
        }
        let dir = if self.container { "/etc/kaiwudb/script" } else { "/usr/local/kaiwudb/bin" };
        Some((self.at(dir).join("kw-status.sh"), self.at("/usr/bin/kw-status")))
    }

    /// Replaces the `@NAME@` placeholders of a script with this installation's values.
    fn fill_in_script(&self, template: &str) -> String {
        let yes_or_no = |condition: bool| if condition { "yes" } else { "no" };
        let root = self.root.display().to_string();
        // An empty root means a host with a file system of its own. Only there does a script switch users.
        let as_user = if root.is_empty() { format!("sudo -u {} ", self.user) } else { String::new() };
        let (wait_after_start, wait_between_checks) = self.waits;

        template
            .replace("@ROOT@", &root)
            .replace("@RELEASE@", &self.release.to_string())
            .replace("@PASSWORD@", self.password.as_deref().unwrap_or_default())
            .replace("@TLS@", yes_or_no(self.capabilities().has(Feature::DeployJoinTls)))
            .replace("@WAITS@", yes_or_no(self.capabilities().has(Feature::PatientInstaller)))
            .replace("@LOG_BY_SUDO@", yes_or_no(self.release >= Version::new(3, 1, 0)))
            .replace("@GRACE@", &wait_after_start.to_string())
            .replace("@PAUSE@", &wait_between_checks.to_string())
            .replace("@SECURITY@", &self.security_flag())
            .replace("@PORT@", &self.port.to_string())
            .replace("@AS@", &as_user)
            .replace("@IMAGE@", &self.image())
    }

    fn security_flag(&self) -> String {
        if self.secure {
            format!("--certs-dir={}", self.at("/etc/kaiwudb/certs").display())
        } else {
            "--insecure".to_owned()
        }
    }

    /// Returns the installer's file MODE, which has one setting on each line. V2.2.0 added a line.
    fn mode_file(&self) -> String {
        let mode = match self.mode {
            StartMode::SingleReplica => "single-replication",
            StartMode::SingleNode => "single",
            _ => "multi-replication",
        };

        let mut lines = vec![
            if self.container { "container" } else { "bare" }.to_owned(),
            mode.to_owned(),
            if self.container { self.image() } else { "/usr/local/kaiwudb".to_owned() },
            self.data_root().display().to_string(),
            self.port.to_string(),
            self.http_port.to_string(),
            self.user.clone(),
            if self.secure { "tls" } else { "insecure" }.to_owned(),
        ];
        if self.release >= Version::new(2, 2, 0) {
            let is_store_encrypted = "false";
            lines.push(is_store_encrypted.to_owned());
        }
        lines.push(self.address.clone());
        lines.join("\n") + "\n"
    }

    fn unit(&self) -> String {
        let Self { address, port, http_port, brpc_port, user, .. } = self;
        let bin = self.at("/usr/local/kaiwudb/bin").display().to_string();
        let brpc = if self.capabilities().has(Feature::BrpcAddr) {
            format!("--brpc-addr=0.0.0.0:{brpc_port} ")
        } else {
            String::new()
        };
        let extra_lines: String = self.service.iter().map(|line| format!("{line}\n")).collect();
        format!(
            "\n[Unit]\nDescription=KaiwuDB Service\nAfter=network.target\nWants=network.target\n[Service]\nUser={user}\n\
             Group={user}\nType=simple\nLimitMEMLOCK=infinity\nLimitNOFILE=1048576\n\nWorkingDirectory={bin}\n\
             EnvironmentFile={env}\nExecStart={bin}/kwbase {mode} $KAIWUDB_START_ARG {security} \
             --listen-addr=0.0.0.0:{port} --advertise-addr={address}:{port} --http-addr=0.0.0.0:{http_port} \
             {brpc}--store={data}  --join {join}\nExecStop=/bin/kill $MAINPID\nKillMode=control-group\n\
             # Restart=on-failure\n# ExecStopPost=sudo umount -a -t squashfs\n#RuntimeMaxSec=2592000\n\
             # Don't restart in the case of configuration error\nRestartPreventExitStatus=INVALIDARGUMENT\n{extra_lines}\
             [Install]\nWantedBy=multi-user.target\n",
            env = self.at("/etc/kaiwudb/script/kaiwudb_env").display(),
            mode = self.mode,
            security = self.security_flag(),
            data = self.data_root().display(),
            join = self.join.clone().unwrap_or_else(|| format!("{address}:{port}")),
        )
    }
}

fn check_safe_for_shell(path: &Path) -> io::Result<()> {
    let text = path.to_string_lossy();
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+".contains(c)) {
        return Ok(());
    }
    let what = format!("'{text}' has characters that deploy.sh pastes unquoted into shell texts");
    Err(io::Error::new(io::ErrorKind::InvalidInput, what))
}

fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    symlink(target, link)
}
