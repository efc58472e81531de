//! KWDB's deployment script, `deploy.sh`, as an implementation of the ports.
//!
//! [`DeployScript`] wraps a [`Kwbase`](crate::kwbase::Kwbase). On hosts that have a [`DeployHost`], it starts
//! nodes with `deploy.sh join`, marks them with `deploy.sh decommission`, and stops them with `systemctl stop
//! kaiwudb`. It uses the kwbase command line on all other hosts, and for what the script cannot do: counting
//! replicas, recommissioning and draining.
//!
//! The script reports success when it has only begun, and can exit with 0 when it has done nothing. So its
//! output is never trusted: the remaining members confirm that a node has joined or left.
//!
//! # Pitfalls of the script
//!
//! These are the behaviours of `deploy.sh` (V2.0.4 to V3.2.1), and how this module handles them.
//!
//! Output:
//!
//! * It prints its usage and exits with 0 if it does not understand its command line. So 0 counts only with
//!   the command's marker: see [`output`].
//! * `[DECOMMISSION COMPLETED]` only means that the node is marked as decommissioning.
//! * If it cannot write its log `log/DATE`, it prints no other error either. The shell's message about that
//!   file is recognised. Every run creates this file, even `status`.
//! * `cluster --status` always exits with 0, so only its rows count. `kw-status` must be run by a shell,
//!   because its first line is empty.
//! * `decommission_progress` contains `0` after any failure and after earlier runs. No decision depends on
//!   it.
//!
//! Privileges:
//!
//! * It calls sudo for everything but docker, even as root, and pastes the password into command lines. So
//!   the host needs passwordless sudo. The inspection calls docker as the same user.
//! * A secure join prompts for the directory of the CA, and pastes it into shell commands. So directories may
//!   have only letters, digits and `/._-+`. The answer is sent on standard input after the prompt, because
//!   sudo with `use_pty` would consume an earlier one.
//! * It reads the key in the archive as the unit's user, so the archive's files belong to that user (MODE,
//!   line 7).
//!
//! Certificates:
//!
//! * It finds the archive only as `kaiwudb_certs.tar.gz`. Installers before V3.1.0 leave an archive of the
//!   host's own new CA under that name, and later ones leave a `kw-certs.tar.gz` with more files. Both are
//!   refused: move them away, or name another `ca_dir`.
//! * It empties `/etc/kaiwudb/certs` before it opens the archive. So the archive is checked first, and the
//!   directory, the unit and MODE are saved in `/etc/kaiwudb/before-join`. They are restored if the join
//!   fails. Certificates of other clients are restored after a successful join too. A host with an encrypted
//!   store (`sm4.key`) is refused.
//! * It leaves the CA's private key on the new node. The key and the archive are removed after the join,
//!   unless `keep_ca_key` is set.
//! * It does not create `/etc/kaiwudb/certs`. A secure join without that directory is refused, with the
//!   command that creates it.
//!
//! Joining:
//!
//! * It accepts one IPv4 address with a port, and no host names or IPv6. `all_seeds` adds the other members
//!   to the unit after the join.
//! * It starts the unit's command, whatever MODE contains. So that command is compared with the configuration
//!   first.
//! * It waits ten minutes or more for a node that died at its start. So the unit is watched, and the script
//!   is killed when the node dies.
//! * Before V3.1.0 it checks the node only once, after 3 s. So the node is polled until it answers as a
//!   member, or its process ends.
//! * Each run adds another `--join` to the unit, which is harmless, and leaves a file `kaiwudb.serviceq`,
//!   which is removed.
//!
//! Leaving:
//!
//! * `decommission` marks every node at the host's address, whatever its port. A second node there causes a
//!   refusal.
//! * It needs a running node. A dead one is removed by other means: see the check `target-alive`.
//! * It leaves a background loop that holds the caller's output open. So it is started detached, and killed
//!   when the node is stopped or recommissioned.
//! * `systemctl stop` ends a node even if it still has replicas. So the same command first asks a remaining
//!   member if the node is empty. systemd kills a node after 90 s, and `docker-compose stop` after 10 s:
//!   drain it first if clients still use it.
//!
//! Containers:
//!
//! * It runs `docker exec -it`, which needs a terminal. `script(1)` provides one; without it the host is
//!   refused.
//! * docker keeps restarting a failing node, while the unit appears to run. After the first restart the
//!   script is killed, the unit is stopped, the container is removed, and the compose file is restored.
//! * `KAIWUDB_START_ARG` has no effect there. A host with a `locality` is refused unless the compose file has
//!   it.
//! * From V3.1.0 the installer publishes port 27257 under the number in `deploy.cfg`, but the node advertises
//!   27257. Another number is refused.

mod adapter;
mod certificates;
mod compose;
mod decommission;
mod host;
mod join;
mod look;
pub mod output;
mod script;
mod shown;

pub use adapter::DeployScript;
pub use host::DeployHost;
pub use shown::Shown;

/// The unit that the installer creates, on bare metal and for containers.
pub const UNIT: &str = "kaiwudb";
/// The certificate directory of an installation.
pub const CERTS_DIR: &str = "/etc/kaiwudb/certs";
