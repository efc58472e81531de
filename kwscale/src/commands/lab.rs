//! `lab …`: local clusters of real processes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kwdb_scale_sim::lab::{Hosts, Lab, LabError, LabOptions, Login, NetnsOptions};

use crate::cli::{HostsArg, LabAdd, LabCommand, LabNode, LabRun, LoginArg, MethodArg, UpArgs};
use crate::failure::{Exit, Failure};
use crate::lab;
use crate::screen::lab::{print_added, print_hosts, print_started, report_done, suggest_first_commands};
use crate::signals::StopSignals;
use crate::terminal::Ui;

impl From<LabError> for Failure {
    fn from(error: LabError) -> Self {
        use std::error::Error;
        let exit = match &error {
            LabError::NoLab(_)
            | LabError::TooFewNodes(_)
            | LabError::NotEmpty(_)
            | LabError::NoHost(_)
            | LabError::NotRunning(_)
            | LabError::Running(_)
            | LabError::NoMachines
            | LabError::Unfit { .. } => Exit::Usage,
            _ => Exit::Failed,
        };

        match error.source() {
            Some(cause) => Self::new(exit, format!("{error}: {cause}")),
            None => Self::new(exit, error.to_string()),
        }
    }
}

/// Maximum of `--speed`. The simulator cannot keep up with more.
const MAX_SPEED: f64 = 10_000.0;

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LabError> + Send + 'static,
) -> Result<T, Failure> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(Failure::from),
        Err(e) => Err(Failure::other(format!("the lab's work was cut off: {e}"))),
    }
}

pub(crate) async fn dispatch(ui: &Ui, command: &LabCommand) -> Result<Exit, Failure> {
    match command {
        LabCommand::Up(args) => up(ui, args).await,
        LabCommand::Add(args) => add(ui, args).await,
        LabCommand::Status(args) => status(ui, &args.dir),
        LabCommand::Run(args) => run(args),
        LabCommand::Cut(args) => cut(ui, args).await,
        LabCommand::Heal(args) => heal(ui, args).await,
        LabCommand::StopSshd(args) => stop_sshd(ui, args).await,
        LabCommand::StartSshd(args) => start_sshd(ui, args).await,
        LabCommand::Rekey(args) => rekey(ui, args).await,
        LabCommand::Kill(args) => kill(ui, &args.dir, &args.name).await,
        LabCommand::Restart(args) => restart(ui, &args.dir, &args.name).await,
        LabCommand::Down(args) => down(ui, &args.dir).await,
    }
}

/// Runs `kwscale lab up`: starts a lab, and prints the path of its `cluster.toml`.
async fn up(ui: &Ui, args: &UpArgs) -> Result<Exit, Failure> {
    check_up_args(args)?;
    let options = lab_options(args)?;
    let mut flags = args.flags.clone();
    if let Some(zones) = args.zones {
        // The lab expands `{n%ZONES}` for each node, so that the nodes take the zones in turn.
        flags.push(format!("--locality=zone=z{{n%{zones}}}"));
    }

    ui.say(format_args!("starting {} nodes in {} …", args.nodes, args.dir.display()));
    let started = make(options, flags, &mut StopSignals::watch()?).await?;

    if let Err(failure) = lab::write_cluster_id(started.info()).await {
        blocking(move || lab::down(started)).await?;
        return Err(failure);
    }

    let info = started.info();
    let file = lab::cluster_file(info);
    // Nodes report their disk usage after a simulated minute. Wait for that only if it takes a few real
    // seconds.
    if args.speed >= 10.0 {
        let _ = tokio::time::timeout(Duration::from_secs(10), await_measured_disks(&file)).await;
    }

    print_started(ui, info, &file)?;
    suggest_first_commands(ui, args, &file, info.hosts.len());
    Ok(Exit::Done)
}

/// Waits until every store reports its disk usage, which takes a node a minute.
async fn await_measured_disks(file: &Path) -> Result<(), kwdb_scale::Error> {
    let cluster = kwdb_scale::Cluster::open(file).await?;
    loop {
        let observation = cluster.observe().await?;
        let mut stores = observation.nodes.values().flat_map(|node| node.stores.values());
        if stores.all(|store| store.status.used > Some(0) || store.status.range_count == Some(0)) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

fn check_up_args(args: &UpArgs) -> Result<(), Failure> {
    if !(args.speed > 0.0 && args.speed <= MAX_SPEED) {
        return Err(Failure::usage(format!(
            "--speed {} is out of range: expected more than 0 and at most {MAX_SPEED}",
            args.speed
        )));
    }
    if args.kwbase.is_some() && args.speed != 1.0 {
        return Err(Failure::usage(
            "--speed is only for simulated nodes: a real kwbase always runs at speed 1",
        ));
    }
    if let Some(kwbase) = &args.kwbase
        && !kwbase.is_file()
    {
        return Err(Failure::usage(format!("--kwbase {}: there is no such program", kwbase.display())));
    }

    let deploy = args.method == MethodArg::DeploySh;
    if deploy && args.stores_per_node > 1 {
        return Err(Failure::usage(
            "--method deploy.sh installs one store per node: leave --stores-per-node out",
        ));
    }
    if args.zones.is_some() && (deploy || args.flags.iter().any(|flag| flag.starts_with("--locality="))) {
        return Err(Failure::usage(
            "--zones sets --locality, so it cannot be used with --method deploy.sh or --flag=--locality",
        ));
    }
    Ok(())
}

/// Converts the arguments. Fails if one of them needs `--hosts netns`, and that is not given.
fn lab_options(args: &UpArgs) -> Result<LabOptions, Failure> {
    let login = match args.login {
        LoginArg::Root => Login::Root,
        LoginArg::Kaiwudb => Login::Ordinary,
    };
    let deploy = args.method == MethodArg::DeploySh;
    let hosts = match args.hosts {
        HostsArg::Netns => Hosts::Netns(NetnsOptions { login, deploy, ..NetnsOptions::default() }),
        HostsArg::Processes if deploy => {
            return Err(Failure::usage(
                "--method deploy.sh needs hosts with files of their own: add --hosts netns",
            ));
        }
        HostsArg::Processes if login != Login::Root => {
            return Err(Failure::usage("--login is for hosts that have an sshd: add --hosts netns"));
        }
        HostsArg::Processes => Hosts::Processes,
    };

    Ok(LabOptions {
        hosts,
        nodes: args.nodes as usize,
        secure: args.secure,
        single_replica: args.single_replica,
        ranges: args.ranges,
        stores_per_node: args.stores_per_node as usize,
        speed: args.speed,
        kwbase: args.kwbase.clone(),
        ..LabOptions::new(&args.dir)
    })
}

/// Starts a lab. On a signal, stops whatever has been started.
pub(super) async fn make(
    options: LabOptions,
    flags: Vec<String>,
    signals: &mut StopSignals,
) -> Result<Lab, Failure> {
    let dir = options.dir.clone();
    let cancel = Arc::clone(&options.cancel);
    let mut making = std::pin::pin!(blocking(move || lab::up(options, flags)));

    tokio::select! {
        made = &mut making => made,
        _ = signals.next() => {
            // Cancel and wait for the cleanup. A second signal ends the wait.
            cancel.store(true, Ordering::Relaxed);
            tokio::select! {
                _ = making => {}
                _ = signals.next() => {}
            }
            // Remove whatever that cleanup left.
            if let Ok(lab) = Lab::open(&dir) {
                blocking(move || lab::down(lab)).await?;
            }
            Err(Failure::other("interrupted: everything that was started has been stopped"))
        }
    }
}

async fn add(ui: &Ui, args: &LabAdd) -> Result<Exit, Failure> {
    let mut lab = Lab::open(&args.dir)?;
    let certs = !args.without_certs;
    let host =
        blocking(move || if certs { lab::add(&mut lab) } else { lab::add_without_certs(&mut lab) }).await?;

    print_added(ui, &host)?;
    Ok(Exit::Done)
}

async fn kill(ui: &Ui, dir: &Path, name: &str) -> Result<Exit, Failure> {
    let lab = Lab::open(dir)?;
    let target = name.to_owned();
    blocking(move || lab.kill(&target)).await?;
    report_done(ui, name, "killed")
}

async fn restart(ui: &Ui, dir: &Path, name: &str) -> Result<Exit, Failure> {
    let lab = Lab::open(dir)?;
    let target = name.to_owned();
    blocking(move || lab.restart(&target)).await?;
    report_done(ui, name, "started")
}

async fn down(ui: &Ui, dir: &Path) -> Result<Exit, Failure> {
    let lab = Lab::open(dir)?;
    blocking(move || lab::down(lab)).await?;
    report_done(ui, &dir.display().to_string(), "ended")
}

/// Lists the hosts and whether each runs a node. Uses only the lab's files and this machine's processes, and
/// contacts no node.
fn status(ui: &Ui, dir: &Path) -> Result<Exit, Failure> {
    let lab = Lab::open(dir)?;
    let info = lab.info();
    let mut hosts = Vec::new();
    for host in &info.hosts {
        hosts.push((host, lab.runs(host.name.as_str())?));
    }

    print_hosts(ui, info, &hosts)?;
    Ok(Exit::Done)
}

/// Replaces this process with a command that runs on a host of the lab.
fn run(args: &LabRun) -> Result<Exit, Failure> {
    use std::os::unix::process::CommandExt;
    let mut command = Lab::open(&args.dir)?.command_on(&args.name)?;
    if let Some(term) = std::env::var_os("TERM") {
        command.env("TERM", term);
    }

    // The command enters the host's namespaces with `nsenter`. `exec` returns only if it fails.
    let error = command.args(&args.command).exec();
    Err(Failure::other(format!("nsenter cannot be run: {error}")))
}

async fn cut(ui: &Ui, args: &LabNode) -> Result<Exit, Failure> {
    act_on_host(ui, args, "cut", Lab::cut).await
}

async fn heal(ui: &Ui, args: &LabNode) -> Result<Exit, Failure> {
    act_on_host(ui, args, "healed", Lab::heal).await
}

async fn stop_sshd(ui: &Ui, args: &LabNode) -> Result<Exit, Failure> {
    act_on_host(ui, args, "sshd_stopped", Lab::stop_sshd).await
}

async fn start_sshd(ui: &Ui, args: &LabNode) -> Result<Exit, Failure> {
    act_on_host(ui, args, "sshd_started", Lab::start_sshd).await
}

async fn rekey(ui: &Ui, args: &LabNode) -> Result<Exit, Failure> {
    act_on_host(ui, args, "rekeyed", Lab::rekey).await
}

/// Calls `what` for the host that `args` names, and reports it with the participle `how`, such as `healed`.
async fn act_on_host(
    ui: &Ui,
    args: &LabNode,
    how: &'static str,
    what: fn(&Lab, &str) -> Result<(), LabError>,
) -> Result<Exit, Failure> {
    let lab = Lab::open(&args.dir)?;
    let name = args.name.clone();
    blocking(move || what(&lab, &name)).await?;
    report_done(ui, &args.name, how)
}
