//! Finds the hosts of `exec`, and the way to log in to them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kwdb_scale::core::ports::{HostTransport, PortErrorKind};
use kwdb_scale::{ClusterBuilder, Error, HostName, Secret};
use kwdb_scale_ssh::{Agent, HostKeyPolicy, KeyFile, SshHost, SshLimits, SshTransport};

use super::hosts_file::{self, Target};
use crate::cli::{ExecArgs, Global};
use crate::failure::Failure;

/// The environment variable with the passphrase of a key file. It is not an option, because other users can
/// read command lines.
pub(crate) const PASSPHRASE_VARIABLE: &str = "KWSCALE_KEY_PASSPHRASE";

pub(super) async fn transport_and_hosts(
    global: &Global,
    args: &ExecArgs,
) -> Result<(Arc<dyn HostTransport>, Vec<HostName>), Failure> {
    match &args.hosts_file {
        Some(file) => from_hosts_file(file, args),
        None => from_cluster_file(global).await,
    }
}

async fn from_cluster_file(global: &Global) -> Result<(Arc<dyn HostTransport>, Vec<HostName>), Failure> {
    // A file of hosts helps if the configuration is missing or invalid, but not if SSH itself fails.
    let suggest_hosts_file = |e: Error| {
        let is_ssh_error = matches!(&e, Error::Port { error, .. } if error.kind() != PortErrorKind::NotFound);
        let mut failure = Failure::from(e);
        if !is_ssh_error {
            failure.message.push_str("\n  or name a file of hosts with --hosts-file");
        }
        failure
    };

    let builder = ClusterBuilder::read(&global.cluster).map_err(suggest_hosts_file)?;
    let names = builder.spec().host.iter().filter_map(|host| host.name.clone()).collect();
    Ok((builder.build_transport().await.map_err(suggest_hosts_file)?, names))
}

fn from_hosts_file(file: &Path, args: &ExecArgs) -> Result<(Arc<dyn HostTransport>, Vec<HostName>), Failure> {
    let targets = hosts_file::read(file)?;
    let user = user(args)?;
    let host_keys = host_keys(&args.known_hosts)?;
    if let Some(key) = &args.key {
        must_be_readable("the key file", key)?;
    } else if std::env::var_os("SSH_AUTH_SOCK").is_none() {
        return Err(Failure::usage("no way to log in: give --key FILE, or start an SSH agent"));
    }

    let host = |target: &Target| {
        let port = target.port.or(args.port).unwrap_or(22);
        let host = SshHost::new(&target.host, &user, host_keys.clone()).port(port);
        match &args.key {
            Some(key) => host.login(key_file(key)),
            None => host.login(Agent::from_env()),
        }
    };
    let names: Vec<HostName> = targets.iter().map(Target::name).collect();
    let hosts: Vec<(HostName, SshHost)> = names.iter().cloned().zip(targets.iter().map(host)).collect();

    let mut limits = SshLimits::default();
    limits.handshakes = limits.handshakes.min(args.at_once);
    let transport = SshTransport::with_limits(hosts, limits).map_err(|e| Failure::usage(e.chain()))?;
    Ok((Arc::new(transport), names))
}

fn user(args: &ExecArgs) -> Result<String, Failure> {
    let own = || ["LOGNAME", "USER"].iter().find_map(|name| std::env::var(name).ok());
    let user = args.user.clone().or_else(own).filter(|user| !user.is_empty());
    user.ok_or_else(|| Failure::usage("the user to log in as is not known: give --user NAME"))
}

/// Returns the SSH key at `path`. If they exist, adds the certificate `PATH-cert.pub`, and the passphrase
/// from the environment.
fn key_file(path: &Path) -> KeyFile {
    let mut certificate_path = path.as_os_str().to_owned();
    certificate_path.push("-cert.pub");
    let key = if Path::new(&certificate_path).is_file() {
        KeyFile::new(path).certificate(certificate_path)
    } else {
        KeyFile::new(path)
    };
    match std::env::var(PASSPHRASE_VARIABLE) {
        Ok(passphrase) if !passphrase.is_empty() => key.passphrase(Secret::new(passphrase)),
        _ => key,
    }
}

pub(super) fn host_keys(files: &[PathBuf]) -> Result<HostKeyPolicy, Failure> {
    for file in files {
        must_be_readable("the known_hosts file", file)?;
    }
    Ok(if files.is_empty() {
        HostKeyPolicy::default_files()
    } else {
        HostKeyPolicy::Strict { files: files.to_vec() }
    })
}

/// Checks that a file is readable, because otherwise every host would fail. Rejects pipes, because the file
/// is read again for each connection.
pub(super) fn must_be_readable(what: &str, path: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::FileTypeExt as _;
    let shown = path.display();
    // Check the type first, because opening a named pipe blocks until it has a writer.
    let kind = std::fs::metadata(path).map_err(|e| Failure::unreadable(what, path, &e))?.file_type();
    if kind.is_dir() {
        return Err(Failure::usage(format!("{what} {shown} is a directory: name the file")));
    }

    // A character device is allowed, for `/dev/null`.
    if !kind.is_file() && !kind.is_char_device() {
        return Err(Failure::usage(format!(
            "{what} {shown} is a pipe or a socket, and it is read for every connection: write it to a file"
        )));
    }
    std::fs::File::open(path).map(drop).map_err(|e| Failure::unreadable(what, path, &e))
}
