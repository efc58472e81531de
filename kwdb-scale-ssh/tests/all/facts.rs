//! Tests the inspection of a host through a real sshd.

use crate::idle_time::{PATIENCE, count_only_idle_time, without_deadlines};
use crate::{DEFAULT_CONFIG, sshd};

use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::SignedDuration;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::{ClockOffset, HostFacts};
use kwdb_scale_core::kwbase::{Kwbase, KwbaseHost, Security, StoreSpec};
use kwdb_scale_core::ports::{Clock, NodeLifecycle, PortErrorKind, PortState, StoreContent, async_trait};
use kwdb_scale_core::topology::Address;
use kwdb_scale_ssh::SshTransport;
use sshd::{Sshd, installed, n1, until, user};
use tokio::time::Instant;

/// A clock for the operator that runs behind the system clock by the given duration.
#[derive(Debug)]
struct LaggingClock(Mutex<SignedDuration>);

impl LaggingClock {
    fn behind_by(lag: SignedDuration) -> Arc<Self> {
        Arc::new(Self(Mutex::new(lag)))
    }

    fn advance(&self, time: SignedDuration) {
        *self.0.lock().unwrap() -= time;
    }
}

#[async_trait]
impl Clock for LaggingClock {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::now() - *self.0.lock().unwrap()
    }

    async fn sleep_until(&self, _: jiff::Timestamp) {}
}

fn accurate_clock() -> Arc<LaggingClock> {
    LaggingClock::behind_by(SignedDuration::ZERO)
}

/// Writes a `kwbase` that reports V3.2.1, unless it inherits `KWBASE_LEFT_OVER` from the login.
fn write_fake_kwbase(path: &std::path::Path) {
    let script = r#"#!/bin/sh
echo "KaiwuDB Version:  V3.2.1${KWBASE_LEFT_OVER}"
"#;
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    kwdb_scale_sim::programs::write_program(path, script, 0o755).unwrap();
}

#[tokio::test]
#[ignore = "needs sshd"]
async fn a_host_is_inspected_over_ssh() {
    let Some(program) = installed() else { return };
    // At this level sshd logs every session.
    let sshd = Sshd::start(&program, "LogLevel VERBOSE");
    let hosts = install_fake_node(&sshd);

    let facts = hosts.inspect(&n1()).await.unwrap();

    assert_facts_describe_the_fake_node(facts);
    assert_each_inspection_takes_one_session(&sshd, &hosts).await;
    assert_host_tells_open_ports_from_closed_ones(&sshd, &hosts).await;
    assert_no_temporary_file_is_left(&sshd);
}

async fn assert_each_inspection_takes_one_session(sshd: &Sshd, hosts: &Kwbase<SshTransport>) {
    assert_sessions_on_one_connection(sshd, 1).await;

    hosts.inspect(&n1()).await.unwrap();
    assert_sessions_on_one_connection(sshd, 2).await;
}

/// Writes a fake `kwbase` and certificates for 127.0.0.1, and returns an adapter that knows the host as n1.
fn install_fake_node(sshd: &Sshd) -> Kwbase<SshTransport> {
    let kwbase = sshd.path("bin/kwbase");
    write_fake_kwbase(&kwbase);
    let certs = sshd.path("certs");
    kwdb_scale_sim::certs::create(&certs, &["127.0.0.1"], &["root"]).unwrap();

    let mut host = KwbaseHost::new(n1(), Security::Certs { certs_dir: certs.to_str().unwrap().into() });
    host.program = kwbase.to_str().unwrap().into();
    host.listen_addr = Some(Address::new(format!("127.0.0.1:{}", sshd.port)));
    // This directory does not exist, and its name needs quoting.
    host.stores = vec![StoreSpec::new(sshd.path("it's a $(store)").to_str().unwrap())];
    Kwbase::new(Arc::new(sshd.transport()), [host]).unwrap().with_clock(accurate_clock())
}

async fn assert_sessions_on_one_connection(sshd: &Sshd, expected: usize) {
    let sessions = || sshd.log().matches("Starting session: ").count();
    until("sshd has logged the session", async || (sessions() >= expected).then_some(())).await;
    assert_eq!(sessions(), expected, "{}", sshd.log());
    assert_eq!(sshd.log().matches("Accepted publickey").count(), 1, "{}", sshd.log());
}

fn assert_facts_describe_the_fake_node(facts: HostFacts) {
    assert_eq!(facts.build, Fact::Known("V3.2.1".into()), "what the fake kwbase prints");
    assert_eq!(facts.stores[0].content, Fact::Known(StoreContent::Absent));
    assert_eq!(facts.can_authenticate, Fact::Known(true));
    // The node's `listen_addr` is the port of the sshd, so that one port is in use.
    assert_eq!(facts.listening.known().unwrap().len(), 1);

    let machine = facts.machine.unwrap();
    assert_eq!(machine.user, Fact::Known(user()));
    let dir = machine.certificates.known().unwrap().as_ref().unwrap();
    let ca = dir.certificate("ca.crt");
    let node = dir.certificate("node.crt");
    assert!(node.known().unwrap().names_as_issuer(ca.known().unwrap()));
    assert!(node.known().unwrap().is_for("127.0.0.1"));
    let key_file = dir.file("node.key").unwrap();
    assert_eq!(key_file.mode, 0o600);
    assert!(key_file.certificate.is_none());

    // Both sides use the same clock, so the measured offset must be within the round-trip uncertainty.
    let clock = machine.clock.known().unwrap();
    assert!(clock.offset.abs() <= clock.uncertainty, "{clock:?}");
}

async fn assert_host_tells_open_ports_from_closed_ones(sshd: &Sshd, hosts: &Kwbase<SshTransport>) {
    // The host reaches the port of its own sshd, and finds port 1 closed.
    let to = [Address::new(format!("127.0.0.1:{}", sshd.port)), Address::new("127.0.0.1:1")];
    let reached = hosts.reach(&n1(), &to, PATIENCE).await.unwrap();
    assert_eq!(reached, [Fact::Known(PortState::Open), Fact::Known(PortState::Closed)]);
}

fn assert_no_temporary_file_is_left(sshd: &Sshd) {
    let left: Vec<_> = std::fs::read_dir(sshd.dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| !name.to_str().unwrap().starts_with(".kwdb-scale")), "{left:?}");
}

/// One inspection and eight probes share one connection attempt of 2 s. With an attempt each, they would take
/// 18 s.
#[tokio::test]
#[ignore = "needs sshd"]
async fn concurrent_requests_to_a_hung_host_share_one_timeout() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let host = KwbaseHost::new(n1(), Security::Insecure);
    let ssh = sshd::transport(sshd.host().connect_timeout(Duration::from_secs(2)));
    let hosts = Kwbase::new(Arc::new(ssh), [host]).unwrap().with_clock(accurate_clock());

    sshd.suspend();
    count_only_idle_time();
    // `reach` probes these eight addresses from the host. The first is open; the others are arbitrary.
    let addresses = [sshd.port, 1, 2, 3, 4, 5, 6, 7].map(|port| Address::new(format!("127.0.0.1:{port}")));
    let begun = Instant::now();
    let name = n1();
    let (facts, port_states) =
        tokio::join!(hosts.inspect(&name), hosts.reach(&name, &addresses, Duration::from_secs(1)));
    let took = begun.elapsed();
    sshd.resume();

    assert!(took < Duration::from_secs(6), "{took:?}");
    let error = facts.unwrap_err();
    assert_eq!(error.kind(), PortErrorKind::Unreachable);
    assert!(error.chain().contains("did not answer"), "{}", error.chain());
    assert_eq!(port_states.unwrap(), vec![Fact::Unknown(error.chain()); addresses.len()]);

    // A later request makes a new attempt, for which sshd may take its time.
    let port_states = without_deadlines(hosts.reach(&n1(), &addresses[..1], PATIENCE)).await.unwrap();
    assert_eq!(port_states, [Fact::Known(PortState::Open)]);
}

/// An inspection reads the host's clock with a command, so the measured offset is uncertain by that command's
/// duration. If the time to connect counted too, a slow connection would hide the offset.
#[tokio::test]
#[ignore = "needs sshd"]
async fn the_time_to_connect_does_not_blur_the_clock_offset() {
    let Some(program) = installed() else { return };
    let sshd = Sshd::start(&program, DEFAULT_CONFIG);
    let time_to_connect = SignedDuration::from_hours(24);

    for offset in [1, -1].map(SignedDuration::from_hours) {
        // Once the time to connect has passed on our clock, the host's clock is ahead of it by `offset`.
        let clock = LaggingClock::behind_by(offset + time_to_connect);
        let host = KwbaseHost::new(n1(), Security::Insecure);
        let hosts = Kwbase::new(Arc::new(sshd.transport()), [host]).unwrap().with_clock(clock.clone());

        sshd.suspend();
        let answer_a_day_later = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            clock.advance(time_to_connect);
            sshd.resume();
        };
        let name = n1();
        let (facts, ()) = tokio::join!(hosts.inspect(&name), answer_a_day_later);

        let measured = *facts.unwrap().machine.unwrap().clock.known().unwrap();
        assert!((measured.offset - offset).abs() <= measured.uncertainty, "{measured:?} for {offset:?}");
        // Even after subtracting the uncertainty, the host's clock differs from ours.
        assert!(measured.surely_from(ClockOffset::OPERATOR).is_positive(), "{measured:?} for {offset:?}");
    }
}
