//! Plans and performs an installation through a [`HostTransport`].

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::model::{self, Files, Service};
use super::recipe::{Recipe, data_directories, recipe};
use crate::host_facts::{Owner, UNIT};
use crate::hosts::command::{KwbaseHost, output};
use crate::hosts::probe::sh;
use crate::hosts::reply::Reply;
use crate::installation::{CHUNK, Chunk, InstallAction, InstallHost, Installation, NewPath, PathKind};
use crate::ports::{Command, HostTransport, PortError, PortErrorKind};
use crate::topology::{Address, HostName};

const SCRIPT: &str = include_str!("target.sh");
/// Number of chunks on their way at a time. It limits our memory.
const IN_FLIGHT: usize = 4;
/// A chunk in Base64 fits into this.
const OUTPUT_CAP: usize = 8 << 20;

/// The two hosts of an installation.
pub(crate) struct Installer<'a, H: ?Sized> {
    pub(crate) transport: &'a H,
    pub(crate) host: &'a KwbaseHost,
    pub(crate) model: &'a KwbaseHost,
    /// Time limit of each command.
    pub(crate) deadline: Duration,
}

fn unit(host: &KwbaseHost) -> &str {
    match &host.owner {
        Owner::Systemd { unit } => unit,
        _ => UNIT,
    }
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}

impl<H: HostTransport + ?Sized> Installer<'_, H> {
    /// Returns what has to be created on the host. Read-only.
    pub(crate) async fn plan(&self) -> Result<Installation, PortError> {
        // The list of members is not known yet, and changes no path.
        let Recipe { paths, service, .. } = self.recipe(&Vec::from_iter(self.model.rpc_address())).await?;
        let Service { user, group, home, .. } = service;
        let mut installation =
            Installation { model: self.model.name.clone(), user, group, home: None, paths: Vec::new() };
        let found = self.on_host(&installation, &["look"], lines(paths.keys().cloned())).await?;
        let found = Reply::read(&found);
        let (directories, name) = (BTreeSet::from_iter(found.all('D')), &self.host.name);
        let is_directory = |kind: &PathKind| matches!(kind, PathKind::Directory | PathKind::DataDirectory);
        let files = || paths.iter().filter(|(_, kind)| !is_directory(kind)).map(|(path, _)| path.as_str());
        let refuse = |text| Err(PortError::new(PortErrorKind::Config, text));
        if let Some(path) = found.one('F').or_else(|| files().find(|path| directories.contains(path))) {
            return refuse(format!("{path} exists on host {name}, and is not overwritten"));
        }
        if let Some(open) = found.all('W').find(|open| files().any(|path| Path::new(path).starts_with(open)))
        {
            return refuse(format!(
                "{open} on host {name} would hold files that root runs, but other users can write there"
            ));
        }
        let exists = |path: &str, kind: &PathKind| match kind {
            PathKind::Directory => directories.contains(path),
            _ => path == home && (found.has("U") || directories.contains(path)) && path.starts_with("/home/"),
        };
        installation.paths = paths
            .iter()
            .filter(|(path, kind)| !exists(path, kind))
            .map(|(path, kind)| NewPath { path: path.clone(), kind: kind.clone() })
            .collect();
        installation.home = (!found.has("U")).then_some(home);
        Ok(installation)
    }

    /// Performs one action, and returns a one-line summary.
    pub(crate) async fn perform(&self, job: &InstallHost) -> Result<String, PortError> {
        let installation = &job.installation;
        match job.action {
            InstallAction::Account => {
                let line = |new: &NewPath| match new.kind {
                    PathKind::Directory => format!("root {}", new.path),
                    PathKind::DataDirectory => format!("data {}", new.path),
                    _ => format!("file {}", new.path),
                };
                let home = installation.home.as_deref().unwrap_or_default();
                self.on_host(installation, &["account", home], lines(installation.paths.iter().map(line)))
                    .await?;
            }
            InstallAction::Programs { part, .. } => self.copy(installation, installation.part(part)).await?,
            InstallAction::Service => self.set_up(installation, &job.join).await?,
            InstallAction::Remove => {
                let reply = self.on_host(installation, &["remove"], String::new()).await?;
                let kept = Vec::from_iter(Reply::read(&reply).all('S')).join(", ");
                let except = if kept.is_empty() {
                    kept
                } else {
                    format!(", except for directories with other files: {kept}")
                };
                return Ok(format!("what was installed on host {} is removed{except}", job.host));
            }
        }
        Ok("done".to_owned())
    }

    async fn recipe(&self, join: &[Address]) -> Result<Recipe, PortError> {
        let refuse = |why| {
            PortError::new(PortErrorKind::Config, format!("host {} cannot be copied: {why}", self.model.name))
        };
        let service = Service::parse(&Reply::read(&self.on_model(&["service", unit(self.model)]).await?))
            .map_err(refuse)?;
        let (program, arguments) = (service.program().map_err(refuse)?, service.arguments());
        let words = Vec::from_iter(
            ["files", &program, &service.home].into_iter().chain(data_directories(&arguments)),
        );
        let files = Files::parse(&Reply::read(&self.on_model(&words).await?)).map_err(refuse)?;
        recipe(&service, &files, self.host, unit(self.host), join).map_err(refuse)
    }

    async fn copy(&self, installation: &Installation, mut chunks: Vec<Chunk<'_>>) -> Result<(), PortError> {
        let paths = BTreeSet::from_iter(chunks.iter().map(|chunk| chunk.path));
        let begun = self
            .on_host(installation, &Vec::from_iter(["begin"].into_iter().chain(paths)), String::new())
            .await?;
        chunks.retain(|chunk| !Reply::read(&begun).all('C').any(|copied| copied == chunk.path));
        // Collected first, because a stream of the iterator could not be sent to another thread.
        let copies = Vec::from_iter(chunks.iter().map(|chunk| self.copy_chunk(installation, *chunk)));
        stream::iter(copies).buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
        chunks.retain(Chunk::is_last);
        if chunks.is_empty() {
            return Ok(());
        }
        let sums = self
            .on_model(&Vec::from_iter(["sum"].into_iter().chain(chunks.iter().map(|chunk| chunk.path))))
            .await?;
        let sums = Reply::read(&sums);
        let files = chunks
            .iter()
            .zip(sums.all('H'))
            .map(|(file, sum)| format!("{:o} {} {sum} {}", file.mode & 0o755, file.bytes, file.path));
        self.on_host(installation, &["finish"], lines(files)).await.map(drop)
    }

    /// A transport returns output as text, so a chunk travels in Base64.
    async fn copy_chunk(&self, installation: &Installation, chunk: Chunk<'_>) -> Result<(), PortError> {
        let (size, index) = (CHUNK.to_string(), chunk.index.to_string());
        let words = ["chunk", chunk.path, &size, &index];
        let text = self
            .run(
                &self.model.name,
                Command::new(sh(&[model::SCRIPT]).into_iter().chain(words.map(str::to_owned))),
            )
            .await?;
        let expected = chunk.bytes.saturating_sub(chunk.index * CHUNK).min(CHUNK).div_ceil(3) * 4;
        if u64::try_from(text.len()) != Ok(expected) {
            return Err(self.changed(chunk.path));
        }
        self.on_host(installation, &words, text).await.map(drop)
    }

    async fn set_up(&self, installation: &Installation, join: &[Address]) -> Result<(), PortError> {
        let Recipe { mut texts, max_map_count, service, .. } = self.recipe(join).await?;
        let planned = installation.paths.iter().filter(|new| new.kind == PathKind::Configuration);
        let planned = BTreeSet::from_iter(planned.map(|new| new.path.as_str()));
        if let Some(path) =
            planned.symmetric_difference(&texts.iter().map(|file| file.path.as_str()).collect()).next()
        {
            return Err(self.changed(path));
        }
        let links = installation.paths.iter().filter_map(|new| match &new.kind {
            PathKind::Link { target } => Some(format!("{}\n{target}", new.path)),
            _ => None,
        });
        self.on_host(installation, &["link"], lines(links)).await?;
        let write = async |file: model::Text| {
            let (mode, bytes) = (format!("{:o}", file.mode), file.text.len().to_string());
            self.on_host(installation, &["write", &file.path, &mode, &bytes], file.text).await
        };
        // With its unit, a host counts as installed.
        let unit = texts.pop();
        for file in texts {
            write(file).await?;
        }
        let program = service.program().map_err(|why| PortError::new(PortErrorKind::Config, why))?;
        self.on_host(
            installation,
            &["try", &program, &max_map_count.unwrap_or(0).to_string()],
            String::new(),
        )
        .await?;
        if let Some(unit) = unit {
            write(unit).await?;
        }
        self.on_host(installation, &["reload"], String::new()).await.map(drop)
    }

    fn changed(&self, path: &str) -> PortError {
        let text = format!(
            "{path} on host {} has changed since the plan was made; undo the operation, and plan again",
            self.model.name
        );
        PortError::new(PortErrorKind::CommandFailed, text)
    }

    async fn on_model(&self, words: &[&str]) -> Result<String, PortError> {
        let command =
            Command::new(sh(&[model::SCRIPT]).into_iter().chain(words.iter().map(|word| (*word).to_owned())));
        complete(&self.model.name, self.run(&self.model.name, command).await?)
    }

    async fn on_host(
        &self,
        installation: &Installation,
        words: &[&str],
        input: String,
    ) -> Result<String, PortError> {
        let account = [unit(self.host), &installation.user, &installation.group];
        let words = words.iter().take(1).chain(&account).chain(words.iter().skip(1));
        let mut command = Command::new(sh(&[SCRIPT]).into_iter().chain(words.map(|word| (*word).to_owned())));
        (command.stdin, command.env) = (Some(input.into_bytes()), self.host.env.clone());
        complete(&self.host.name, self.run(&self.host.name, command).await?)
    }

    /// Returns the standard output. An error never quotes that, because it may hold an environment file.
    async fn run(&self, host: &HostName, command: Command) -> Result<String, PortError> {
        let output = self
            .transport
            .run(host, &Command { output_cap: OUTPUT_CAP, ..command.deadline(self.deadline) })
            .await?;
        if output.end.success() {
            return Ok(output.stdout);
        }
        let why = output::last_lines(&output.stderr, 3).replace('\n', "; ");
        let why = if why.is_empty() { output.end.to_string() } else { why };
        Err(PortError::new(PortErrorKind::CommandFailed, format!("host {host}: {why}")))
    }
}

fn complete(host: &HostName, stdout: String) -> Result<String, PortError> {
    match Reply::read(&stdout).is_complete() {
        true => Ok(stdout),
        false => {
            Err(PortError::new(PortErrorKind::Malformed, format!("the reply of host {host} is incomplete")))
        }
    }
}
