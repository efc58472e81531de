//! Looks up DNS names on a host, whose answers may differ from those on the caller's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::adapter::{Kwbase, READ_TIMEOUT};
use crate::hosts::probe::sh;
use crate::hosts::reply;
use crate::ports::{HostTransport, PortError};
use crate::topology::HostName;

const SCRIPT: &str = include_str!("names.sh");

impl<H: HostTransport + ?Sized> Kwbase<H> {
    pub(super) async fn resolve_names(
        &self,
        host: &HostName,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<IpAddr>>, PortError> {
        let argv = sh(&[SCRIPT]).into_iter().chain(names.iter().cloned()).collect();
        let output =
            self.run_script_with_env(self.require_host(host)?, argv, BTreeMap::new(), READ_TIMEOUT).await?;

        let mut resolved = BTreeMap::new();
        // Each line has a name and the output of `getent ahosts`, in which only some words are addresses.
        for (name, entries) in output.stdout.lines().filter_map(reply::line) {
            let addresses = entries.split_whitespace().filter_map(|word| word.parse().ok());
            resolved.insert(name.to_owned(), addresses.collect());
        }
        Ok(resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shellcheck;

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_command(&sh(&[SCRIPT]));
    }
}
