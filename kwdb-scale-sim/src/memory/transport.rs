//! Runs `kwbase …` command lines on simulated hosts, without starting a process.

use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kwdb_scale_core::ports::{
    Command, CommandEnd, CommandOutput, Detached, HostTransport, PortError, PortErrorKind, PortState, Spawned,
};
use kwdb_scale_core::topology::{Address, HostName};

use super::{SimHost, World};
use crate::cli::{Next, Session};
use crate::model::Security;

/// A `HostTransport` that simulates `kwbase` commands and two of core's shell scripts: the host inspection,
/// and the quit that first checks with a remaining node. Any prefix before the program, such as `docker
/// exec`, is ignored.
#[derive(Clone, Debug)]
pub struct SimTransport(World);

impl SimTransport {
    pub(crate) fn new(world: &World) -> Self {
        Self(world.clone())
    }

    /// Runs a command until it exits or until `until`. Returns stdout, stderr and the exit code, if any.
    fn session(&self, host: &SimHost, argv: &[String], until: Timestamp) -> (String, String, Option<i32>) {
        let env = host.client_env();
        let mut session = Session::new(&mut self.0.cluster(), argv, &env);
        let (mut stdout, mut stderr) = (String::new(), String::new());
        loop {
            let poll = session.poll(&mut self.0.cluster());
            stdout += &poll.stdout;
            stderr += &poll.stderr;
            let at = match poll.next {
                Next::Done(code) => return (stdout, stderr, Some(code)),
                Next::At(at) => at,
                Next::Hanging => self.0.now() + Duration::from_secs(1),
            };
            if self.0.now() >= until {
                return (stdout, stderr, None);
            }
            self.0.advance_to(at.min(until));
        }
    }

    /// Simulates core's quit script: the safety checks, then `kwbase quit`. `words` are its arguments,
    /// starting with the node id.
    fn quit(
        &self,
        host: &SimHost,
        words: &[String],
        until: Timestamp,
    ) -> Result<(String, String, Option<i32>), PortError> {
        let run = |at: usize| {
            // Arguments on simulated hosts never need quoting, so splitting at whitespace is enough.
            let line = words.get(at).map_or("", String::as_str);
            let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            match program(&argv)? {
                Program::Kwbase(argv) => Ok(self.session(host, argv, until)),
                _ => Err(PortError::new(PortErrorKind::Unsupported, format!("'{line}' is not kwbase's"))),
            }
        };
        let id = words.first().map_or("", String::as_str);
        let against =
            |what: String| Ok((format!("kwdb-scale {what}\nkwdb-scale end\n"), String::new(), Some(0)));
        for (at, wanted) in [(2, &[("is_decommissioning", "true")][..]), (3, &[("replicas", "0")])] {
            let (stdout, stderr, end) = run(at)?;
            match end {
                Some(0) => {}
                None => return Ok((stdout, stderr, None)),
                Some(_) => return against(format!("unasked {}", stderr.replace('\n', " "))),
            }
            // Without a command that counts replicas, this is a dry run of the script.
            if words.get(3).is_some_and(String::is_empty) {
                return Ok(("kwdb-scale end\n".to_owned(), String::new(), Some(0)));
            }
            for (name, value) in wanted {
                let found = field(&stdout, id, name);
                if found != Some(value) {
                    return against(format!("refused {name} of node {id} is {found:?}"));
                }
            }
        }
        run(4)
    }

    /// Returns the output of core's inspection script, limited to the facts that a simulated host has.
    fn inspect(&self, host: &SimHost, words: &[String]) -> String {
        let time = self.0.now();
        let cluster = self.0.cluster();
        // The outer script is given the command line of the inner one: `… sh -c SCRIPT sh PROGRAM CERTS CA_KEY NAME N DIR…`.
        let inner =
            words.iter().position(|w| w == "-c").and_then(|at| words.get(at + 3..)).unwrap_or_default();
        let word = |at: usize| inner.get(at).map_or("", String::as_str);
        let (certs, count) = (word(1), word(4).parse().unwrap_or(0));
        let clock = format!("Kclock {}.{:09}", time.as_second(), time.subsec_nanosecond());
        let mut items = vec![clock.clone()];
        items.extend(
            ["Kuser sim", "Ksudo no", "Kmode-state absent", "Knode-state absent", "Kunit-state absent"]
                .map(str::to_owned),
        );
        for dir in inner.iter().skip(5).take(count) {
            let files = cluster.store_files(&host.store_key(dir));
            items.push(if files.is_empty() { "Sabsent".to_owned() } else { "Sdir".to_owned() });
            items.extend(files.iter().map(|f| format!("N{f}")));
        }
        let build = host.build.as_ref().unwrap_or(&cluster.config().version);
        items.push("Kversion-state 0".to_owned());
        items.push(format!("Kversion KaiwuDB Version:  {build}"));
        if !certs.is_empty() {
            let there = matches!(host.security, Security::Ca(_)) && certs == host.certs_dir;
            let sign = |yes: bool| if yes { '+' } else { '-' };
            items.push(format!("C{}ca.crt", sign(there)));
            for file in ["client.root.crt", "client.root.key"] {
                items.push(format!("C{}{file}", sign(there && host.root_certificate)));
            }
        }
        items.push("T".to_owned());
        let own = [Some(&host.address), host.sql_address.as_ref(), host.http_address.as_ref()];
        let ports = own.into_iter().flatten().filter(|a| cluster.listening(a)).filter_map(Address::port);
        items.extend(ports.map(|p| format!("L00000000:{p:04X}")));
        items.extend(["E".to_owned(), clock, "Z0".to_owned()]);
        items.iter().map(|i| format!("{i}\0")).collect()
    }
}

fn cap(text: String, limit: usize, truncated: &mut bool) -> String {
    if text.len() <= limit {
        return text;
    }
    *truncated = true;
    let end = (0..=limit).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0);
    text.get(..end).unwrap_or_default().to_owned()
}

/// Returns a field of a node's row in `--format=csv` output. Columns are counted from the right, since a
/// locality may contain commas.
fn field<'a>(table: &'a str, id: &str, name: &str) -> Option<&'a str> {
    let mut lines = table.lines();
    let at = lines.next()?.rsplit(',').position(|column| column == name)?;
    lines.find(|line| line.split(',').next() == Some(id))?.rsplit(',').nth(at)
}

/// A supported program with its arguments.
enum Program<'a> {
    Kwbase(&'a [String]),
    Look(&'a [String]),
    Quit(&'a [String]),
}

fn program(argv: &[String]) -> Result<Program<'_>, PortError> {
    let name = |w: &String| w.rsplit('/').next().unwrap_or_default().to_owned();
    let at = argv.iter().position(|w| matches!(name(w).as_str(), "kwbase" | "sh"));
    let tail = at.and_then(|at| argv.get(at..)).unwrap_or_default();
    match tail {
        [first, ..] if name(first) == "kwbase" => Ok(Program::Kwbase(tail)),
        [_, dash_c, _, zeroth, rest @ ..] if dash_c == "-c" && zeroth == "sh" => Ok(Program::Look(rest)),
        [_, _, _, zeroth, quit, _, _, rest @ ..] if zeroth == "kwdb-scale" && quit == "quit" => {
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
        let host = self.0.connect_to_host(host).await?;
        let until = self.0.now() + command.deadline;
        let (stdout, stderr, end) = match program(&command.argv)? {
            Program::Look(words) => {
                self.0.advance(Duration::from_millis(10));
                (self.inspect(&host, words), String::new(), Some(0))
            }
            Program::Quit(words) => self.quit(&host, words, until)?,
            Program::Kwbase(argv) => self.session(&host, argv, until),
        };
        let Some(code) = end else {
            let text = format!("{} did not end in {:?}", command.argv.join(" "), command.deadline);
            return Err(PortError::new(PortErrorKind::Deadline, text));
        };
        let mut truncated = false;
        let stdout = cap(stdout, command.output_cap, &mut truncated);
        let stderr = cap(stderr, command.output_cap, &mut truncated);
        Ok(CommandOutput { end: CommandEnd::Exit(code), stdout, stderr, truncated })
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        let known = self.0.connect_to_host(host).await?;
        let Program::Kwbase(argv) = program(&detached.command.argv)? else {
            return Err(PortError::new(PortErrorKind::Unsupported, "only kwbase can be spawned here"));
        };
        if !detached.output_file.starts_with('/') {
            let text = format!("the output file '{}' is not an absolute path", detached.output_file);
            return Err(PortError::new(PortErrorKind::Config, text));
        }
        let until = self.0.now() + detached.wait;
        let (stdout, stderr, end) = self.session(&known, argv, until);
        let key = (host.clone(), detached.output_file.clone());
        self.0.files().entry(key).or_default().extend((stderr + &stdout).into_bytes());
        match end {
            Some(code) => Ok(Spawned::Ended(CommandEnd::Exit(code))),
            None => {
                let number = self.0.cluster().process(&known.address).map_or(0, |p| p.process);
                Ok(Spawned::Running(1000 + number as u32))
            }
        }
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], _mode: u32) -> Result<(), PortError> {
        self.0.connect_to_host(host).await?;
        self.0.files().insert((host.clone(), path.to_owned()), content.to_vec());
        Ok(())
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        self.0.connect_to_host(host).await?;
        let files = self.0.files();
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
        let host = self.0.connect_to_host(host).await?;
        self.0.advance(Duration::from_millis(1));
        Ok(self.0.cluster().port_state(&host.address, address))
    }
}
