//! A wrapper with only `wrapped` and the required methods keeps the provided ones of the port that it wraps.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kwdb_scale_core::ports::{
    BegunMark, DecommissionControl, DecommissionStatus, Gateway, MockDecommissionControl, PortError,
};
use kwdb_scale_core::topology::{Address, NodeId};

type Statuses = Result<Vec<DecommissionStatus>, PortError>;

#[derive(Debug)]
struct Wrapper(Arc<dyn DecommissionControl>);

#[async_trait]
impl DecommissionControl for Wrapper {
    fn wrapped(&self) -> Option<Arc<dyn DecommissionControl>> {
        Some(self.0.clone())
    }

    async fn mark(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.0.mark(via, nodes, deadline).await
    }

    async fn recommission(&self, via: &Gateway, nodes: &[NodeId], deadline: Duration) -> Statuses {
        self.0.recommission(via, nodes, deadline).await
    }
}

/// `Wrapper` implements only the trait's required methods, and `wrapped`, which returns `inner`. The default
/// bodies of all other methods must pass their calls on to `inner`.
#[test]
fn wrapper_of_the_control_port_forwards_every_provided_method() {
    // When it is dropped, the mock fails the test unless each method was called once.
    let mut inner = MockDecommissionControl::new();
    inner.expect_means().once().return_const(None);
    inner.expect_mark_gone().once().returning(|_, _, _| Ok(Vec::new()));
    inner.expect_status().once().returning(|_, _, _| Ok(None));
    inner.expect_raft_progress().once().returning(|_, _, _| Ok(None));
    inner.expect_mark_under_way().once().returning(|_| Ok(None));
    let wrapper = Wrapper(Arc::new(inner));

    let address = Address::new("10.0.0.1:26257");
    let via = Gateway { node: NodeId(1), address: address.clone(), sql_address: address.clone(), host: None };
    let begun = BegunMark { nodes: Vec::new(), hosts: Vec::new(), via: Vec::new() };
    let calls = async {
        wrapper.means();
        wrapper.mark_gone(&via, &[], Duration::ZERO).await?;
        wrapper.status(&via, &[], Duration::ZERO).await?;
        wrapper.raft_progress(&address, &[], Duration::ZERO).await?;
        wrapper.mark_under_way(&begun).await
    };
    futures_util::FutureExt::now_or_never(calls).unwrap().unwrap();
}
