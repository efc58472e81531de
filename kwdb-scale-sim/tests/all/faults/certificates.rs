//! Crashes, cancellations, failures and interruptions while an operation installs certificates on a host.

use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use kwdb_scale_core::execute::{
    Act, Cancel, Certification, End, Ledger, Record, Remains, StopReason, Stopped, clean_certificates,
};
use kwdb_scale_core::ports::{
    AuthorityFacts, CertificateControl, CertificateFacts, CertificateState, CertifyHost, PortError,
    PortErrorKind, async_trait,
};
use kwdb_scale_core::request::Certificates;
use kwdb_scale_core::topology::HostName;
use kwdb_scale_sim::memory::{Call, Fault, Which, World};

use super::calls::{assert_survives_fault, every_fault};
use super::cancels::assert_can_be_cancelled_everywhere;
use super::crashes::assert_resumes_after_every_crash;
use super::scene::{CERTIFICATE_CALLS, Moment, OldCertificates, Scene, TestJournal};

/// The first four records are: begun, admitted, the intent to install certificates, and its outcome.
const AFTER_INSTALLATION: Moment = Moment::Record(4);

#[tokio::test]
async fn certificate_installation_resumes_after_a_crash_at_any_record() {
    assert_resumes_after_every_crash(Scene::scale_out_issuing_certificates(OldCertificates::None).await)
        .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn certificate_installation_can_be_cancelled_or_undone_at_any_point() {
    for already_on_host in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(already_on_host).await;
        assert_can_be_cancelled_everywhere(scene).await;
    }
}

#[tokio::test]
async fn scale_out_survives_one_fault_in_any_certificate_call() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    let mut clean = scene.new_trial();
    clean.assert_runs_to_done("without faults").await;

    for call in CERTIFICATE_CALLS {
        let count = clean.calls[&call];
        assert!(count > 0, "{call:?} was never called");
        for n in 1..=count {
            for fault in every_fault() {
                assert_survives_fault(&scene, call, Which::Nth(n), fault).await;
            }
        }
    }
}

/// The installation of certificates on a new host breaks off halfway. It is finished if the operation
/// continues, and rolled back if that is undone.
#[tokio::test]
async fn interrupted_installation_is_finished_or_rolled_back() {
    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;
        let mut trial = scene.new_trial();
        interrupt_next_installation(&trial.world);
        let journal = TestJournal::default();
        let end = trial.run(&journal).await.unwrap();
        let end = if matches!(end, End::Stopped(_)) { trial.resume(&journal).await } else { end };
        trial.assert_done(&end, "interrupted");

        let mut trial = scene.new_trial();
        interrupt_next_installation(&trial.world);
        let journal = TestJournal::cancelling_at(&[(AFTER_INSTALLATION, Cancel::Undo)]);
        let end = trial.run(&journal).await.unwrap();
        trial.assert_undone(&end, "interrupted, then undone");
        let is_restore =
            |r: &Record| matches!(r, Record::Intent { act: Act::RestoreCertificates { .. }, .. });
        assert!(journal.all_records().await.iter().any(is_restore));
    }
}

/// The report says that certificates may have been replaced only if that is really unknown.
#[tokio::test]
async fn failure_report_says_whether_certificates_may_have_been_replaced() {
    const UNCHANGED: &str = "the certificates of host n5 are unchanged";
    const MAYBE_REPLACED: &str = "the certificates of host n5 may have been replaced; an undo restores them";
    #[derive(PartialEq)]
    enum FirstAttempt {
        Fails,
        StopsHalfway,
    }
    let fail = |kind| (Call::InstallCertificates, Which::All, Fault::Fail(kind));

    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;
        let failing_retries =
            (Call::InstallCertificates, Which::From(2), Fault::Fail(PortErrorKind::Malformed));
        // Only a lost connection or an interrupted first attempt leaves the result unknown.
        for (rule, first_attempt, expected, unexpected) in [
            (fail(PortErrorKind::Malformed), FirstAttempt::Fails, UNCHANGED, MAYBE_REPLACED),
            (fail(PortErrorKind::Unreachable), FirstAttempt::Fails, UNCHANGED, MAYBE_REPLACED),
            (fail(PortErrorKind::ConnectionLost), FirstAttempt::Fails, MAYBE_REPLACED, UNCHANGED),
            (failing_retries, FirstAttempt::StopsHalfway, MAYBE_REPLACED, UNCHANGED),
        ] {
            let mut trial = scene.new_trial();
            let is_interrupted = first_attempt == FirstAttempt::StopsHalfway;
            if is_interrupted {
                interrupt_next_installation(&trial.world);
            }

            let what = format!("{rule:?}");
            let end = trial.run_with_faults(&TestJournal::default(), &[rule]).await.unwrap();

            let End::Stopped(stopped) = end else { panic!("{what}: {end:?}") };
            let has = |line: &str| stopped.evidence.iter().any(|l| l == line);
            assert!(has(expected), "{what}: {stopped:?}");
            assert!(!has(unexpected), "{what}: {stopped:?}");
            assert_eq!(lists_temporary_files(&stopped), is_interrupted, "{what}: {stopped:?}");
        }
    }
}

/// Makes the next installation on the new host stop halfway, and leave temporary files.
fn interrupt_next_installation(world: &World) {
    world.cut_certificates(&HostName::new("n5"));
}

fn lists_temporary_files(stopped: &Stopped) -> bool {
    stopped
        .evidence
        .iter()
        .any(|l| l.starts_with("left behind: /tmp/kwdb-scale-") && l.ends_with(" on host n1"))
}

/// An undo that cannot restore the old certificates lists the temporary files left, since they may contain
/// private keys.
#[tokio::test]
async fn failed_undo_lists_the_temporary_files_left_behind() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    let mut trial = scene.new_trial();
    interrupt_next_installation(&trial.world);
    let journal = TestJournal::cancelling_at(&[(AFTER_INSTALLATION, Cancel::Undo)]);
    let restore_fails = (Call::RestoreCertificates, Which::All, Fault::Fail(PortErrorKind::Malformed));

    let end = trial.run_with_faults(&journal, &[restore_fails]).await.unwrap();

    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    assert_eq!(stopped.reason, StopReason::ActFailed, "{stopped:?}");
    assert!(lists_temporary_files(&stopped), "{stopped:?}");
}

/// An undo cannot restore the certificates of the unreachable new host n5, and stops. Once the user states
/// that the host is gone, the resumed undo skips it.
#[tokio::test]
async fn undo_ends_without_a_new_host_once_that_is_stated_to_be_gone() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    let mut trial = scene.new_trial();
    let journal = TestJournal::cancelling_at(&[(AFTER_INSTALLATION, Cancel::Undo)]);
    let restore_fails = [(Call::RestoreCertificates, Which::All, Fault::Fail(PortErrorKind::Unreachable))];
    let end = trial.run_with_faults(&journal, &restore_fails).await.unwrap();
    assert!(matches!(end, End::Stopped(_)), "{end:?}");

    trial.gone = vec!["n5".into()];
    let end = trial.run_with_faults(&journal.reopened(), &restore_fails).await.unwrap();
    let End::Undone(report) = end else { panic!("{end:?}") };
    assert!(report.iter().any(|line| line.contains("host n5") && line.contains("gone")), "{report:?}");
}

/// Returns the number of the record with the outcome of the first start. Records count from one.
fn number_of_start_outcome(records: &[Record]) -> usize {
    let is_start_intent = |r: &Record| matches!(r, Record::Intent { act: Act::Start { .. }, .. });
    let intent_number = records.iter().position(is_start_intent).unwrap() + 1;
    intent_number + 1
}

/// Once a start was attempted, the node may be running, so an undo keeps its certificates and reports that.
#[tokio::test]
async fn undo_after_a_failed_start_reports_that_certificates_remain() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::None).await;
    let start_fails = (Call::Start, Which::All, Fault::Fail(PortErrorKind::Other));

    // A first run finds the number of the record with the start's outcome.
    let journal = TestJournal::default();
    let end = scene.new_trial().run_with_faults(&journal, std::slice::from_ref(&start_fails)).await.unwrap();
    assert!(matches!(end, End::Stopped(_)), "{end:?}");
    let start_outcome = number_of_start_outcome(&journal.all_records().await);

    let journal = TestJournal::cancelling_at(&[(Moment::Record(start_outcome), Cancel::Undo)]);
    let mut trial = scene.new_trial();
    let end = trial.run_with_faults(&journal, &[start_fails]).await.unwrap();

    trial.assert_undone(&end, "after a start that failed");
    let End::Undone(report) = end else { panic!() };
    let certificates_remain = "made for host n5 stay there";
    assert!(report.iter().any(|l| l.contains(certificates_remain)), "{report:?}");
}

#[tokio::test]
async fn valid_existing_certificates_are_not_replaced() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    let mut trial = scene.new_trial();
    // The host had only root's certificate when the plan was made. Now it gets the node's too.
    let mut host = trial.world.host(&HostName::new("n5")).unwrap();
    host.node_certificate = true;
    trial.world.add_host(host);

    let journal = TestJournal::default();
    let end = trial.run(&journal).await.unwrap();

    trial.assert_done(&end, "the certificates are already valid");
    let is_installation = |r: &Record| matches!(r, Record::Intent { act: Act::Certify { .. }, .. });
    assert!(!journal.all_records().await.iter().any(is_installation));
}

/// Another user has started a node on the host since the plan was made. Its certificates must not be touched.
#[tokio::test]
async fn stops_if_a_node_was_started_on_the_host_after_planning() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    let mut trial = scene.new_trial();
    let host = trial.world.host(&HostName::new("n5")).unwrap();
    let join = trial.plan.gateways.iter().map(|g| g.address.clone()).collect();
    let start = host.node_start(trial.plan.start_mode.clone(), join);
    // The node starts just after the operation has begun.
    let at = trial.world.now() + std::time::Duration::from_millis(200);
    trial.world.at(at, move |cluster| {
        cluster.start_node(start).unwrap();
    });

    let end = trial.run(&TestJournal::default()).await.unwrap();

    trial.assert_no_rule_broken("somebody else's node");
    let End::Stopped(stopped) = end else { panic!("{end:?}") };
    // Either the first checks notice the node (`Refused`), or those of a later step (`GateClosed`).
    assert!(matches!(stopped.reason, StopReason::GateClosed | StopReason::Refused), "{stopped:?}");
}

const INSTALLATION_TAG: &str = "20260102T030405Z-0a1b2c3d-1";

/// A fake host of an abandoned operation.
#[derive(Clone, Debug, Default)]
struct AbandonedHost {
    facts: CertificateFacts,
    look_error: Option<PortErrorKind>,
    clean_error: Option<PortErrorKind>,
    /// True if the leftovers remain even after `clean` succeeds.
    keeps_leftovers: bool,
    cleaned: Arc<Mutex<Vec<CertifyHost>>>,
}

fn failing(kind: Option<PortErrorKind>) -> Result<(), PortError> {
    kind.map_or(Ok(()), |kind| Err(PortError::new(kind, "no answer")))
}

#[async_trait]
impl CertificateControl for AbandonedHost {
    async fn authority(&self, _members: &[HostName]) -> Result<AuthorityFacts, PortError> {
        unreachable!("a cleanup does not need the authority")
    }

    async fn look(&self, job: &CertifyHost) -> Result<CertificateFacts, PortError> {
        assert_eq!((job.tag.as_str(), &job.made), (INSTALLATION_TAG, &None));
        failing(self.look_error)?;
        let gone = !self.keeps_leftovers && !self.cleaned.lock().unwrap().is_empty();
        let leftovers = if gone { Vec::new() } else { self.facts.leftovers.clone() };
        Ok(CertificateFacts { leftovers, ..self.facts.clone() })
    }

    async fn install(&self, _job: &CertifyHost) -> Result<(), PortError> {
        unreachable!("a cleanup installs nothing")
    }

    async fn restore(&self, _job: &CertifyHost) -> Result<(), PortError> {
        unreachable!("a cleanup restores nothing")
    }

    async fn clean(&self, job: &CertifyHost) -> Result<(), PortError> {
        failing(self.clean_error)?;
        self.cleaned.lock().unwrap().push(job.clone());
        Ok(())
    }
}

/// Returns the record that certificates were put on `host`. Its tag is in the names of the temporary files.
fn certification_of(host: &HostName, tag: &str) -> Certification {
    Certification {
        host: host.clone(),
        method: Certificates::Archive,
        authority: "ab".repeat(32),
        tag: tag.to_owned(),
        fresh: true,
        made: Some("/etc/kaiwudb".to_owned()),
    }
}

/// Asserts that exactly `files` are left, for a reason that contains `part_of_reason`.
#[track_caller]
fn assert_left(remains: &Remains, files: &[&str], part_of_reason: &str) {
    let Remains::Left { what, why } = remains else { panic!("{remains:?}") };
    assert_eq!(what.as_slice(), files);
    assert!(why.contains(part_of_reason), "{remains:?}");
}

impl AbandonedHost {
    fn with(facts: &CertificateFacts) -> Self {
        Self { facts: facts.clone(), ..Self::default() }
    }

    fn successful_cleans(&self) -> usize {
        self.cleaned.lock().unwrap().len()
    }
}

/// An operation has put certificates on host n5, and no longer runs. `clean_certificates` removes its
/// temporary files there, and only reports anything else. `AbandonedHost` is a fake of that host.
#[tokio::test]
async fn cleanup_removes_temporary_files_and_reports_other_leftovers() {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    let n5 = HostName::new("n5");
    let mut ledger = Ledger::new(scene.new_trial().plan.clone());
    let now = Timestamp::UNIX_EPOCH;
    // An operation that installed no certificates has nothing to clean.
    assert!(clean_certificates(&ledger, &AbandonedHost::default(), now).await.is_empty());

    ledger.certified.insert(n5.clone(), certification_of(&n5, INSTALLATION_TAG));
    let clean =
        async |host: &AbandonedHost| clean_certificates(&ledger, host, now).await.remove(&n5).unwrap();

    let tidy = AbandonedHost::default();
    assert_eq!(clean(&tidy).await, Remains::Nothing);
    assert_eq!(tidy.successful_cleans(), 0);

    let path = format!("/etc/kaiwudb/certs.new-{INSTALLATION_TAG} on host n5");
    let temporary = CertificateFacts { leftovers: vec![path.clone()], ..CertificateFacts::default() };
    let untidy = AbandonedHost::with(&temporary);
    assert_eq!(clean(&untidy).await, Remains::Removed(vec![path.clone()]));
    assert_eq!(untidy.successful_cleans(), 1);

    // A resume or an undo still needs the files of an interrupted installation.
    let half_installed =
        AbandonedHost::with(&CertificateFacts { state: CertificateState::Half, ..temporary.clone() });
    assert_left(&clean(&half_installed).await, &[&path], "being installed");
    assert_eq!(half_installed.successful_cleans(), 0);

    // The archive is kept for the host's join.
    let present = vec!["kaiwudb_certs.tar.gz".to_owned()];
    let with_archive = AbandonedHost::with(&CertificateFacts { present, ..CertificateFacts::default() });
    assert_left(&clean(&with_archive).await, &["kaiwudb_certs.tar.gz on host n5"], "join");
    assert_eq!(with_archive.successful_cleans(), 0);

    let unreachable =
        AbandonedHost { look_error: Some(PortErrorKind::Unreachable), ..AbandonedHost::with(&temporary) };
    assert_left(&clean(&unreachable).await, &[], "could not be inspected: ");
    assert_eq!(unreachable.successful_cleans(), 0);

    let denying =
        AbandonedHost { clean_error: Some(PortErrorKind::Denied), ..AbandonedHost::with(&temporary) };
    assert_left(&clean(&denying).await, &[&path], "could not be removed: ");
    assert_eq!(denying.successful_cleans(), 0);

    // The removal reports success, but a second look still finds the file.
    let file_stays = AbandonedHost { keeps_leftovers: true, ..AbandonedHost::with(&temporary) };
    assert_left(&clean(&file_stays).await, &[&path], "still exists");
    assert_eq!(file_stays.successful_cleans(), 1);
}
