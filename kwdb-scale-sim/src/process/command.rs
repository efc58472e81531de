//! Runs a `kwbase` command on the model: in a node for a connected client, or in the client if it has no
//! connection.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kwdb_scale_core::topology::Address;

use super::hub::NodeServer;
use super::wire::{ClientEvent, ClientHello, send};
use crate::cli::{Certs, CliReply, ClientEnv, Next, Session, run};
use crate::model::{Cluster, Config, Security};
use crate::pgwire::wire::{Reply, SqlError, split_statements};
use crate::pgwire::{Handler, Stream};

/// Runs a command against an empty model, to get the output and exit code for an unreachable server. No exit
/// code means that the command would retry.
pub(super) fn run_locally(args: &[String]) -> CliReply {
    let mut cluster = Cluster::new(Config::default());
    // Stop `init` just before its retry after a second. Every other command gives up within a minute.
    let retries = args.first().is_some_and(|command| command == "init");
    let limit = Duration::from_millis(if retries { 900 } else { 60_000 });

    if args.first().is_some_and(|command| command == "sql") {
        // The model has no `sql` command. Run `node ls` instead, which fails with the same message.
        let flags = args.iter().filter(|arg| arg.starts_with("--host") || *arg == "--insecure").cloned();
        let ls: Vec<String> = ["node", "ls"].map(str::to_owned).into_iter().chain(flags).collect();
        let mut reply = run(&mut cluster, &with_program_name(&ls), &local_env(&ls), limit);
        reply.stderr = reply.stderr.replace("\"node ls\"", "\"sql\"");
        return reply;
    }
    run(&mut cluster, &with_program_name(args), &local_env(args), limit)
}

impl NodeServer {
    pub(super) async fn run_command<S: Stream>(
        &self,
        stream: &mut S,
        hello: ClientHello,
        address: &Address,
    ) -> io::Result<()> {
        send(stream, &ClientEvent::Accepted).await?;
        if hello.args.first().is_some_and(|command| command == "sql") {
            let (stdout, stderr, code) = self.run_sql_command(&hello.args).await;
            send(stream, &ClientEvent::Stdout(stdout)).await?;
            send(stream, &ClientEvent::Stderr(stderr)).await?;
            return send(stream, &ClientEvent::Exit(code)).await;
        }

        let args = complete_args(hello, address);
        let (mut session, mut poll) = {
            let mut cluster = self.hub().cluster();
            let env = authenticated_env(&args, &cluster.config().security);
            let mut session = Session::new(&mut cluster, &with_program_name(&args), &env);
            let poll = session.poll(&mut cluster);
            (session, poll)
        };

        loop {
            if !poll.stderr.is_empty() {
                send(stream, &ClientEvent::Stderr(poll.stderr)).await?;
            }
            if !poll.stdout.is_empty() {
                send(stream, &ClientEvent::Stdout(poll.stdout)).await?;
            }

            let next_poll = match poll.next {
                Next::Done(code) => return send(stream, &ClientEvent::Exit(code)).await,
                Next::At(time) => time,
                Next::Hanging => self.hub().cluster().now() + Duration::from_secs(1),
            };
            self.hub().sleep_until(next_poll).await;
            poll = session.poll(&mut self.hub().cluster());
        }
    }

    /// Runs `kwbase sql -e …` and returns its stdout, stderr and exit code.
    async fn run_sql_command(&self, args: &[String]) -> (String, String, i32) {
        let SqlArgs { scripts, separator } = SqlArgs::parse(args);

        let mut stdout = String::new();
        for sql in scripts.iter().flat_map(|text| split_statements(text)) {
            match self.query("root", sql).await {
                Ok(Reply::Empty) => {}
                Ok(Reply::Inserted(rows)) => stdout += &format!("INSERT {rows}\n"),
                Ok(Reply::Done(tag)) => stdout += &format!("{tag}\n"),
                Ok(Reply::Rows { columns, rows }) => {
                    stdout += &separated_line(columns.iter().map(String::as_str), separator);
                    for row in &rows {
                        let cells = row.iter().map(|value| value.as_deref().unwrap_or("NULL"));
                        stdout += &separated_line(cells, separator);
                    }
                }
                Err(error) => return (stdout, sql_error_text(&error), 1),
            }
        }
        (stdout, String::new(), 0)
    }
}

/// Returns the client's command line, with the flags that its terminal and its connection imply.
fn complete_args(hello: ClientHello, address: &Address) -> Vec<String> {
    let mut args = hello.args;
    let has_format = args.iter().any(|arg| arg.starts_with("--format"));
    if hello.terminal && args.first().is_some_and(|arg| arg == "node") && !has_format {
        args.push("--format=table".to_owned());
    }

    // Use this node's own address, since the client may have used another: a node at 0.0.0.0 also answers
    // at 127.0.0.1.
    args.push(format!("--host={address}"));
    args
}

struct SqlArgs<'a> {
    /// The values of `-e`. Each may hold several statements.
    scripts: Vec<&'a String>,
    separator: char,
}

impl<'a> SqlArgs<'a> {
    fn parse(args: &'a [String]) -> Self {
        let mut scripts: Vec<&String> = Vec::new();
        let mut is_csv = false;

        let mut rest = args.iter().skip(1);
        while let Some(arg) = rest.next() {
            match arg.as_str() {
                "-e" | "--execute" => scripts.extend(rest.next()),
                "--format" => is_csv = rest.next().is_some_and(|format| format == "csv"),
                "--format=csv" => is_csv = true,
                _ => {}
            }
        }
        Self { scripts, separator: if is_csv { ',' } else { '\t' } }
    }
}

/// Formats an error as `kwbase sql` does. It omits `XXUUU`, the code of errors without a category.
fn sql_error_text(error: &SqlError) -> String {
    let state = if error.code == "XXUUU" { String::new() } else { format!("SQLSTATE: {}\n", error.code) };
    format!("ERROR: {}\n{state}Failed running \"sql\"\n", error.message)
}

fn separated_line<'a>(values: impl Iterator<Item = &'a str>, separator: char) -> String {
    let quoted = values.map(|value| {
        if value.contains([separator, '"', '\n']) {
            format!("\"{}\"", value.replace('"', "\"\""))
        } else {
            value.to_owned()
        }
    });
    quoted.collect::<Vec<_>>().join(&separator.to_string()) + "\n"
}

fn with_program_name(args: &[String]) -> Vec<String> {
    [&["kwbase".to_owned()], args].concat()
}

/// Returns the client's environment, with the certificates found on its machine.
fn local_env(args: &[String]) -> ClientEnv {
    let default = env::home_dir().map(|home| home.join(".kwbase-certs"));
    let given = certs_dir(args).map(PathBuf::from);

    let mut certs = BTreeMap::new();
    for dir in given.iter().chain(&default).filter(|dir| dir.is_dir()) {
        let path = dir.display().to_string().trim_end_matches('/').to_owned();
        certs.insert(path, read_certs(dir));
    }
    ClientEnv { certs, default_certs: default.map(|dir| dir.display().to_string()), ..ClientEnv::default() }
}

fn read_certs(dir: &Path) -> Certs {
    Certs {
        ca: fs::read_to_string(dir.join("ca.crt")).ok(),
        clients: if dir.join("client.root.crt").exists() { vec!["root".to_owned()] } else { Vec::new() },
    }
}

/// Returns an environment with valid certificates, so that the model accepts a client that TLS has already
/// authenticated.
fn authenticated_env(args: &[String], security: &Security) -> ClientEnv {
    let Security::Ca(ca) = security else { return ClientEnv::default() };
    let certs = Certs { ca: Some(ca.clone()), clients: vec!["root".to_owned()] };
    let dir = certs_dir(args).unwrap_or("default").trim_end_matches('/').to_owned();
    ClientEnv {
        certs: BTreeMap::from([(dir.clone(), certs)]),
        default_certs: Some(dir),
        ..ClientEnv::default()
    }
}

fn certs_dir(args: &[String]) -> Option<&str> {
    let index = args.iter().rposition(|arg| arg == "--certs-dir" || arg.starts_with("--certs-dir="))?;
    match args.get(index)?.split_once('=') {
        Some((_, dir)) => Some(dir),
        None => args.get(index + 1).map(String::as_str),
    }
}
