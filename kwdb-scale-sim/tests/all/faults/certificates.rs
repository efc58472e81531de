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
use super::scene::{CERTIFICATE_CALLS, Moment, OldCertificates, Scene, TestJournal, Trial};
use crate::property::sweep;

/// The first four records are: begun, admitted, the intent to install certificates, and its outcome.
const AFTER_INSTALLATION: Moment = Moment::Record(5);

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
            for fault in sweep(every_fault()) {
                assert_survives_fault(&scene, call, Which::Nth(n), fault).await;
            }
        }
    }
}

#[tokio::test]
async fn interrupted_installation_is_finished_if_the_operation_continues() {
    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;
        let mut trial = scene.new_trial();
        interrupt_next_installation(&trial.world);
        let journal = TestJournal::default();

        let end = trial.run(&journal).await.unwrap();
        // The operation may either carry on by itself or need a resume.
        let end = if matches!(end, End::Stopped(_)) { trial.resume(&journal).await } else { end };
        trial.assert_done(&end, "interrupted");
    }
}

#[tokio::test]
async fn interrupted_installation_is_rolled_back_by_an_undo() {
    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;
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

const UNCHANGED: &str = "the certificates of host n5 are unchanged";
const MAYBE_REPLACED: &str = "the certificates of host n5 may have been replaced; an undo restores them";

async fn run_with_failing_installation(mut trial: Trial, failing: Which, kind: PortErrorKind) -> Stopped {
    let fault = (Call::InstallCertificates, failing, Fault::Fail(kind));
    let end = trial.run_with_faults(&TestJournal::default(), &[fault]).await.unwrap();
    let End::Stopped(stopped) = end else { panic!("{kind:?}: {end:?}") };
    stopped
}

fn reports(stopped: &Stopped, line: &str) -> bool {
    stopped.evidence.iter().any(|evidence| evidence == line)
}

/// Every attempt to install fails before it writes a file, with an error that leaves no doubt of that.
#[tokio::test]
async fn installation_that_certainly_failed_reports_unchanged_certificates() {
    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;

        for kind in [PortErrorKind::Malformed, PortErrorKind::Unreachable] {
            let stopped = run_with_failing_installation(scene.new_trial(), Which::All, kind).await;

            assert!(reports(&stopped, UNCHANGED), "{kind:?}: {stopped:?}");
            assert!(!reports(&stopped, MAYBE_REPLACED), "{kind:?}: {stopped:?}");
            assert!(!lists_temporary_files(&stopped), "{kind:?}: {stopped:?}");
        }
    }
}

/// Every attempt to install fails before it writes a file, but the operation cannot know that.
#[tokio::test]
async fn lost_connection_reports_that_certificates_may_have_been_replaced() {
    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;

        let stopped =
            run_with_failing_installation(scene.new_trial(), Which::All, PortErrorKind::ConnectionLost).await;

        assert!(reports(&stopped, MAYBE_REPLACED), "{stopped:?}");
        assert!(!reports(&stopped, UNCHANGED), "{stopped:?}");
        assert!(!lists_temporary_files(&stopped), "{stopped:?}");
    }
}

/// The first attempt stops halfway and leaves temporary files. Every retry fails.
#[tokio::test]
async fn interrupted_installation_reports_that_certificates_may_have_been_replaced() {
    for old in [OldCertificates::None, OldCertificates::RootOnly] {
        let scene = Scene::scale_out_issuing_certificates(old).await;
        let trial = scene.new_trial();
        interrupt_next_installation(&trial.world);
        let retries = Which::From(2);

        let stopped = run_with_failing_installation(trial, retries, PortErrorKind::Malformed).await;

        assert!(reports(&stopped, MAYBE_REPLACED), "{stopped:?}");
        assert!(!reports(&stopped, UNCHANGED), "{stopped:?}");
        assert!(lists_temporary_files(&stopped), "{stopped:?}");
    }
}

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

#[track_caller]
fn assert_files_left_because(remains: &Remains, files: &[&str], part_of_reason: &str) {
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

async fn ledger_before_installation() -> Ledger {
    let scene = Scene::scale_out_issuing_certificates(OldCertificates::RootOnly).await;
    Ledger::new(scene.new_trial().plan.clone())
}

/// Cleans up after an operation that has put certificates on n5, and no longer runs. `host` is a fake of n5.
async fn clean_up_after_installation(host: &AbandonedHost) -> Remains {
    let n5 = HostName::new("n5");
    let mut ledger = ledger_before_installation().await;
    ledger.certified.insert(n5.clone(), certification_of(&n5, INSTALLATION_TAG));

    clean_certificates(&ledger, host, Timestamp::UNIX_EPOCH).await.remove(&n5).unwrap()
}

fn temporary_file() -> String {
    format!("/etc/kaiwudb/certs.new-{INSTALLATION_TAG} on host n5")
}

fn host_with_temporary_file() -> AbandonedHost {
    AbandonedHost::with(&CertificateFacts {
        leftovers: vec![temporary_file()],
        ..CertificateFacts::default()
    })
}

#[tokio::test]
async fn cleanup_reports_nothing_if_no_certificates_were_installed() {
    let ledger = ledger_before_installation().await;
    let now = Timestamp::UNIX_EPOCH;

    assert!(clean_certificates(&ledger, &AbandonedHost::default(), now).await.is_empty());
}

#[tokio::test]
async fn cleanup_leaves_a_host_without_temporary_files_alone() {
    let tidy = AbandonedHost::default();
    assert_eq!(clean_up_after_installation(&tidy).await, Remains::Nothing);
    assert_eq!(tidy.successful_cleans(), 0);
}

#[tokio::test]
async fn cleanup_removes_a_temporary_file() {
    let untidy = host_with_temporary_file();
    assert_eq!(clean_up_after_installation(&untidy).await, Remains::Removed(vec![temporary_file()]));
    assert_eq!(untidy.successful_cleans(), 1);
}

/// A resume or an undo still needs these files.
#[tokio::test]
async fn cleanup_keeps_the_files_of_an_interrupted_installation() {
    let mut half_installed = host_with_temporary_file();
    half_installed.facts.state = CertificateState::Half;

    let remains = clean_up_after_installation(&half_installed).await;

    assert_files_left_because(&remains, &[&temporary_file()], "being installed");
    assert_eq!(half_installed.successful_cleans(), 0);
}

#[tokio::test]
async fn cleanup_keeps_the_archive_that_the_host_needs_to_join() {
    let present = vec!["kaiwudb_certs.tar.gz".to_owned()];
    let with_archive = AbandonedHost::with(&CertificateFacts { present, ..CertificateFacts::default() });

    let remains = clean_up_after_installation(&with_archive).await;

    let part_of_reason = "join";
    assert_files_left_because(&remains, &["kaiwudb_certs.tar.gz on host n5"], part_of_reason);
    assert_eq!(with_archive.successful_cleans(), 0);
}

#[tokio::test]
async fn cleanup_reports_a_host_that_it_cannot_inspect() {
    let unreachable =
        AbandonedHost { look_error: Some(PortErrorKind::Unreachable), ..host_with_temporary_file() };

    let remains = clean_up_after_installation(&unreachable).await;

    let no_known_files = [];
    assert_files_left_because(&remains, &no_known_files, "could not be inspected: ");
    assert_eq!(unreachable.successful_cleans(), 0);
}

#[tokio::test]
async fn cleanup_reports_a_file_that_it_may_not_remove() {
    let denying = AbandonedHost { clean_error: Some(PortErrorKind::Denied), ..host_with_temporary_file() };

    let remains = clean_up_after_installation(&denying).await;

    assert_files_left_because(&remains, &[&temporary_file()], "could not be removed: ");
    assert_eq!(denying.successful_cleans(), 0);
}

#[tokio::test]
async fn cleanup_reports_a_file_that_outlives_its_removal() {
    // The removal reports success, but a second look still finds the file.
    let file_stays = AbandonedHost { keeps_leftovers: true, ..host_with_temporary_file() };

    let remains = clean_up_after_installation(&file_stays).await;

    assert_files_left_because(&remains, &[&temporary_file()], "still exists");
    assert_eq!(file_stays.successful_cleans(), 1);
}
