//! Decides when a script that only reads may try sudo, on a host whose commands do not run as root.
//!
//! Some hosts count a refused `sudo -n` as a failed login (sudo 1.9.9, or `noninteractive_auth`), and
//! pam_faillock locks the account at the third.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::fact::Fact;
use crate::hosts::command::KwbaseHost;
use crate::hosts::probe::MayRoot;
use crate::hosts::probe::read::Report;
use crate::topology::HostName;
use crate::topology::release::{Capabilities, Defect};

/// The period in which pam_faillock counts failures.
const REFUSAL_LASTS: Duration = Duration::from_mins(15);

/// Says when reading a host tries sudo, although the host's configuration does not enable it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum TrySudo {
    /// The caller needs to know whether sudo works.
    Always,
    /// Only for a fact that needs root.
    #[default]
    IfNeeded,
    /// A fact that needs root stays unknown.
    Never,
}

#[derive(Clone, Copy, Debug)]
enum Answer {
    Granted,
    Refused(Instant),
}

#[derive(Clone, Debug, Default)]
pub(super) struct SudoAnswers {
    pub(super) when: TrySudo,
    /// The hosts whose login is configured to become root.
    pub(super) enabled_on: BTreeSet<HostName>,
    answers: Arc<Mutex<BTreeMap<HostName, Answer>>>,
}

impl SudoAnswers {
    fn answers(&self) -> MutexGuard<'_, BTreeMap<HostName, Answer>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the permission for a script that needs root.
    pub(super) fn when_needed(&self, host: &HostName) -> MayRoot {
        match self.answers().get(host) {
            _ if self.when == TrySudo::Never => MayRoot::Unasked,
            Some(Answer::Refused(at)) if at.elapsed() < REFUSAL_LASTS => MayRoot::No,
            _ => MayRoot::Ask,
        }
    }

    /// Returns the permission for a script that may get along without root.
    pub(super) fn at_first(&self, host: &HostName) -> MayRoot {
        let was_granted = matches!(self.answers().get(host), Some(Answer::Granted));
        let is_wanted = self.when == TrySudo::Always || self.enabled_on.contains(host);
        match self.when_needed(host) {
            MayRoot::Ask if !was_granted && !is_wanted => MayRoot::Unasked,
            permission => permission,
        }
    }

    pub(super) fn remember(&self, host: &HostName, may_root: &Fact<bool>) {
        let answer = match may_root {
            Fact::Known(true) => Answer::Granted,
            Fact::Known(false) => Answer::Refused(Instant::now()),
            Fact::Unknown(_) => return,
        };
        self.answers().insert(host.clone(), answer);
    }
}

/// Returns `true` if an inspection that has not tried sudo lacks a fact for that reason.
pub(super) fn lacks_root(host: &KwbaseHost, report: &Report) -> bool {
    if !report.has_skipped_sudo {
        return false;
    }

    // Only root can read the working directory of another user's process.
    let processes = report.machine.processes.known().into_iter().flatten();
    let mut stores = processes.filter(|process| process.container.is_none()).flat_map(|node| &node.stores);
    let has_relative_store = stores.any(|path| !path.starts_with('/'));

    let mounts = |build: &String| Capabilities::of_build(build).suffers(Defect::MountsSegments);
    let will_mount = !host.owner.is_service() && report.build.known().is_some_and(mounts);

    report.was_denied || has_relative_store || will_mount
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::hosts::kwbase::{Kwbase, Security};
    use crate::ports::{CommandEnd, CommandOutput, MockHostTransport, NodeLifecycle};

    const NEEDS_NO_ROOT: &str = "";
    const NEEDS_ROOT: &str = "Kneeds-root yes\0";

    /// Inspects a host three times. `items` are what it reports without root, and `answer` is that of its
    /// sudo.
    async fn count_calls_of_sudo(when: TrySudo, items: &'static str, answer: &'static str) -> usize {
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = calls.clone();
        let mut transport = MockHostTransport::new();
        transport.expect_run().returning(move |_, command| {
            let has = |permission: MayRoot| command.argv.concat().contains(permission.assignment());
            counter.fetch_add(has(MayRoot::Ask).into(), Ordering::Relaxed);
            let sudo = if has(MayRoot::Unasked) { "unasked" } else { answer };
            let stdout = format!("Ksudo {sudo}\0{items}Sabsent\0T\0E\0Z0\0");
            Ok(CommandOutput { end: CommandEnd::Exit(0), stdout, stderr: String::new(), truncated: false })
        });

        let host = KwbaseHost::new("n1", Security::Insecure);
        let kwbase = Kwbase::new(Arc::new(transport), [host]).unwrap().trying_sudo(when);
        for _ in 0..3 {
            kwbase.inspect(&"n1".into()).await.unwrap();
        }
        calls.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn sudo_is_tried_only_for_a_fact_that_needs_root() {
        assert_eq!(count_calls_of_sudo(TrySudo::IfNeeded, NEEDS_NO_ROOT, "yes").await, 0);
        assert_eq!(count_calls_of_sudo(TrySudo::IfNeeded, NEEDS_ROOT, "yes").await, 3);
        assert_eq!(count_calls_of_sudo(TrySudo::Never, NEEDS_ROOT, "yes").await, 0);
    }

    #[test]
    fn sudo_is_asked_at_once_where_it_is_configured() {
        let answers = SudoAnswers { enabled_on: ["n1".into()].into(), ..SudoAnswers::default() };

        assert_eq!(["n1", "n2"].map(|host| answers.at_first(&host.into())), [MayRoot::Ask, MayRoot::Unasked]);
    }

    #[tokio::test]
    async fn sudo_that_has_refused_is_not_tried_again() {
        assert_eq!(count_calls_of_sudo(TrySudo::IfNeeded, NEEDS_ROOT, "no").await, 1);
        assert_eq!(count_calls_of_sudo(TrySudo::Always, NEEDS_NO_ROOT, "no").await, 1);
    }
}
