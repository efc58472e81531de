//! Creates and starts a lab.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kwdb_scale_core::policy::MIN_MEMBERS;
use kwdb_scale_core::topology::StartMode;
use kwdb_scale_core::topology::release::{Capabilities, Feature};
use kwdb_scale_core::topology::version::Version;

use super::hosts::{START_TIMEOUT, check_requirements};
use super::proc::{self, Output};
use super::{
    Hosts, Lab, LabError, LabHost, LabInfo, LabOptions, host_flag, io_error, kwbase_error, lab_marker,
    listen_flag, open_for_append, ports, security_flags,
};
use crate::certs;
use crate::model::uuid;
use crate::process::lab::{CONFIG, LabAddress, LabConfig};
use crate::process::wire::{Control, ControlReply};
use crate::process::{LAB, PROGRAM, ROLE, ROLE_DETACH, ROLE_KWBASE, ROLE_LAB, random, write_private};
use crate::programs::{copy_program, write_program};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the release of a kwbase, if its build tag names one.
///
/// Fails if the program is not a kwbase. Otherwise the lab could wait until its deadline for nodes that
/// never start.
fn read_release(program: &Path) -> Result<Option<Version>, LabError> {
    let output = proc::run(Command::new(program).arg("version"), START_TIMEOUT);
    let output = output.map_err(io_error(format!("{} version", program.display())))?;
    match kwdb_scale_core::kwbase::output::version(&output.stdout) {
        Ok(version) => Ok(Version::parse(&version.build).ok()),
        Err(_) => Err(LabError::Unfit {
            what: format!("{} is no kwbase: it does not tell its version", program.display()),
            cure: "name the kwbase program of an installation or a build",
        }),
    }
}

/// Creates the lab's directory and returns its absolute path. Fails if it is not empty, or if this machine
/// cannot run the lab in it.
fn create_directory(options: &LabOptions) -> Result<PathBuf, LabError> {
    let dir = &options.dir;
    let existed = dir.exists();
    fs::create_dir_all(dir)
        .and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o700)))
        .map_err(io_error(format!("cannot make {}", dir.display())))?;

    let dir = dir.canonicalize().map_err(io_error(dir.display().to_string()))?;
    if fs::read_dir(&dir).map_err(io_error(dir.display().to_string()))?.next().is_some() {
        return Err(LabError::NotEmpty(dir));
    }

    if let Err(error) = check_requirements(options, &dir) {
        if !existed {
            let _ = fs::remove_dir(&dir);
        }
        return Err(error);
    }
    Ok(dir)
}

impl Lab {
    /// Creates the lab's files and hosts. The caller must hold the returned block of ports until the lab
    /// listens on them.
    pub(super) fn prepare(
        options: &LabOptions,
        flags: Vec<String>,
    ) -> Result<(Self, ports::Block), LabError> {
        let least = if options.single_replica { 1 } else { MIN_MEMBERS };
        if options.nodes < least {
            return Err(LabError::TooFewNodes(options.nodes));
        }
        // `options.kwbase` names a real kwbase. Without one, the nodes are simulated.
        let release = match &options.kwbase {
            Some(program) => read_release(program)?,
            None => None,
        };

        let dir = create_directory(options)?;
        let executable = copy_executable(&dir, options.executable.as_deref());
        let executable = executable.map_err(io_error("the executable of the simulator"))?;
        let kwbase = match &options.kwbase {
            Some(path) => path.canonicalize().map_err(io_error(path.display().to_string()))?,
            None => write_wrapper(&dir, &executable).map_err(io_error("bin/kwbase"))?,
        };

        let certs_dir = options.secure.then(|| dir.join("certs"));
        if let (Some(certs_dir), Hosts::Processes) = (&certs_dir, &options.hosts) {
            certs::create(certs_dir, &["127.0.0.1", "localhost"], &["root"])
                .map_err(io_error("certificates"))?;
        }

        // Hosts with their own namespaces need no ports of this machine.
        let loopback_nodes = if matches!(options.hosts, Hosts::Processes) { options.nodes } else { 0 };
        let block = ports::find_block(loopback_nodes).map_err(io_error("ports"))?;
        let mut lab = Self {
            cancel: Arc::clone(&options.cancel),
            info: LabInfo {
                kwbase,
                real: options.kwbase.is_some(),
                certs_dir,
                start_mode: if options.single_replica {
                    StartMode::SingleReplica
                } else {
                    StartMode::MultiReplica
                },
                speed: if options.kwbase.is_some() { 1.0 } else { options.speed },
                hosts: Vec::new(),
                net: None,
                executable,
                block: block.first,
                stores_per_node: options.stores_per_node,
                flags,
                release,
                dir,
            },
        };

        if let Err(error) = lab.add_first_hosts(options) {
            lab.abort_start();
            return Err(error);
        }
        Ok((lab, block))
    }

    fn add_first_hosts(&mut self, options: &LabOptions) -> Result<(), LabError> {
        if let Hosts::Netns(netns) = &options.hosts {
            return self.prepare_machines(netns, options.nodes);
        }
        for _ in 0..options.nodes {
            self.add()?;
        }
        Ok(())
    }

    /// Starts and initializes the cluster, and waits until every range is fully replicated.
    pub(super) fn start_all(&mut self, options: &LabOptions, deadline: Instant) -> Result<(), LabError> {
        if !self.info.real {
            self.start_simulator(options)?;
        }

        // Start the nodes one at a time, so that each node id matches the number in its host's name.
        for (index, host) in self.info.hosts.iter().enumerate() {
            self.check_cancelled()?;
            self.start(host)?;
            if index == 0 {
                self.init_cluster(host, deadline)?;
            }
            self.wait_until(deadline, &format!("{} did not join", host.name), || {
                let started_nodes = index + 1;
                Ok(self.count_live_nodes()? >= started_nodes)
            })?;
        }

        if options.ranges > 0 {
            self.create_table(options.ranges, deadline)?;
        }
        if !options.single_replica {
            let joined = Instant::now();
            self.wait_until(deadline, "not every range had its replicas", || self.is_replicated(joined))?;
        }
        Ok(())
    }

    fn init_cluster(&self, host: &LabHost, deadline: Instant) -> Result<(), LabError> {
        let rpc_flag = format!("--host={}", host.address);
        let name_flags = host.extra_flags.iter().filter(|flag| flag.starts_with("--cluster-name="));

        let mut args = vec!["init", rpc_flag.as_str()];
        args.extend(name_flags.map(String::as_str));
        self.kwbase(&args, time_left(deadline)).map(drop)
    }

    /// Starts the process that holds the model for all simulated nodes, and waits until it answers.
    fn start_simulator(&mut self, options: &LabOptions) -> Result<(), LabError> {
        self.write_simulator_config(options)?;

        let dir = &self.info.dir;
        let log = open_for_append(&dir.join("twin.log")).map_err(io_error("lab"))?;
        // The marker in its command line identifies the process when the lab is stopped.
        let mut child = Command::new(&self.info.executable)
            .arg(lab_marker(dir))
            .env(ROLE, ROLE_LAB)
            .env(LAB, dir)
            .stdin(if options.ends_with_caller { Stdio::piped() } else { Stdio::null() })
            .stdout(log.try_clone().map_err(io_error("lab"))?)
            .stderr(log)
            .spawn()
            .map_err(io_error(format!("cannot start {}", self.info.executable.display())))?;
        self.wait_until_simulator_answers(&mut child)?;

        // Reap the child in a thread. Otherwise it would remain a zombie until this process exits.
        let owner_pipe = child.stdin.take();
        thread::spawn(move || {
            let ended = child.wait();
            // Keep the pipe open until now: the lab's process takes its closing to mean that its owner has
            // exited.
            drop(owner_pipe);
            ended
        });
        Ok(())
    }

    fn write_simulator_config(&self, options: &LabOptions) -> Result<(), LabError> {
        let ca_file = self.info.certs_dir.as_ref().map(|certs| certs.join("ca.crt"));
        let ca = ca_file.map(fs::read_to_string).transpose();
        let config = LabConfig {
            // `block` is the first of the lab's ports, which is reserved for the simulator.
            port: self.info.block,
            token: format!("{:016x}{:016x}", random(), random()),
            speed: options.speed,
            seed: options.seed,
            cluster_id: uuid(random()),
            ends_with_owner: options.ends_with_caller,
            ca: ca.map_err(io_error("certificates"))?,
            hub: self.hub(),
        };

        let text = serde_json::to_vec(&config).map_err(|error| io_error("lab")(error.into()))?;
        write_private(&self.info.dir.join(CONFIG), &text).map_err(io_error("lab"))
    }

    fn wait_until_simulator_answers(&self, child: &mut Child) -> Result<(), LabError> {
        let dir = &self.info.dir;
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            if LabAddress::read(dir).is_ok_and(|address| address.control(&Control::Ping).is_ok()) {
                return Ok(());
            }

            let ended = child.try_wait().map_err(io_error("lab"))?;
            if ended.is_some() || Instant::now() > deadline {
                // `twin.log` has the output of the simulator's process.
                let words = fs::read_to_string(dir.join("twin.log")).unwrap_or_default();
                return Err(LabError::Command {
                    command: format!("{} {}", self.info.executable.display(), lab_marker(dir)),
                    end: ended.map_or("did not answer".to_owned(), |status| format!("ended with {status}")),
                    words: format!("{words} (does its main call kwdb_scale_sim::process::hook() first?)"),
                });
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts a host's node, from its unit if it has one.
    pub(super) fn start(&self, host: &LabHost) -> Result<(), LabError> {
        if self.info.net.as_ref().is_some_and(|net| net.deploy) {
            return self.start_unit(host);
        }

        let args = self.start_args(host);
        let status = self.run_start_command(host, &args)?;
        if status.success() {
            return Ok(());
        }

        let output = fs::read_to_string(&host.output_file).unwrap_or_default();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        Err(kwbase_error(&args, &Output { code: status.code(), stdout: String::new(), stderr: output }))
    }

    /// Runs `kwbase start --background` with its output in the host's file, and waits until it returns.
    fn run_start_command(&self, host: &LabHost, args: &[String]) -> Result<ExitStatus, LabError> {
        let what = format!("start of {}", host.name);
        let output = open_for_append(&host.output_file).map_err(io_error(&what))?;
        let mut command = self.detached_kwbase(host)?;
        command
            .args(args)
            .stdin(Stdio::null())
            .stdout(output.try_clone().map_err(io_error(&what))?)
            .stderr(output);
        set_node_environment(&mut command);
        let mut child = command.spawn().map_err(io_error(&what))?;

        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = child.try_wait().map_err(io_error(&what))? {
                return Ok(status);
            }
            if Instant::now() > deadline {
                // Do not kill it. It may still start, and `down` finds it by its pid file.
                return Err(LabError::Deadline(format!("{what} did not come back")));
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns a command that runs a host's kwbase in a new session. The caller appends the arguments.
    fn detached_kwbase(&self, host: &LabHost) -> Result<Command, LabError> {
        if self.info.net.is_some() {
            let mut command = self.enter(host)?;
            command.args(["setsid", "--wait"]).arg(self.info.host_program());
            return Ok(command);
        }
        // In this role, the simulator's executable does the work of `setsid`.
        let mut command = Command::new(&self.info.executable);
        command.arg(&self.info.kwbase).env(ROLE, ROLE_DETACH);
        Ok(command)
    }

    fn start_args(&self, host: &LabHost) -> Vec<String> {
        let join: Vec<String> = self.info.join().iter().map(ToString::to_string).collect();
        let mut args = vec![self.info.start_mode.as_str().to_owned()];
        args.extend(security_flags(self.info.host_certs_dir().as_deref()));
        if !host.extra_flags.iter().any(|flag| flag.starts_with("--store=")) {
            args.extend(host.stores.iter().map(|store| format!("--store={}", store.display())));
        }

        args.extend([
            listen_flag(host),
            format!("--http-addr={}", host.http_address),
            format!("--join={}", join.join(",")),
            "--background".to_owned(),
        ]);
        if Capabilities::of(self.info.release).has(Feature::BrpcAddr) {
            args.push(format!("--brpc-addr={}", host.brpc_address));
        }
        args.extend(host.extra_flags.clone());
        args
    }

    /// Returns the number of live nodes according to the first node.
    fn count_live_nodes(&self) -> Result<usize, LabError> {
        let Some(first) = self.info.hosts.first() else { return Ok(0) };
        let args = ["node", "status", "--format=csv", &host_flag(first)];
        let text = match self.kwbase(&args, Duration::from_secs(20)) {
            Ok(text) => text,
            // A node that has just been started may not answer yet.
            Err(LabError::Command { .. }) => return Ok(0),
            Err(error) => return Err(error),
        };

        // The last two columns are `is_available` and `is_live`.
        Ok(text.lines().filter(|line| line.ends_with(",true,true")).count())
    }

    fn create_table(&self, ranges: u32, deadline: Instant) -> Result<(), LabError> {
        if !self.info.real {
            let address = LabAddress::read(&self.info.dir).map_err(io_error("lab"))?;
            return match address.control(&Control::Ranges(ranges)).map_err(io_error("lab"))? {
                ControlReply::Failed(words) => Err(LabError::Command {
                    command: "CREATE TABLE app.kv".to_owned(),
                    end: "failed".to_owned(),
                    words,
                }),
                _ => Ok(()),
            };
        }

        self.run_sql("CREATE DATABASE app", deadline)?;
        self.run_sql("CREATE TABLE app.kv (k INT PRIMARY KEY, v STRING)", deadline)?;
        if ranges > 1 {
            // Split at every thousandth key.
            let last = u64::from(ranges - 1) * 1000;
            self.run_sql(
                &format!("ALTER TABLE app.kv SPLIT AT SELECT generate_series(1000, {last}, 1000)"),
                deadline,
            )?;
        }
        Ok(())
    }

    /// Returns `true` if every range is fully replicated. `joined` is when the last node was seen live.
    fn is_replicated(&self, joined: Instant) -> Result<bool, LabError> {
        if !self.info.real {
            let address = LabAddress::read(&self.info.dir).map_err(io_error("lab"))?;
            let reply = address.control(&Control::Replicated).map_err(io_error("lab"))?;
            return Ok(matches!(reply, ControlReply::Replicated(true)));
        }

        let deadline = Instant::now() + Duration::from_secs(30);
        // Check the range descriptors first, since they are always current.
        Ok(self.descriptors_show_all_replicas(deadline)?
            && self.gauges_show_all_replicas(joined, deadline)?)
    }

    /// Returns `true` if no range of a real cluster has too few replicas, or a learner.
    fn descriptors_show_all_replicas(&self, deadline: Instant) -> Result<bool, LabError> {
        const DEFAULT_REPLICATION_FACTOR: usize = 3;
        let least = self.info.hosts.len().min(DEFAULT_REPLICATION_FACTOR);
        let incomplete_ranges = self.run_sql(
            &format!(
                "SELECT count(*) FROM kwdb_internal.ranges_no_leases WHERE array_length(replicas, 1) < {least} OR \
                 array_length(learner_replicas, 1) > 0"
            ),
            deadline,
        )?;
        Ok(incomplete_ranges.lines().last() == Some("0"))
    }

    /// Returns `true` if every store of a real cluster reports no under-replicated or unavailable range.
    fn gauges_show_all_replicas(&self, joined: Instant, deadline: Instant) -> Result<bool, LabError> {
        // Only the gauges account for each zone's replication factor. They are written every ten seconds, so
        // use only those written at least ten seconds after the last node joined.
        let Some(max_age) = joined.elapsed().as_secs().checked_sub(10) else { return Ok(false) };
        let gauges = self.run_sql(
            &format!(
                "SELECT count(*), sum((s.metrics->>'ranges.underreplicated')::DECIMAL)::INT, \
                 sum((s.metrics->>'ranges.unavailable')::DECIMAL)::INT FROM kwdb_internal.kv_store_status s, \
                 kwdb_internal.kv_node_status n WHERE s.node_id = n.node_id AND \
                 n.updated_at > now()::TIMESTAMP - INTERVAL '{max_age}s'"
            ),
            deadline,
        )?;

        // The last line is the CSV row: stores with fresh gauges, under-replicated ranges, unavailable
        // ranges.
        let stores: usize = self.info.hosts.iter().map(|host| host.stores.len()).sum();
        Ok(gauges.lines().last() == Some(format!("{stores},0,0").as_str()))
    }

    /// Runs a statement through the first node, and returns the result as CSV.
    fn run_sql(&self, statement: &str, deadline: Instant) -> Result<String, LabError> {
        let Some(first) = self.info.hosts.first() else { return Ok(String::new()) };
        self.kwbase(&["sql", "--format=csv", &host_flag(first), "-e", statement], time_left(deadline))
    }

    fn wait_until(
        &self,
        deadline: Instant,
        timeout_message: &str,
        mut is_done: impl FnMut() -> Result<bool, LabError>,
    ) -> Result<(), LabError> {
        while !is_done()? {
            self.check_cancelled()?;
            if Instant::now() > deadline {
                return Err(LabError::Deadline(timeout_message.to_owned()));
            }
            thread::sleep(if self.info.real { 10 * POLL_INTERVAL } else { POLL_INTERVAL });
        }
        Ok(())
    }
}

/// Hides the caller's `KWBASE_*` variables from a node, and turns off its diagnostic reports.
fn set_node_environment(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"KWBASE_") {
            command.env_remove(name);
        }
    }

    let (name, value) = super::NO_REPORTS;
    command.env(name, value);
}

/// Copies the executable into the lab, so that the lab keeps working if the original is rebuilt or replaced.
/// A link would not do, because changes to the original would show in the lab's hosts.
fn copy_executable(dir: &Path, given: Option<&Path>) -> io::Result<PathBuf> {
    // This path works even if the running executable's file has been deleted.
    let running = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
    let bin = dir.join("bin");
    fs::create_dir_all(&bin)?;
    let copy = bin.join("twin");
    copy_program(given.unwrap_or(&running), &copy)?;
    Ok(copy)
}

/// Writes the simulator's `kwbase`. It is a script because the executable takes its role from environment
/// variables.
fn write_wrapper(dir: &Path, executable: &Path) -> io::Result<PathBuf> {
    let text = format!(
        "#!/bin/sh\n# The kwbase of the simulated cluster in this directory.\n{PROGRAM}=\"$0\" {ROLE}={ROLE_KWBASE} {LAB}={} exec {} \"$@\"\n",
        shell_quote(dir),
        shell_quote(executable)
    );

    let bin = dir.join("bin");
    fs::create_dir_all(&bin)?;
    let path = bin.join("kwbase");
    write_program(&path, &text, 0o755)?;
    Ok(path)
}

fn shell_quote(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).max(Duration::from_secs(1))
}
