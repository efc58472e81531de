//! Runs `kwbase …` command lines on simulated hosts, without starting a process.

use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::ports::{
    Command, CommandEnd, CommandOutput, Detached, HostTransport, PortError, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::topology::{Address, HostName};

use super::ports::pid;
use super::{SimHost, World};
use crate::cli::{Next, Session};
use crate::model::Security;

/// A `HostTransport` that simulates `kwbase` commands and two of core's shell scripts: the host inspection,
/// and the quit that first checks with a remaining node. Any prefix before the program, such as `docker
/// exec`, is ignored.
#[derive(Clone, Debug)]
pub struct SimTransport(World);

/// What a simulated command has printed, and how it has ended.
#[derive(Default)]
struct Output {
    stdout: String,
    stderr: String,
    /// `None` if the command still runs.
    exit_code: Option<i32>,
}

impl Output {
    fn success(stdout: String) -> Self {
        Self { stdout, stderr: String::new(), exit_code: Some(0) }
    }

    fn declined_quit(reason: &str) -> Self {
        Self::success(format!("kwdb-scale {reason}\nkwdb-scale end\n"))
    }
}

impl SimTransport {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    fn world(&self) -> &World {
        &self.0
    }

    /// Runs `kwbase` until it exits or until `until`.
    fn run_kwbase(&self, host: &SimHost, argv: &[String], until: Timestamp) -> Output {
        let env = host.client_env();
        let mut session = Session::new(&mut self.world().cluster(), argv, &env);

        let mut output = Output::default();
        loop {
            let poll = session.poll(&mut self.world().cluster());
            output.stdout += &poll.stdout;
            output.stderr += &poll.stderr;

            let next_poll = match poll.next {
                Next::Done(code) => return Output { exit_code: Some(code), ..output },
                Next::At(at) => at,
                Next::Hanging => self.world().now() + Duration::from_secs(1),
            };
            if self.world().now() >= until {
                return output;
            }
            self.world().advance_to(next_poll.min(until));
        }
    }

    fn run_kwbase_line(&self, host: &SimHost, line: &str, until: Timestamp) -> Result<Output, PortError> {
        // Arguments on simulated hosts never need quoting, so splitting at whitespace is enough.
        let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        match recognise_program(&argv)? {
            Program::Kwbase(argv) => Ok(self.run_kwbase(host, argv, until)),
            _ => Err(PortError::new(PortErrorKind::Unsupported, format!("'{line}' is not kwbase's"))),
        }
    }

    /// Simulates core's `quit.sh`, which asks a remaining member about a node and then runs `kwbase quit`.
    fn quit(&self, host: &SimHost, words: &[String], until: Timestamp) -> Result<Output, PortError> {
        const COUNT_COMMAND_AT: usize = 3;
        // The arguments are `ID ADDRESS STATUS_COMMAND COUNT_COMMAND QUIT_COMMAND`. Only the real script
        // checks the address.
        let node = word_at(words, 0);
        let status_command = word_at(words, 2);
        let count_command = word_at(words, COUNT_COMMAND_AT);
        let quit_command = word_at(words, 4);
        // Without a command that counts replicas, this is a dry run of the script.
        let is_dry_run = words.get(COUNT_COMMAND_AT).is_some_and(String::is_empty);

        // The node may quit only if it is marked and has no replicas.
        let checks = [(status_command, "is_decommissioning", "true"), (count_command, "replicas", "0")];
        for (command, column, expected) in checks {
            let output = self.run_kwbase_line(host, command, until)?;
            // Without an exit code, the command has run out of time.
            let Some(exit_code) = output.exit_code else { return Ok(output) };
            if exit_code != 0 {
                // The keyword `unasked` tells core that the remaining member could not be asked.
                return Ok(Output::declined_quit(&format!("unasked {}", output.stderr.replace('\n', " "))));
            }
            if is_dry_run {
                // This line closes the script's reply. On its own, it means that nothing was wrong.
                return Ok(Output::success("kwdb-scale end\n".to_owned()));
            }

            let found = field(&output.stdout, node, column);
            if found != Some(expected) {
                return Ok(Output::declined_quit(&format!("refused {column} of node {node} is {found:?}")));
            }
        }

        self.run_kwbase_line(host, quit_command, until)
    }

    /// Returns the output of core's inspection script, limited to the facts that a simulated host has.
    ///
    /// The first letter of an item gives its kind: `K` a key with its value, `S` a store, `N` a name in that
    /// store, `C` a certificate file, and `L` a listening port. `T` opens the ports; `E` and `Z` mark the
    /// end.
    fn inspect(&self, host: &SimHost, words: &[String]) -> String {
        let time = self.world().now();
        let cluster = self.world().cluster();

        // `words` hold the command line of the script that inspects the stores: `… sh -c SCRIPT sh PROGRAM
        // CERTS CA_KEY NAME N DIR…`. Its arguments begin at `PROGRAM`.
        let program_at = words.iter().position(|word| word == "-c").map(|dash_c_at| dash_c_at + 3);
        let arguments = program_at.and_then(|at| words.get(at..)).unwrap_or_default();
        let certs_dir = word_at(arguments, 1);
        let store_count = word_at(arguments, 4).parse().unwrap_or(0);
        let store_dirs = arguments.iter().skip(5).take(store_count);

        let clock = format!("Kclock {}.{:09}", time.as_second(), time.subsec_nanosecond());
        let mut items = vec![clock.clone()];
        // The host has none of the installer's files: MODE, NODE and the systemd unit.
        items.extend(
            ["Kuser sim", "Ksudo no", "Kmode-state absent", "Knode-state absent", "Kunit-state absent"]
                .map(str::to_owned),
        );

        for dir in store_dirs {
            let files = cluster.store_files(&host.store_key(dir));
            items.push(if files.is_empty() { "Sabsent".to_owned() } else { "Sdir".to_owned() });
            items.extend(files.iter().map(|file| format!("N{file}")));
        }

        let build = host.build.as_ref().unwrap_or(&cluster.config().version);
        // These are the exit code and the output of `kwbase version`.
        items.push("Kversion-state 0".to_owned());
        items.push(format!("Kversion KaiwuDB Version:  {build}"));
        if !certs_dir.is_empty() {
            items.extend(certificate_items(host, certs_dir));
        }

        items.push("T".to_owned());
        let ports = host.addresses().filter(|address| cluster.listening(address)).filter_map(Address::port);
        // The address 0.0.0.0 and the port, in hex as in `/proc/net/tcp`.
        items.extend(ports.map(|port| format!("L00000000:{port:04X}")));

        // The script reads the clock again at its end, and `Z` carries the exit code.
        items.extend(["E".to_owned(), clock, "Z0".to_owned()]);
        items.iter().map(|item| format!("{item}\0")).collect()
    }
}

/// Returns the inspection's item for each file that a client needs: `C+` if it exists, or else `C-`.
fn certificate_items(host: &SimHost, certs_dir: &str) -> [String; 3] {
    let has_ca = matches!(host.security, Security::Ca(_)) && certs_dir == host.certs_dir;
    let has_root = has_ca && host.root_certificate;

    let files = [("ca.crt", has_ca), ("client.root.crt", has_root), ("client.root.key", has_root)];
    files.map(|(file, exists)| if exists { format!("C+{file}") } else { format!("C-{file}") })
}

/// Returns an argument of a script. As in a shell, a missing one is empty.
fn word_at(words: &[String], position: usize) -> &str {
    words.get(position).map_or("", String::as_str)
}

fn cut_to(mut text: String, limit: usize) -> String {
    while text.len() > limit {
        text.pop();
    }
    text
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Returns a field of a node's row in `--format=csv` output. Columns are counted from the right, since a
/// locality may contain commas.
fn field<'a>(table: &'a str, node: &str, name: &str) -> Option<&'a str> {
    let mut lines = table.lines();
    let from_right = lines.next()?.rsplit(',').position(|column| column == name)?;
    let row = lines.find(|line| line.split(',').next() == Some(node))?;
    row.rsplit(',').nth(from_right)
}

enum Program<'a> {
    Kwbase(&'a [String]),
    Inspect(&'a [String]),
    Quit(&'a [String]),
}

/// Recognises `kwbase …` and core's two `sh -c SCRIPT NAME …` command lines, after any prefix.
fn recognise_program(argv: &[String]) -> Result<Program<'_>, PortError> {
    let start = argv.iter().position(|word| matches!(file_name(word), "kwbase" | "sh"));
    let command = start.and_then(|start| argv.get(start..)).unwrap_or_default();

    match command {
        [first, ..] if file_name(first) == "kwbase" => Ok(Program::Kwbase(command)),
        // A world has only one cluster, so the question that precedes an action is skipped.
        [_shell, _dash_c, _script, script_name, action @ ..] if script_name == "kwdb-scale-site" => {
            recognise_program(action)
        }
        // The inspection runs under the script name `sh`.
        [_shell, dash_c, _script, script_name, rest @ ..] if dash_c == "-c" && script_name == "sh" => {
            Ok(Program::Inspect(rest))
        }
        // Scripts named `kwdb-scale` begin with three arguments about what runs the node. For the quit
        // script, these are `quit` and two empty words.
        [_shell, _dash_c, _script, script_name, quit, _owner_name, _engine, rest @ ..]
            if script_name == "kwdb-scale" && quit == "quit" =>
        {
            Ok(Program::Quit(rest))
        }
        _ => {
            let Some(program) = argv.first() else {
                return Err(PortError::new(PortErrorKind::Config, "the command line is empty"));
            };
            let text = format!("{program}: no such program on a simulated host");
            Err(PortError::new(PortErrorKind::NotFound, text))
        }
    }
}

#[async_trait]
impl HostTransport for SimTransport {
    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        let host = self.world().connect_to_host(host).await?;
        let until = self.world().now() + command.deadline;

        let Output { stdout, stderr, exit_code } = match recognise_program(&command.argv)? {
            Program::Inspect(words) => {
                self.world().advance(Duration::from_millis(10));
                Output::success(self.inspect(&host, words))
            }
            Program::Quit(words) => self.quit(&host, words, until)?,
            Program::Kwbase(argv) => self.run_kwbase(&host, argv, until),
        };
        let Some(code) = exit_code else {
            let text = format!("{} did not end in {:?}", command.argv.join(" "), command.deadline);
            return Err(PortError::new(PortErrorKind::Deadline, text));
        };

        let truncated = stdout.len().max(stderr.len()) > command.output_cap;
        let stdout = cut_to(stdout, command.output_cap);
        let stderr = cut_to(stderr, command.output_cap);
        Ok(CommandOutput { end: CommandEnd::Exit(code), stdout, stderr, truncated })
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        let machine = self.world().connect_to_host(host).await?;
        let Program::Kwbase(argv) = recognise_program(&detached.command.argv)? else {
            return Err(PortError::new(PortErrorKind::Unsupported, "only kwbase can be spawned here"));
        };
        if !detached.output_file.starts_with('/') {
            let text = format!("the output file '{}' is not an absolute path", detached.output_file);
            return Err(PortError::new(PortErrorKind::Config, text));
        }

        let until = self.world().now() + detached.wait;
        let Output { stdout, stderr, exit_code } = self.run_kwbase(&machine, argv, until);
        let output_file = (host.clone(), detached.output_file.clone());
        let printed = stderr + &stdout;
        self.world().files().entry(output_file).or_default().extend(printed.into_bytes());

        match exit_code {
            Some(code) => Ok(Spawned::Ended(CommandEnd::Exit(code))),
            // The command has outlasted the wait. Report the process of the host's node as its own.
            None => {
                let number = self.world().cluster().process(&machine.address).map_or(0, |view| view.process);
                Ok(Spawned::Running(pid(number)))
            }
        }
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], _mode: u32) -> Result<(), PortError> {
        self.world().connect_to_host(host).await?;
        self.world().files().insert((host.clone(), path.to_owned()), content.to_vec());
        Ok(())
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        self.world().connect_to_host(host).await?;
        let files = self.world().files();
        let Some(content) = files.get(&(host.clone(), path.to_owned())) else {
            return Err(PortError::new(PortErrorKind::NotFound, format!("{host}: no file {path}")));
        };
        if content.len() > max {
            let text = format!("{host}: {path} is longer than {max} bytes");
            return Err(PortError::new(PortErrorKind::Malformed, text));
        }
        Ok(content.clone())
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        _deadline: Duration,
    ) -> Result<PortState, PortError> {
        let host = self.world().connect_to_host(host).await?;
        self.world().advance(Duration::from_millis(1));
        Ok(self.world().cluster().port_state(&host.address, address))
    }
}
