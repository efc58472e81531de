//! A transport that lets an action's first command on each host ask for the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;

use super::question::{ExpectedCluster, LONGEST_SECS};
use crate::host_facts::site::SiteAnswer;
use crate::hosts::command::{KwbaseHost, quote};
use crate::observation::Mismatch;
use crate::ports::{
    Command, CommandOutput, Detached, HostTransport, PortError, PortErrorKind, PortState, Spawned,
};
use crate::topology::{Address, ClusterId, HostName};

/// The `$0` of the script around a command, and the start of the line with its answer.
const NAME: &str = "kwdb-scale-site";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Ask {
    Again,
    /// For the guard, which must not wait, and for polls.
    UnlessAnswered,
}

/// A host that could not ask has the answer `None`.
#[derive(Debug, Default)]
struct Answers(Mutex<BTreeMap<HostName, Option<ClusterId>>>);

#[derive(Debug)]
struct Site {
    expected: ExpectedCluster,
    hosts: BTreeMap<HostName, KwbaseHost>,
    last: Arc<Answers>,
}

/// Every action begins with [`run`](HostTransport::run), so the other methods need not ask.
#[derive(Debug)]
pub(crate) struct SiteTransport<H: ?Sized> {
    inner: Arc<H>,
    site: Option<Arc<Site>>,
    /// The answers on which the current action may rely. `None` outside an action.
    action: Option<Arc<Answers>>,
}

impl<H: ?Sized> SiteTransport<H> {
    pub(crate) fn new(inner: Arc<H>) -> Self {
        Self { inner, site: None, action: None }
    }

    pub(crate) fn in_cluster(
        &self,
        expected: ExpectedCluster,
        hosts: BTreeMap<HostName, KwbaseHost>,
    ) -> Self {
        let site = Arc::new(Site { expected, hosts, last: Arc::default() });
        Self { site: Some(site), ..Self::new(self.inner.clone()) }
    }

    /// Within an action, this continues that one.
    pub(crate) fn for_action(&self, ask: Ask) -> Self {
        let answers = match (&self.action, &self.site, ask) {
            (Some(current), ..) => current.clone(),
            (None, Some(site), Ask::UnlessAnswered) => site.last.clone(),
            (None, ..) => Arc::default(),
        };
        Self { inner: self.inner.clone(), site: self.site.clone(), action: Some(answers) }
    }

    pub(crate) fn expected_id(&self) -> Option<&ClusterId> {
        Some(self.site.as_ref()?.expected.id())
    }

    /// An inspection asks inside its script, where the delay does not blur the reading of the clock.
    pub(crate) fn question_for_inspection(&self, host: &HostName) -> Option<String> {
        if self.action.is_some() {
            return None;
        }
        let site = self.site.as_ref()?;
        Some(site.expected.question_for(site.hosts.get(host)?))
    }

    pub(crate) fn note_answer(&self, host: &HostName, answer: Option<&ClusterId>) {
        let last = self.site.as_ref().map(|site| &site.last);
        for answers in last.into_iter().chain(&self.action) {
            answers.0.lock().unwrap_or_else(PoisonError::into_inner).insert(host.clone(), answer.cloned());
        }
    }
}

impl Site {
    fn with_question(&self, host: &KwbaseHost, command: &Command) -> Command {
        let question = self.expected.question_for(host);
        let expected = quote::quote(self.expected.id().as_str());
        let script = format!(
            "found=$({question})\necho \"$0 $found\"\ncase $found in ''|'?'*|{expected}) ;; *) exit 1 ;; esac\nexec \"$@\""
        );

        let argv = ["sh", "-c", &script, NAME].map(str::to_owned);
        let line = host.on_machine(NAME, [&argv[..], &command.argv].concat());
        let mut asking = line.command(command.deadline.saturating_add(Duration::from_secs(LONGEST_SECS)));
        asking.env.extend(command.env.clone());
        Command { stdin: command.stdin.clone(), output_cap: command.output_cap, ..asking }
    }

    fn refuse_other_cluster(&self, host: &HostName, answer: Option<&ClusterId>) -> Result<(), PortError> {
        let Some(mismatch) = Mismatch::of_cluster(host, answer, self.expected.id()) else { return Ok(()) };
        let message = format!("{mismatch}, so the command was not run; {}", mismatch.cure());
        Err(PortError::new(PortErrorKind::Config, message))
    }
}

/// Removes the answer from the output.
fn take_answer(stdout: &mut String) -> Option<ClusterId> {
    let (before, rest) = stdout.split_once(NAME)?;
    let (id, after) = rest.split_once('\n')?;

    let answer = SiteAnswer::parse(id).cluster().cloned();
    *stdout = [before, after].concat();
    answer
}

#[async_trait]
impl<H: HostTransport + ?Sized> HostTransport for SiteTransport<H> {
    async fn run(&self, host: &HostName, command: &Command) -> Result<CommandOutput, PortError> {
        let (Some(site), Some(answers)) = (&self.site, &self.action) else {
            return self.inner.run(host, command).await;
        };

        let earlier = answers.0.lock().unwrap_or_else(PoisonError::into_inner).get(host).cloned();
        let (None, Some(configured)) = (&earlier, site.hosts.get(host)) else {
            site.refuse_other_cluster(host, earlier.flatten().as_ref())?;
            return self.inner.run(host, command).await;
        };

        let mut output = self.inner.run(host, &site.with_question(configured, command)).await?;
        let answer = take_answer(&mut output.stdout);
        self.note_answer(host, answer.as_ref());
        site.refuse_other_cluster(host, answer.as_ref())?;
        Ok(output)
    }

    async fn connect(&self, host: &HostName) -> Result<(), PortError> {
        self.inner.connect(host).await
    }

    async fn spawn(&self, host: &HostName, detached: &Detached) -> Result<Spawned, PortError> {
        self.inner.spawn(host, detached).await
    }

    async fn put(&self, host: &HostName, path: &str, content: &[u8], mode: u32) -> Result<(), PortError> {
        self.inner.put(host, path, content, mode).await
    }

    async fn get(&self, host: &HostName, path: &str, max: usize) -> Result<Vec<u8>, PortError> {
        self.inner.get(host, path, max).await
    }

    async fn probe(
        &self,
        host: &HostName,
        address: &Address,
        deadline: Duration,
    ) -> Result<PortState, PortError> {
        self.inner.probe(host, address, deadline).await
    }

    async fn wait_idle(&self) -> Result<(), PortError> {
        self.inner.wait_idle().await
    }
}
