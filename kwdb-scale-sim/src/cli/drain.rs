//! `node drain` and `quit`.

use std::time::Duration;

use jiff::Timestamp;
use kwdb_scale_core::topology::Address;

use super::args::Args;
use super::connect::{Client, LATENCY, rpc_error_text};
use super::{Output, Step};
use crate::model::{Cluster, RpcError};

/// Duration of one `Drain` call.
const CALL_DURATION: Duration = Duration::from_millis(1_005);

/// What the command does with the node once it is drained.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AfterDrain {
    KeepRunning,
    Quit,
}

#[derive(Debug)]
pub(crate) struct Drain {
    client: Client,
    after: AfterDrain,
    /// Timeout after which `drain` fails and `quit` kills the node. `None` waits forever.
    timeout: Option<Duration>,
    began: Option<Timestamp>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    /// A drain call starts at this time.
    Begin(Timestamp),
    /// The drain call returns at this time.
    Call(Timestamp),
    /// The shutdown call returns at this time.
    Shutdown(Timestamp),
}

impl Drain {
    /// Prepares the command. `--drain-wait` is its timeout: ten minutes by default, and none if it is zero.
    pub(crate) fn new(args: &Args, client: Client, after: AfterDrain) -> Self {
        let wait = args.get("drain-wait").and_then(crate::model::parse_duration);
        let timeout = wait.unwrap_or(Duration::from_secs(600));
        let timeout = (!timeout.is_zero()).then_some(timeout);
        // The first `step` sets the real times.
        Self { client, after, timeout, began: None, stage: Stage::Begin(Timestamp::MIN) }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.after {
            AfterDrain::KeepRunning => "node drain",
            AfterDrain::Quit => "quit",
        }
    }

    /// Runs the current stage if its time has come, or else returns that time.
    pub(crate) fn step(&mut self, cluster: &mut Cluster, out: &mut Output) -> Step {
        let now = cluster.now();
        let began = match self.began {
            Some(began) => began,
            // This is the first step. The first call starts once the connection is made.
            None => {
                self.began = Some(now);
                self.stage = Stage::Begin(now + LATENCY);
                now
            }
        };

        match self.stage {
            Stage::Begin(at) | Stage::Call(at) | Stage::Shutdown(at) if now < at => Step::At(at),
            Stage::Begin(_) => self.begin_call(cluster, began, out),
            Stage::Call(_) => self.finish_call(cluster, began, out),
            Stage::Shutdown(_) => self.wait_for_exit(cluster, out),
        }
    }

    /// Starts a drain call, which makes the node refuse new clients. `began` is the start of the whole
    /// command, from which its timeout counts.
    fn begin_call(&mut self, cluster: &mut Cluster, began: Timestamp, out: &mut Output) -> Step {
        let address = match self.client.connect_rpc(cluster) {
            Ok(address) => address,
            Err(text) => return Step::Fail(text),
        };
        if let Err(error) = cluster.refuse_clients(&address) {
            return self.handle_error(cluster, &address, &error, began, out);
        }

        // The call returns one second after the clients have finished, which takes up to ten seconds.
        let clients_finish = cluster.drain_waits_until(&address).unwrap_or(cluster.now());
        self.stage = Stage::Call(clients_finish + CALL_DURATION);
        self.step(cluster, out)
    }

    /// Completes a drain call, which tells how much work remains. `began` is the start of the whole command,
    /// from which its timeout counts.
    fn finish_call(&mut self, cluster: &mut Cluster, began: Timestamp, out: &mut Output) -> Step {
        let address = match self.client.connect_rpc(cluster) {
            Ok(address) => address,
            Err(text) => return Step::Fail(text),
        };
        match cluster.drain(&address) {
            Ok(remaining) => self.report_and_continue(cluster, remaining, out),
            Err(error) => self.handle_error(cluster, &address, &error, began, out),
        }
    }

    /// Decides what follows a drain call that failed or hangs. The command waits for a hanging call until its
    /// timeout, which counts from `began`. Then `node drain` fails, and `quit` kills the node.
    fn handle_error(
        &self,
        cluster: &mut Cluster,
        address: &Address,
        error: &RpcError,
        began: Timestamp,
        out: &mut Output,
    ) -> Step {
        match error {
            RpcError::WaitingForInit => {
                Step::Fail("node cannot be drained before it has been initialized".to_owned())
            }
            RpcError::Hang if self.timeout.is_none_or(|timeout| cluster.now() < began + timeout) => {
                Step::Hang
            }
            RpcError::Hang if self.after == AfterDrain::KeepRunning => Step::Fail("drain timeout".to_owned()),
            RpcError::Hang => {
                out.stderr +=
                    "warning: drain did not complete successfully; hard shutdown may cause disruption\n";
                cluster.kill_node(address);
                out.stdout += "ok\n";
                Step::Done
            }
            other => Step::Fail(rpc_error_text(other, "Drain")),
        }
    }

    /// Prints the result of a drain call, and starts another while work remains.
    fn report_and_continue(&mut self, cluster: &mut Cluster, remaining: u64, out: &mut Output) -> Step {
        let now = cluster.now();
        let suffix = if remaining == 0 { " (complete)" } else { "" };
        out.stderr += &format!("node is draining... remaining: {remaining}{suffix}\n");

        if remaining > 0 {
            self.stage = Stage::Begin(now);
            return Step::At(now);
        }
        if self.after == AfterDrain::KeepRunning {
            out.stdout += "ok\n";
            return Step::Done;
        }
        self.request_shutdown(cluster)
    }

    /// Asks the drained node to exit. The result of the call is ignored: the next stage waits until the node
    /// no longer answers.
    fn request_shutdown(&mut self, cluster: &mut Cluster) -> Step {
        let address = match self.client.connect_rpc(cluster) {
            Ok(address) => address,
            Err(text) => return Step::Fail(text),
        };
        let _ = cluster.shutdown(&address);

        let call_duration = Duration::from_millis(120);
        let returns_at = cluster.now() + call_duration;
        self.stage = Stage::Shutdown(returns_at);
        Step::At(returns_at)
    }

    /// Ends `quit` once the node no longer answers.
    fn wait_for_exit(&mut self, cluster: &Cluster, out: &mut Output) -> Step {
        let now = cluster.now();
        if self.client.connect_rpc(cluster).is_ok() {
            // The process is still running, but will exit within a fraction of a second.
            let soon = now + Duration::from_millis(20);
            self.stage = Stage::Shutdown(soon);
            return Step::At(soon);
        }

        // The real kwbase sometimes logs this harmless error. To stay deterministic, the simulator logs it in
        // every even millisecond.
        if now.subsec_millisecond() % 2 == 0 {
            out.stderr += &format!(
                "E{} 26 rpc/context.go:1029  removing connection to {} due to error: cannot reuse client connection\n",
                now.strftime("%y%m%d %H:%M:%S.%6f"),
                self.client.address
            );
        }
        out.stdout += "ok\n";
        Step::Done
    }
}
