//! Draining and shutting down a node.

use std::time::Duration;

use http::uri::PathAndQuery;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::Address;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::client::{AdminRpc, MAX_DEADLINE};
use crate::connection::Channel;
use crate::error::{Stage, is_connection_loss, is_overload, one_line};
use crate::messages::{DRAIN, DrainRequest, DrainResponse};

/// Delay between drain calls. Without it the loop would spin, since a call with nothing to do returns at
/// once.
const DRAIN_PAUSE: Duration = Duration::from_millis(100);

/// The progress of a drain, as reported by the node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct DrainProgress {
    /// `true` if the node has started to drain and refuses new clients.
    pub is_draining: bool,
    /// Amount of work left when the call began: clients, leases and the liveness record. After a call that
    /// drains, zero means that the node is drained. After [`AdminRpc::drain_progress`], zero has no meaning.
    pub remaining: u64,
    /// The remaining work as text, such as `liveness record: 1, range lease iterations: 23`.
    pub description: String,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum DrainCall {
    Progress,
    Drain,
}

impl AdminRpc {
    /// Returns the progress of a drain without starting one. Changes nothing.
    pub async fn drain_progress(
        &self,
        node: &Address,
        deadline: Duration,
    ) -> Result<DrainProgress, PortError> {
        self.drain_once(node, DrainCall::Progress, deadline).await
    }

    /// Drains the node at the RPC address `node`: it refuses new clients and transfers its leases. Calls
    /// `progress` after each step, until no work remains. Only a restart undoes a drain. It is safe to
    /// repeat.
    ///
    /// Each call to the server takes a second, or ten more while clients have open transactions. If work
    /// remains at the deadline, fails with [`Deadline`](PortErrorKind::Deadline) and describes that work. The
    /// node continues to drain.
    pub async fn drain(
        &self,
        node: &Address,
        deadline: Duration,
        mut progress: impl FnMut(&DrainProgress) + Send,
    ) -> Result<(), PortError> {
        let end = Instant::now() + deadline.min(MAX_DEADLINE);
        let left = || end.saturating_duration_since(Instant::now());
        let before_drain = self.drain_progress(node, left()).await?;
        progress(&before_drain);

        loop {
            let current = self.drain_once(node, DrainCall::Drain, left()).await?;
            tracing::debug!(%node, remaining = current.remaining, what = current.description, "draining");
            progress(&current);
            if current.remaining == 0 {
                return Ok(());
            }

            if left() <= DRAIN_PAUSE {
                let text = format!(
                    "the node was not drained within {} s; {} remain ({}): look for clients with open \
                     transactions, and for ranges without a quorum",
                    deadline.as_secs_f32(),
                    current.remaining,
                    current.description
                );
                return Err(self.connector().peer(node).error(PortErrorKind::Deadline, text));
            }
            sleep(DRAIN_PAUSE).await;
        }
    }

    /// Shuts down the node at the RPC address `node`, whether or not it is drained.
    ///
    /// A node that shuts down closes the connection without responding, so a connection lost after the
    /// request counts as success. The caller must confirm through the cluster and the node's port that it has
    /// stopped. A connection error before the request means that the node received nothing.
    pub async fn shutdown(&self, node: &Address, deadline: Duration) -> Result<(), PortError> {
        let peer = self.connector().peer(node);
        let run = async {
            loop {
                let (channel, reused) = self.channel(node).await?;
                let sent = self.send_shutdown(&channel).await;
                self.discard_channel(node, &channel);

                match sent {
                    Ok(result) => return result.map_err(|status| peer.status_error(Stage::Calling, status)),
                    // The reused channel was already dead. Reconnect to find out whether the node is still
                    // up.
                    Err(NotSent) if reused => {}
                    Err(NotSent) => {
                        let text = "the connection closed before the request to stop was sent";
                        return Err(peer.error(PortErrorKind::Unreachable, text));
                    }
                }
            }
        };

        timeout(deadline, run).await.unwrap_or_else(|_| {
            let text = format!("the node did not stop within {} s of the request", deadline.as_secs_f32());
            Err(peer.error(PortErrorKind::Deadline, text))
        })
    }

    /// Sends the shutdown request. The outer error means that the channel was already dead.
    /// The inner one is the node's error.
    async fn send_shutdown(&self, channel: &Channel) -> Result<Result<(), Status>, NotSent> {
        let mut grpc = channel.grpc();
        grpc.ready().await.map_err(|_| NotSent)?;

        let request = DrainRequest { shutdown: true, do_drain: false };
        let codec = ProstCodec::<DrainRequest, DrainResponse>::default();
        let answer = grpc
            .server_streaming(tonic::Request::new(request), PathAndQuery::from_static(DRAIN), codec)
            .await;
        let ended = match answer {
            Ok(answer) => last_message(answer.into_inner()).await.map(drop),
            Err(status) => Err(status),
        };

        match ended {
            // A node that shuts down closes the connection without responding.
            Err(status) if is_connection_loss(&status) => Ok(Ok(())),
            ended => Ok(ended),
        }
    }

    /// Within `limit`, retries while the server is overloaded, and once
    /// if a reused connection turns out to be broken.
    pub(crate) async fn drain_once(
        &self,
        node: &Address,
        call: DrainCall,
        limit: Duration,
    ) -> Result<DrainProgress, PortError> {
        let peer = self.connector().peer(node);
        let end = Instant::now() + limit.min(MAX_DEADLINE);

        let run = async {
            let mut may_reconnect = true;
            loop {
                let (channel, reused) = self.channel(node).await?;
                let left = end.saturating_duration_since(Instant::now());
                let status = match drain_call(&channel, call == DrainCall::Drain, left).await {
                    Ok(Some(last)) => return Ok(parse_progress(last)),
                    Ok(None) => {
                        let text = "the drain response is empty";
                        return Err(peer.error(PortErrorKind::Malformed, text));
                    }
                    Err(status) => status,
                };

                if is_connection_loss(&status) {
                    self.discard_channel(node, &channel);
                    if reused && may_reconnect {
                        may_reconnect = false;
                        continue;
                    }
                } else if is_overload(&status) && end > Instant::now() + DRAIN_PAUSE {
                    sleep(DRAIN_PAUSE).await;
                    continue;
                }
                return Err(peer.status_error(Stage::Calling, status));
            }
        };

        timeout(limit, run).await.unwrap_or_else(|_| {
            let text = format!("the drain call did not return within {} s", limit.as_secs_f32());
            Err(peer.error(PortErrorKind::Deadline, text))
        })
    }
}

/// The channel had died before the request was sent.
struct NotSent;

/// Sends one `Drain` request, and returns the last message of its response, if any.
async fn drain_call(
    channel: &Channel,
    do_drain: bool,
    limit: Duration,
) -> Result<Option<DrainResponse>, Status> {
    let mut grpc = channel.grpc();
    grpc.ready().await.map_err(|e| Status::from_error(Box::new(e)))?;

    let mut request = tonic::Request::new(DrainRequest { shutdown: false, do_drain });
    request.set_timeout(limit);
    let codec = ProstCodec::<DrainRequest, DrainResponse>::default();
    let answer = grpc.server_streaming(request, PathAndQuery::from_static(DRAIN), codec).await?;
    last_message(answer.into_inner()).await
}

async fn last_message(mut stream: Streaming<DrainResponse>) -> Result<Option<DrainResponse>, Status> {
    let mut last = None;
    while let Some(message) = stream.message().await? {
        last = Some(message);
    }
    Ok(last)
}

fn parse_progress(response: DrainResponse) -> DrainProgress {
    DrainProgress {
        is_draining: response.is_draining,
        remaining: response.drain_remaining_indicator,
        description: one_line(&response.drain_remaining_description),
    }
}
