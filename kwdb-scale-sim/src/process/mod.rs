//! Simulated nodes as OS processes, which are started with the `kwbase` command line, answer on real ports
//! and react to real signals.
//!
//! The model lives in one *lab* process, which converts real time to simulated time by a speed factor. Each
//! node is a separate process that holds the ports and forwards bytes between its clients and the lab. When
//! it is killed, its connections break and the model sees the node go down. Both kinds are new processes of
//! the calling executable; see [`hook`].
//!
//! To create a lab, see [`crate::lab`]. For the same ports without any process, see [`Listeners`].

mod cert;
mod client;
mod command;
mod hub;
pub(crate) mod lab;
mod listeners;
mod node;
mod ranges;
mod rpc;
mod sql;
mod statement;
mod store;
pub(crate) mod wire;

use std::env;
use std::ffi::OsString;
use std::io::{self, Write};
use std::net::ToSocketAddrs as _;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, exit};

pub use listeners::{Listeners, Pace, free_addresses, reserve_addresses};

pub use crate::loopback::refusing_address;
#[cfg(target_os = "linux")]
pub(crate) use store::random;
pub(crate) use store::write_private;

/// Environment variable that selects the process's role.
pub(crate) const ROLE: &str = "KWDB_SCALE_SIM_ROLE";
/// Environment variable with the lab's directory.
pub(crate) const LAB: &str = "KWDB_SCALE_SIM_LAB";
/// Environment variable with the program's path, for the start command that a node reports.
pub(crate) const PROGRAM: &str = "KWDB_SCALE_SIM_PROGRAM";
/// Environment variable with the address at which `start --background` waits for its child to become ready.
const READY_ADDRESS_VARIABLE: &str = "KWDB_SCALE_SIM_READY";

/// The values of [`ROLE`].
pub(crate) const ROLE_LAB: &str = "lab";
pub(crate) const ROLE_KWBASE: &str = "kwbase";
pub(crate) const ROLE_DETACH: &str = "detach";
pub(crate) const ROLE_INIT: &str = "init";

/// Runs this process as part of a lab, if it was started as one. Call it first in `main` of every executable
/// that creates labs of simulated nodes.
///
/// If the environment gives the process a role in a lab, this runs that role and never returns. Otherwise it
/// returns immediately.
///
/// ```
/// // First in main:
/// kwdb_scale_sim::process::hook();
/// // The program itself.
/// ```
pub fn hook() {
    let Ok(role) = env::var(ROLE) else { return };
    let dir = env::var_os(LAB).map(PathBuf::from).unwrap_or_default();
    let args: Vec<OsString> = env::args_os().skip(1).collect();

    exit(match role.as_str() {
        ROLE_LAB => lab::main(&dir),
        ROLE_DETACH => detach(args),
        ROLE_INIT => reap_orphans(),
        ROLE_KWBASE => {
            let args: Vec<String> = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
            run_kwbase(&dir, &args)
        }
        _ => {
            eprintln!("{ROLE} is not a part of the simulator: {role}");
            2
        }
    })
}

/// Executes the given program in a new session, so that no terminal's signals reach it. Returns only if that
/// fails, with a shell's exit code: 2 without a program, and 127 if it cannot start.
fn detach(args: Vec<OsString>) -> i32 {
    let mut args = args.into_iter();
    let Some(program) = args.next() else { return 2 };
    // This fails only for a process group leader, which in practice already has its own session.
    let _ = rustix::process::setsid();
    let error = Command::new(&program).args(args).env_remove(ROLE).env_remove(LAB).exec();
    eprintln!("cannot start {}: {error}", program.display());
    127
}

/// Runs as the init process of a host's process namespace, and reaps orphans until the namespace is removed.
fn reap_orphans() -> i32 {
    loop {
        if rustix::process::wait(rustix::process::WaitOptions::empty()).is_err() {
            // There are no children at the moment.
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
}

fn run_kwbase(dir: &std::path::Path, args: &[String]) -> i32 {
    match args.first().map(String::as_str) {
        Some("cert") => cert::main(args),
        Some(command) if command.starts_with("start") => node::main(dir, args),
        _ => client::main(args),
    }
}

/// Prints to standard output and standard error. Ignores errors, since a node must survive a closed pipe.
fn print(out: &str, err: &str) {
    let _ = io::stdout().write_all(out.as_bytes()).and_then(|()| io::stdout().flush());
    let _ = io::stderr().write_all(err.as_bytes());
}

/// Resolves `host:port`, preferring IPv4 like the real kwbase.
fn socket_address(address: &str) -> Option<std::net::SocketAddr> {
    let found: Vec<std::net::SocketAddr> = address.to_socket_addrs().ok()?.collect();
    found.iter().find(|candidate| candidate.is_ipv4()).or_else(|| found.first()).copied()
}
