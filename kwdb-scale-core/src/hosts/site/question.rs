//! The cluster that hosts must reach, and the shell command that asks for it.

use std::collections::BTreeSet;

use crate::hosts::command::{KwbaseHost, Security, quote};
use crate::topology::{Address, ClusterId, HostName};

const SCRIPT: &str = concat!(
    include_str!("../command/image.sh"),
    include_str!("../command/program_owner.sh"),
    include_str!("ask.sh")
);

pub(super) const LONGEST_SECS: u64 = 5;
/// A lost machine may be cut off from the members. Its inspection must still show in time whether its node runs.
const LONGEST_SECS_IF_LOST: u64 = 1;

/// The cluster on whose hosts [`Kwbase::in_cluster`](crate::kwbase::Kwbase::in_cluster) acts.
#[derive(Clone, Debug)]
pub struct ExpectedCluster {
    id: ClusterId,
    addresses: Vec<Address>,
    answers_needed: usize,
    lost: BTreeSet<HostName>,
}

impl ExpectedCluster {
    /// Creates it from the cluster's id, and the SQL addresses of live members that remain.
    pub fn new(id: ClusterId, members: impl IntoIterator<Item = Address>) -> Self {
        Self { id, addresses: members.into_iter().collect(), answers_needed: 1, lost: BTreeSet::new() }
    }

    /// Creates it while the members are unknown. A single host may have moved to another cluster, so two must
    /// agree.
    pub fn among(id: ClusterId, hosts: impl IntoIterator<Item = Address>) -> Self {
        Self { answers_needed: 2, ..Self::new(id, hosts) }
    }

    /// Names the hosts for which a repair must not wait.
    #[must_use]
    pub fn with_lost(self, hosts: impl IntoIterator<Item = HostName>) -> Self {
        Self { lost: hosts.into_iter().collect(), ..self }
    }

    /// Returns the cluster's id.
    pub fn id(&self) -> &ClusterId {
        &self.id
    }

    /// Returns a shell command that prints an id, a reason or nothing. A host without `timeout` cannot ask.
    pub(super) fn question_for(&self, host: &KwbaseHost) -> String {
        let seconds = if self.lost.contains(&host.name) { LONGEST_SECS_IF_LOST } else { LONGEST_SECS };
        let certs_dir = match &host.security {
            Security::Insecure => "",
            Security::Certs { certs_dir } => certs_dir,
        };

        // A member's own node answers even if the network does not.
        let own = host.sql_address();
        let mut addresses = Vec::from_iter(&self.addresses);
        addresses.sort_by_key(|address| own.as_ref() != Some(address));

        let mut words = host.prefix();
        words.extend(["sh", "-c", SCRIPT, "sh", &host.program, certs_dir].map(str::to_owned));
        words.push(self.answers_needed.to_string());
        words.extend(addresses.into_iter().map(Address::to_string));

        // Behind a prefix that starts a container, the script is process 1, and so ignores SIGTERM. The braces
        // also silence the shell's own report of the kill.
        format!("{{ timeout -s KILL {seconds} {}; }} </dev/null 2>/dev/null", quote::line(&words))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;
    use crate::host_facts::site::{NoAnswer, SiteAnswer};
    use crate::testing::{programs, shellcheck};

    const NORTH: &str = "00000001-0000-4000-8000-000000000001";
    const SOUTH: &str = "00000002-0000-4000-8000-000000000001";

    fn addresses(names: &str) -> impl Iterator<Item = Address> {
        names.split(' ').map(|name| Address::new(format!("{name}:1")))
    }

    fn answer(expected: &ExpectedCluster, security: Security) -> String {
        let name = format!("kwdb site's-{}-{:?}", std::process::id(), std::thread::current().id());
        let program = std::env::temp_dir().join(name);
        let kwbase = format!(
            "#!/bin/sh
             echo kwdb_internal.cluster_id
             case $3 in *=north*) echo {NORTH} ;; *=south*) echo {SOUTH} ;; *=silent*) exec sleep 600 ;; *) exit 1 ;; esac"
        );
        programs::write_program(&program, &kwbase).unwrap();

        let host = KwbaseHost { program: program.display().to_string(), ..KwbaseHost::new("n1", security) };
        let output = Command::new("sh").args(["-c", &expected.question_for(&host)]).output().unwrap();
        fs::remove_file(program).unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    #[test]
    fn first_member_that_answers_names_the_cluster() {
        for (members, id) in [("north south", NORTH), ("refused south", SOUTH), ("refused", "")] {
            assert_eq!(
                answer(&ExpectedCluster::new(NORTH.into(), addresses(members)), Security::Insecure),
                id
            );
        }
    }

    #[test]
    fn two_hosts_must_agree_while_the_members_are_unknown() {
        for (hosts, id) in [("south refused", ""), ("north south", ""), ("south refused south2", SOUTH)] {
            assert_eq!(
                answer(&ExpectedCluster::among(NORTH.into(), addresses(hosts)), Security::Insecure),
                id
            );
        }
    }

    #[test]
    fn host_without_the_certificate_of_root_says_so_and_tries_no_login() {
        for (certs_dir, why) in [("/", NoAnswer::NoCertificate), ("/nonexistent", NoAnswer::LoginCannotRead)]
        {
            let security = Security::Certs { certs_dir: certs_dir.to_owned() };

            let printed = answer(&ExpectedCluster::new(NORTH.into(), addresses("south")), security);

            assert_eq!(SiteAnswer::parse(&printed), SiteAnswer::Failed(why));
        }
    }

    #[test]
    #[ignore = "waits for the deadlines"]
    fn silent_members_end_the_question_and_do_so_sooner_on_a_lost_host() {
        let two_silent = ExpectedCluster::new(NORTH.into(), addresses("silent silent2 south"));
        let lost = ExpectedCluster::new(NORTH.into(), addresses("silent south")).with_lost(["n1".into()]);

        assert_eq!(answer(&two_silent, Security::Insecure), "");
        assert_eq!(answer(&lost, Security::Insecure), "");
    }

    #[test]
    #[ignore = "waits for the deadlines"]
    fn question_ends_behind_a_prefix_that_ignores_sigterm() {
        let exec_prefix = ["sh", "-c", "trap '' TERM; sleep 600", "sh"].map(str::to_owned).into();
        let host = KwbaseHost { exec_prefix, ..KwbaseHost::new("n1", Security::Insecure) };
        let question = ExpectedCluster::new(NORTH.into(), addresses("south")).question_for(&host);

        let script = format!("found=$({question}); echo ended");
        let output =
            Command::new("timeout").args(["-s", "KILL", "120", "sh", "-c", &script]).output().unwrap();

        assert_eq!((&output.stdout[..], &output.stderr[..]), (&b"ended\n"[..], &b""[..]));
    }

    #[test]
    #[ignore = "needs shellcheck"]
    fn scripts_pass_shellcheck() {
        shellcheck::lint_script(SCRIPT);
    }
}
