//! `init`.

use std::time::Duration;

use jiff::Timestamp;

use super::connect::{Client, LATENCY, rpc_error_text};
use super::{Output, Step};
use crate::model::{Cluster, Phase, RpcError};

#[derive(Debug)]
pub(crate) struct Init {
    client: Client,
    due: Option<Timestamp>,
}

impl Init {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, due: None }
    }

    /// Tries to initialise the cluster if the next attempt is due. Retries while the node is not yet up.
    pub(crate) fn step(&mut self, cluster: &mut Cluster, out: &mut Output) -> Step {
        let now = cluster.now();
        let due = *self.due.get_or_insert(now + LATENCY);
        if now < due {
            return Step::At(due);
        }

        let address = match self.client.connect_rpc(cluster) {
            Ok(address) => address,
            // Retry while nothing listens yet. Any other error is permanent.
            Err(text) if text.starts_with("cannot dial server") => {
                return self.warn_and_retry(text.lines().last().unwrap_or_default(), now, out);
            }
            Err(text) => return Step::Fail(text),
        };
        if cluster.process(&address).is_some_and(|process| process.phase == Phase::Booting) {
            return self.warn_and_retry("rpc error: code = Unavailable desc = not ready", now, out);
        }

        match cluster.init(&address) {
            Ok(()) => {
                out.stdout += "Cluster successfully initialized\n";
                Step::Done
            }
            Err(RpcError::Hang) => Step::Hang,
            Err(error) => fail_with_join_hint(now, &rpc_error_text(&error, "Init"), out),
        }
    }

    fn warn_and_retry(&mut self, reason: &str, now: Timestamp, out: &mut Output) -> Step {
        out.stderr +=
            &format!("warning: node not ready to perform cluster initialization: {reason} (retrying)\n");
        let next_attempt = now + Duration::from_secs(1);
        self.due = Some(next_attempt);
        Step::At(next_attempt)
    }
}

/// Fails `init` with a hint about `--join`. Like the real kwbase, prints the error three times: in a box of
/// asterisks, as a log line, and as the command's result.
fn fail_with_join_hint(now: Timestamp, error: &str, out: &mut Output) -> Step {
    const HINT: &str = "HINT: Please ensure all your start commands are using --join.";
    out.stderr += &format!(
        "*\n* ERROR: ERROR: {error}\n* {HINT}\n*\nE{} 1 cli/error.go:391  ERROR: {error}\n{HINT}\n",
        now.strftime("%y%m%d %H:%M:%S.%6f")
    );
    Step::Fail(format!("{error}\n{HINT}"))
}
