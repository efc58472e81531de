//! Inspects one host in another way than its configuration says.

use std::sync::Arc;

use kwdb_scale_core::kwbase::{ExpectedCluster, Kwbase, KwbaseHost, StoreSpec, TrySudo};
use kwdb_scale_core::ports::{HostFacts, HostTransport, NodeLifecycle as _, PortError, PortErrorKind};
use kwdb_scale_core::topology::HostName;

use super::{Hosts, Real};
use crate::spec::{Reach, Resolved};

pub(crate) struct Inspector<'a> {
    real: &'a Real,
    host: KwbaseHost,
    transport: Arc<dyn HostTransport>,
}

impl Real {
    pub(crate) fn inspector(&self, name: &HostName) -> Option<Inspector<'_>> {
        let host = self.resolved.hosts.iter().find(|host| host.name == *name)?.clone();
        Some(Inspector { real: self, host, transport: self.transport.clone() })
    }
}

impl Inspector<'_> {
    /// Returns `false` if sudo cannot be at fault. A new transport would offer a rejected login again.
    pub(crate) async fn drop_sudo(&mut self) -> bool {
        let name = &self.host.name;
        let reach = match self.real.resolved.reach.get(name).cloned() {
            Some(Reach::Local { sudo: Some(_) }) => Reach::Local { sudo: None },
            Some(Reach::Ssh { destination, sudo: Some(_) }) => Reach::Ssh { destination, sudo: None },
            _ => return false,
        };
        if self.transport.connect(name).await.is_err() {
            return false;
        }

        let resolved = Resolved { reach: [(name.clone(), reach)].into(), ..self.real.resolved.clone() };
        let Ok(transport) = Hosts::build(&resolved, &self.real.supplied).await else { return false };
        self.transport = Arc::new(transport);
        true
    }

    pub(crate) fn use_stores(&mut self, paths: &[String]) {
        self.host.stores = paths.iter().map(StoreSpec::new).collect();
    }

    pub(crate) async fn inspect(&self, expected: Option<&ExpectedCluster>) -> Result<HostFacts, PortError> {
        let mut kwbase = Kwbase::new(self.transport.clone(), [self.host.clone()])
            .map_err(|error| PortError::new(PortErrorKind::Config, error.to_string()))?;
        if let Some(expected) = expected {
            kwbase = kwbase.in_cluster(expected.clone());
        }
        kwbase.trying_sudo(TrySudo::Never).inspect(&self.host.name).await
    }
}
