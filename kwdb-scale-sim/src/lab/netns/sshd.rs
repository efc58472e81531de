//! The sshd of each host, and the operator's files for it: key, ssh_config, known_hosts.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::machine::Machine;
use super::network::Tools;
use crate::lab::{LabError, io_error, open_for_append, proc};

const HOST_KEY: &str = "/etc/ssh/ssh_host_ed25519_key";
const AUTHORIZED: &str = "/etc/ssh/authorized_keys";
const PORT: u16 = 22;
const DEADLINE: Duration = Duration::from_secs(15);

pub(in crate::lab) const SSH_CONFIG: &str = "ssh_config";
pub(in crate::lab) const KNOWN_HOSTS: &str = "known_hosts";
pub(in crate::lab) const KEY: &str = "id_ed25519";

/// Creates the operator's key and the common part of `ssh_config`.
pub(in crate::lab) fn prepare(tools: &Tools, dir: &Path, user: &str) -> Result<(), LabError> {
    generate_key(tools, &dir.join(KEY), "kwdb-lab operator")?;
    let text = format!(
        "# How `ssh -F` reaches the hosts of this lab.\nHost n*\n  User {user}\n  IdentityFile {}\n  IdentitiesOnly yes\n  \
         UserKnownHostsFile {}\n  GlobalKnownHostsFile /dev/null\n  StrictHostKeyChecking yes\n",
        quote_for_ssh_config(&dir.join(KEY)),
        quote_for_ssh_config(&dir.join(KNOWN_HOSTS)),
    );
    fs::write(dir.join(SSH_CONFIG), text).map_err(io_error(SSH_CONFIG))
}

/// Formats a path for `ssh_config`: in quotes, with `%` doubled.
fn quote_for_ssh_config(path: &Path) -> String {
    format!("\"{}\"", path.display().to_string().replace('%', "%%"))
}

fn generate_key(tools: &Tools, path: &Path, comment: &str) -> Result<(), LabError> {
    let mut command = Command::new(&tools.keygen);
    command.args(["-q", "-t", "ed25519", "-N", "", "-C", comment, "-f"]).arg(path);
    let output = proc::run(&mut command, DEADLINE).map_err(io_error("ssh-keygen"))?;
    if output.code == Some(0) {
        return Ok(());
    }
    Err(LabError::Command {
        command: format!("ssh-keygen -f {}", path.display()),
        end: "failed".to_owned(),
        words: output.stderr.trim().to_owned(),
    })
}

fn public_key_path(key: &Path) -> PathBuf {
    let mut name = key.as_os_str().to_owned();
    name.push(".pub");
    PathBuf::from(name)
}

impl Machine<'_> {
    /// Writes a new host's SSH key and sshd configuration, and adds the host to the operator's `known_hosts`
    /// and `ssh_config`.
    pub(in crate::lab) fn prepare_sshd(&self, tools: &Tools, address: Ipv4Addr) -> Result<(), LabError> {
        let key = self.local_path(HOST_KEY);
        generate_key(tools, &key, &format!("root@{}", self.name))?;

        let config = format!(
            "# Of a lab: keys only, and no PAM.\nPort {PORT}\nListenAddress 0.0.0.0\nHostKey {HOST_KEY}\n\
             AuthorizedKeysFile {AUTHORIZED}\nPidFile /run/sshd.pid\nUsePAM no\nPermitRootLogin prohibit-password\n\
             PasswordAuthentication no\nKbdInteractiveAuthentication no\nUseDNS no\n\
             Subsystem sftp internal-sftp\n"
        );
        let operator_key = fs::read(public_key_path(&self.dir.join(KEY))).map_err(io_error(KEY))?;
        fs::write(self.local_path("/etc/ssh/sshd_config"), config)
            .and_then(|()| fs::write(self.local_path(AUTHORIZED), operator_key))
            .map_err(io_error(format!("sshd of {}", self.name)))?;

        self.introduce_to_operator(&key, address)
    }

    /// Adds the host to the operator's `known_hosts` and `ssh_config`.
    fn introduce_to_operator(&self, host_key: &Path, address: Ipv4Addr) -> Result<(), LabError> {
        let public_key = fs::read_to_string(public_key_path(host_key)).map_err(io_error(HOST_KEY))?;
        let mut words = public_key.split_whitespace();
        let algorithm = words.next().unwrap_or_default();
        let encoded_key = words.next().unwrap_or_default();

        let name = self.name;
        self.append_to_operator_file(KNOWN_HOSTS, &format!("{name},{address} {algorithm} {encoded_key}\n"))?;
        self.append_to_operator_file(SSH_CONFIG, &format!("Host {name}\n  HostName {address}\n"))
    }

    fn append_to_operator_file(&self, name: &str, text: &str) -> Result<(), LabError> {
        let mut file = open_for_append(&self.dir.join(name)).map_err(io_error(name))?;
        file.write_all(text.as_bytes()).map_err(io_error(name))
    }

    /// Starts the host's sshd, and waits until it accepts connections.
    pub(in crate::lab) fn start_sshd(&self, tools: &Tools, address: Ipv4Addr) -> Result<(), LabError> {
        if !self.processes_of("sshd").is_empty() {
            return Err(LabError::Running(format!("sshd of {}", self.name)));
        }

        let mut command = self.enter(tools)?;
        // Use the absolute path, which is the same on the host: sshd re-executes itself for every connection.
        command.arg(&tools.sshd).args(["-E", "/var/log/sshd.log"]);
        let ended = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        let started = ended.map_err(io_error(format!("sshd of {}", self.name)))?.success();

        let deadline = Instant::now() + DEADLINE;
        let socket = SocketAddr::from((address, PORT));
        while started && Instant::now() < deadline {
            if TcpStream::connect_timeout(&socket, Duration::from_secs(1)).is_ok() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(5));
        }

        let log = fs::read_to_string(self.local_path("/var/log/sshd.log")).unwrap_or_default();
        Err(LabError::Command {
            command: format!("sshd on {}", self.name),
            end: if started { "does not answer (is the host cut off?)" } else { "did not start" }.to_owned(),
            words: log.lines().rev().take(3).collect::<Vec<_>>().join("; "),
        })
    }

    /// Kills the host's sshd and all its sessions. Processes that a session started may keep running.
    pub(in crate::lab) fn stop_sshd(&self) -> Result<(), LabError> {
        let processes = self.processes_of("sshd");
        if processes.is_empty() {
            return Err(LabError::NotRunning(format!("sshd of {}", self.name)));
        }

        for process in &processes {
            process.signal(Signal::KILL);
        }
        if processes.iter().all(|process| process.ends_within(DEADLINE)) {
            Ok(())
        } else {
            Err(LabError::Deadline(format!("sshd of {} did not end", self.name)))
        }
    }

    /// Gives the host a new key and restarts its sshd. The operator's `known_hosts` is not updated.
    pub(in crate::lab) fn rekey(&self, tools: &Tools, address: Ipv4Addr) -> Result<(), LabError> {
        let key = self.local_path(HOST_KEY);
        for file in [&key, &public_key_path(&key)] {
            fs::remove_file(file).map_err(io_error(HOST_KEY))?;
        }
        generate_key(tools, &key, &format!("root@{}", self.name))?;

        match self.stop_sshd() {
            Ok(()) | Err(LabError::NotRunning(_)) => {}
            Err(error) => return Err(error),
        }
        self.start_sshd(tools, address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_escapes_paths_for_ssh_config() {
        // In `ssh_config`, a space needs quotes, and a literal `%` is written `%%`.
        assert_eq!(quote_for_ssh_config(Path::new("/a b/50%/id")), r#""/a b/50%%/id""#);
    }

    #[test]
    fn public_key_is_beside_the_private_one() {
        assert_eq!(public_key_path(Path::new("/a/b.c/id")), Path::new("/a/b.c/id.pub"));
    }
}
