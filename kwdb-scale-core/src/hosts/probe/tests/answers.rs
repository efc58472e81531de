//! Tests of parsing complete and damaged replies.

use proptest::prelude::*;

use super::*;
use crate::hosts::probe::MayRoot;
use crate::testing::property;

/// Parses the sample reply with further facts, each a key and its value.
fn sample_machine_with(question: &Question, facts: &[&str]) -> Machine {
    let items: String = facts.iter().map(|fact| format!("K{fact}|")).collect();
    let reply = SAMPLE_REPLY.replace("Kproc-looked", &format!("{items}Kproc-looked"));
    parse_reply(question, &reply.replace('|', "\0")).machine
}

fn sample_machine() -> Machine {
    sample_machine_with(&question(), &[])
}

#[test]
fn a_process_listens_where_its_old_address_flags_say() {
    let node = node_cmdline(7, &["--host=10.0.0.7", "--port=36257"]);

    let machine = sample_machine_with(&question(), &[&format!("nodes {node}")]);

    let process = machine.processes.known().unwrap().iter().find(|process| process.pid == 7).unwrap();
    assert_eq!(process.listen_addr, Some("10.0.0.7:36257".into()));
}

#[test]
fn a_process_is_reported_with_its_unit_or_container() {
    let id = "0123456789abcdef".repeat(4);
    let node = |pid: u32, store: &str| node_cmdline(pid, &[&format!("--store={store}")]) + "\n";
    // The probe also reads /dev/null, so that file names are printed even if there is only one node.
    let nodes = [node(7, "/a"), node(8, "/b"), node(9, "/c"), "==> /dev/null <==".to_owned()].join("\n");

    let machine = sample_machine_with(
        &question(),
        &[&format!("nodes {nodes}"), "of-unit 7 kw.service", &format!("in-container 8 {id}")],
    );

    let [of_unit, in_container, plain] = &machine.processes.known().unwrap()[..] else {
        panic!("{machine:?}")
    };
    for (process, pid, store) in [(of_unit, 7, "/a"), (in_container, 8, "/b"), (plain, 9, "/c")] {
        assert_eq!((process.pid, &*process.stores.concat()), (pid, store));
    }
    assert_eq!((of_unit.unit.as_deref(), of_unit.container.as_deref()), (Some("kw.service"), None));
    assert_eq!((in_container.unit.as_deref(), in_container.container.as_deref()), (None, Some(&*id)));
    assert_eq!((plain.unit.as_deref(), plain.container.as_deref()), (None, None));
}

/// The reply of a host that KWDB's installer has set up, with `|` for NUL.
pub(super) const SAMPLE_REPLY: &str = "\
    Kclock 100.25|\
    Kos-ID debian|Kos-VERSION_ID 12|Kkernel 6.1|Karch x86_64|\
    Kuser ops|Ksudo no|\
    Kmode-state there|Kmode bare|Kmode multi-replication|Kmode /usr/local/kaiwudb|Kmode /data|\
    Kmode 26257|Kmode 8080|Kmode kaiwudb|Kmode tls|Kmode false|Kmode 10.0.0.4|\
    Knode-state there|Knode 10.0.0.1 10.0.0.2|Knode 22|Knode root|\
    Kdeploy-looked yes|\
    Kunit-state denied|\
    Kcontainer-absent none|\
    Kmaps 65530|\
    Kleft-looked yes|\
    Sabsent|\
    Kversion-state 0|Kversion KaiwuDB Version: V3.2.1|\
    T|L0100007F:6691|L00000000000000000000000001000000:1F90|L0000000000000000FFFF00000400000A:6A79|\
    Kspace /dev/a b 1000 10 500 2% /data x|\
    Kwrite yes /data|\
    Ksession-files 1024 unlimited|Ksession-memory 65536 x|\
    Kproc-looked yes|\
    E|Kclock 100.75|Z0|";

pub(super) fn question() -> Question {
    Question {
        program: "/usr/local/kaiwudb/bin/kwbase".into(),
        prefix: Vec::new(),
        owner: Owner::Quit,
        described: None,
        dns_name: None,
        binds: Vec::new(),
        output_dir: None,
        creates_output_dir: false,
        certs_dir: None,
        authority_key: None,
        directories: vec![("/data".into(), DirectoryUse::Store)],
        also: None,
        cluster: None,
        may_root: MayRoot::Ask,
    }
}

#[test]
fn space_that_is_neither_used_nor_available_is_reserved() {
    let setup = parse_reply(&question(), &SAMPLE_REPLY.replace('|', "\0")).setup;

    // The sample's file system, in KiB.
    let size = 1000;
    let used = 10;
    let available = 500;
    assert_eq!(setup.reserved_bytes.get("/data x"), Some(&((size - used - available) * 1024)));
}

/// The sample is from Debian 12, with a multi-replica installation that has two peers.
#[test]
fn the_system_and_the_installers_records_are_parsed() {
    let machine = sample_machine();

    assert_eq!(machine.system.known().unwrap().to_string(), "debian 12 x86_64 kernel 6.1");
    assert_eq!(machine.installed.known().unwrap().as_ref().unwrap().start_mode, StartMode::MultiReplica);
    assert_eq!(machine.peers.known().unwrap().as_ref().unwrap().addresses.len(), 2, "10.0.0.1 and 10.0.0.2");
}

#[test]
fn the_unit_is_unknown_if_systemctl_was_denied() {
    assert!(SAMPLE_REPLY.contains("unit-state denied"));
    assert!(sample_machine().unit.why_unknown().is_some());
}

/// The sample has an IPv4-mapped, an IPv4 and an IPv6 socket, in the form of /proc/net/tcp: `0100007F:6691`.
#[test]
fn listening_sockets_are_decoded_from_hexadecimal() {
    let machine = sample_machine();

    let ports: Vec<String> =
        machine.ports.known().unwrap().iter().map(|l| format!("{} {}", l.ip, l.port)).collect();
    assert_eq!(ports, ["10.0.0.4 27257", "127.0.0.1 26257", "::1 8080"]);
}

/// The sample's line is `/dev/a b 1000 10 500 2% /data x`.
#[test]
fn a_line_of_df_is_parsed_even_if_its_paths_have_spaces() {
    let machine = sample_machine();

    let space = machine.file_systems[0].space.known().unwrap();
    assert_eq!((space.source.as_str(), space.mount.as_str()), ("/dev/a b", "/data x"));
    // `df` has reported 1000 KiB, of which 500 are available.
    assert_eq!((space.size, space.free), (1000 * 1024, 500 * 1024));
}

/// The sample has `1024 unlimited` for open files, and `65536 x` for locked memory.
#[test]
fn a_limit_is_known_only_if_both_of_its_values_are_valid() {
    let machine = sample_machine();

    assert_eq!(machine.limits.open_files, Fact::Known(Limit { soft: Some(1024), hard: None }));
    assert!(machine.limits.locked_memory.known().is_none());
}

/// Returns the offset of a host's clock from its readings at the start and the end of a probe. `round_trip`
/// has the seconds at which the operator sent the probe and got its reply.
fn clock_offset(round_trip: std::ops::Range<i64>, [first, last]: [&str; 2]) -> Fact<ClockOffset> {
    let second = |s: i64| jiff::Timestamp::from_second(s).unwrap();
    let trip = RoundTrip { sent: second(round_trip.start), answered: second(round_trip.end) };
    let reply = SAMPLE_REPLY.replace("100.25", first).replace("100.75", last).replace('|', "\0");
    read(&question(), &reply, NO_STDERR, Some(trip)).machine.clock
}

/// The operator sends the probe at second 90, and has its reply at second 92. The host reads its own clock at
/// the start and at the end of the probe.
#[test]
fn the_round_trip_bounds_the_offset_of_a_hosts_clock() {
    let round_trip = 90..92;
    let host_readings = ["100.25", "100.75"];

    let clock = *clock_offset(round_trip, host_readings).known().unwrap();

    // The host is at least 100.75 - 92 = 8.75 s ahead, and at most 100.25 - 90 = 10.25 s.
    // The offset is the middle of these bounds.
    assert_eq!(clock.offset, SignedDuration::from_millis(9_500));
    assert_eq!(clock.uncertainty, SignedDuration::from_millis(750));
    let smallest_possible_offset = clock.surely_from(ClockOffset::OPERATOR);
    assert_eq!(smallest_possible_offset, SignedDuration::from_millis(8_750));
}

#[test]
fn clock_readings_in_whole_seconds_are_less_certain() {
    let round_trip = 90..92;
    // A `date` without nanoseconds prints `%N` or nothing.
    let host_readings = ["100.%N", "100."];

    let clock = *clock_offset(round_trip, host_readings).known().unwrap();

    // Whole seconds widen the round trip of 2 s to 3 s, and the uncertainty is half of that.
    assert_eq!(clock.uncertainty, SignedDuration::from_millis(1_500));
}

#[test]
fn the_clock_offset_is_unknown_if_the_readings_are_further_apart_than_the_round_trip() {
    let round_trip = 90..92;
    let host_readings = ["50.0", "100.75"];

    assert!(clock_offset(round_trip, host_readings).known().is_none());
}

const IPV6_LOOPBACK: &str = "address6 00000000000000000000000000000001";
const LISTEN_ADDRESSES: [&str; 6] =
    ["10.0.0.7:26257", "10.0.0.8:8080", "127.0.0.5:1", "[::1]:1", "[::ffff:10.0.0.8]:1", "[::2]"];

fn listening_at(addresses: &[&str]) -> Question {
    Question { binds: addresses.iter().copied().map(Address::new).collect(), ..question() }
}

#[test]
fn listen_addresses_that_the_machine_lacks_are_found() {
    let valid = ["address 127.0.0.0/8", "address 10.0.0.8/32", IPV6_LOOPBACK];
    let malformed = ["address x", "address 10.0.0.9/33", "address6 1"];

    let machine = sample_machine_with(&listening_at(&LISTEN_ADDRESSES), &[valid, malformed].concat());

    let addresses: Vec<String> = machine.addresses.known().unwrap().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.0.0.8", "127.0.0.0/8", "::1"]);
    // The other listen addresses are 10.0.0.8, also in its IPv6 form, 127.0.0.5 and ::1.
    assert_eq!(machine.cannot_bind(), [&Address::new("10.0.0.7:26257"), &Address::new("[::2]")]);
}

/// IPv4 addresses come from /proc/net/fib_trie.
#[test]
fn no_listen_address_is_rejected_if_the_ipv4_addresses_are_unknown() {
    let machine = sample_machine_with(&listening_at(&LISTEN_ADDRESSES), &[IPV6_LOOPBACK, "address6 1"]);

    assert!(machine.cannot_bind().is_empty());
    assert!(machine.unknowns().contains(&"addresses: the host has no /proc/net/fib_trie".to_owned()));
}

/// The probe reports these networks if `ip_nonlocal_bind` is set.
#[test]
fn no_listen_address_is_rejected_if_the_machine_can_bind_any() {
    let machine =
        sample_machine_with(&listening_at(&LISTEN_ADDRESSES), &["address 0.0.0.0/0", "address ::/0"]);
    assert!(machine.cannot_bind().is_empty());
}

#[test]
fn a_truncated_reply_leaves_every_fact_unknown() {
    let whole = SAMPLE_REPLY.replace('|', "\0");

    for end in 0..whole.len() {
        let found = parse_reply(&question(), &whole[..end]);
        assert!(found.build.known().is_none() && found.stores[0].content.known().is_none(), "{end}");
        assert!(found.machine.user.known().is_none() && found.machine.ports.known().is_none(), "{end}");
        assert_eq!(found.machine.processes.why_unknown(), Some("the answer of the host was cut off"));
        assert_eq!(found.also.why_unknown(), Some("the answer of the host was cut off"));
    }

    assert!(parse_reply(&question(), &whole).machine.user.known().is_some());
}

/// With `noexec` in sudoers, only the shell's own commands work.
#[test]
fn host_that_starts_no_program_fails_with_its_own_error() {
    let stdout = "Kclock |Kos-ID debian|Kuser |Ksudo no|Kuse-looked yes|Z126|".replace('|', "\0");
    let behind_prefix = Question { prefix: vec!["docker".to_owned()], ..question() };

    for question in [question(), behind_prefix] {
        let found = read(&question, &stdout, "sh: 9: id: Permission denied\n", NO_ROUND_TRIP);

        for why in [found.setup.failure.as_deref(), found.build.why_unknown(), found.users.why_unknown()] {
            assert!(why.unwrap().ends_with("id: Permission denied"), "{why:?}");
        }
    }
}

#[test]
fn stopped_container_is_no_failure_of_its_host() {
    let stdout = "Kuser root|Ksudo yes|Kuse-looked yes|Z1|".replace('|', "\0");
    let question = Question { prefix: vec!["docker".to_owned()], ..question() };

    let found = read(&question, &stdout, "container is not running", NO_ROUND_TRIP);

    assert_eq!(found.setup.failure, None);
    assert_eq!(found.machine.user, Fact::Known("root".to_owned()));
}

/// Draws replies that mix real items with random ones of a similar form.
fn mangled() -> impl Strategy<Value = String> {
    let items: Vec<String> = SAMPLE_REPLY.split_terminator('|').map(str::to_owned).collect();
    let item = prop_oneof![
        4 => proptest::sample::select(items),
        1 => "[KSNCTLEXZ][a-z-]{0,12} ?[^\0]{0,12}",
        1 => "K(clock|mode|unit|container|space|write|cert|pem|left|nodes|owners|limits|session-files|version) [^\0]{0,20}",
        1 => "L[0-9A-F\u{e9}]{0,36}:[0-9A-F]{0,5}",
        1 => "K(cert [0-9]{1,12} r [0-9]{1,22} x|left 9 |nodes ==> /proc/[0-9]{1,12}/x <==\n[a-z]?\nstart|clock [0-9]{1,22}\\.[0-9]{0,12})",
    ];
    proptest::collection::vec(item, 0..40).prop_map(|items| items.iter().map(|i| format!("{i}\0")).collect())
}

proptest! {
    #![proptest_config(property::config(256))]

    #[test]
    fn any_reply_gives_a_well_formed_report(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
        items in mangled(),
        secure in any::<bool>(),
        is_complete in any::<bool>(),
    ) {
        let mut question = question();
        question.certs_dir = secure.then(|| "/certs".to_owned());
        let trip = RoundTrip { sent: jiff::Timestamp::MIN, answered: jiff::Timestamp::MAX };
        // The reply ends either as a complete one does, or with a failure of the probe's inner part.
        let end = if is_complete { "E\0Kclock 5.5\0Z0\0" } else { "Z1\0" };

        for text in [String::from_utf8_lossy(&bytes).into_owned(), items.clone(), format!("{items}{end}")] {
            let found = read(&question, &text, &text, Some(trip));
            // The question has one store, /data, which gets a result whatever the input. Its time-series
            // directory is listed only if it seems to be on another mount.
            prop_assert_eq!(found.stores.len(), 1);
            let directories: Vec<&str> = found.machine.file_systems.iter().map(|f| &*f.directory).collect();
            prop_assert!(matches!(directories[..], ["/data"] | ["/data", "/data/tsdb"]));
            // Listing the unknown facts must not panic.
            let _ = found.machine.unknowns();
            // A reply without a final NUL was cut off.
            if !text.ends_with('\0') {
                prop_assert!(found.build.known().is_none());
            }
        }
    }
}

#[test]
fn mutated_replies_cause_no_panic() {
    // The second sample also reaches the parsers of units, containers and processes. `|` stands for NUL.
    let unit = "Kunit-state there|Kunit LoadState=loaded|Kunit ActiveState=active|Kunit MainPID=7|\
        Kunit ExecStart={ argv[]=/k/kwbase start $A ; pid=7 }|Kunit LimitNOFILE=1024|\
        Kenvironment-file A=-s d";
    let container = r#"Kcontainer docker running kwdb "sh" ["-c","kwbase start $A"] ["A=-s d"]"#;
    let process = format!("Knodes {}\n|Kdirectory 7 /a", node_cmdline(7, &["--store=d"]));
    let running = SAMPLE_REPLY
        .replace("Kunit-state denied", unit)
        .replace("Kcontainer-absent none", container)
        .replace("Kproc-looked", &format!("{process}|Kproc-looked"));

    let trip = RoundTrip { sent: jiff::Timestamp::UNIX_EPOCH, answered: jiff::Timestamp::UNIX_EPOCH };
    let question = Question { certs_dir: Some("/certs".into()), ..question() };

    crate::testing::mutation::survives(&[SAMPLE_REPLY, &running], |text| {
        read(&question, &text.replace('|', "\0"), text, Some(trip));
    });
}

fn start_line_of_unit_working_in(dir: &str, command: &str) -> StartLine {
    let unit = format!(
        "Kunit-state there|Kunit LoadState=loaded|Kunit ActiveState=inactive|Kunit WorkingDirectory={dir}|\
         Kunit MainPID=0|Kunit ExecStart={{ argv[]={command} ; pid=0 }}"
    );
    // These items replace the unit of the sample. `|` stands for the NUL after an item.
    let reply = SAMPLE_REPLY.replace("Kunit-state denied", &unit).replace('|', "\0");

    let unit = parse_reply(&question(), &reply).machine.unit;
    let Fact::Known(Some(unit)) = unit else { panic!("{unit:?}") };
    unit.starts.unwrap()
}

#[test]
fn paths_of_a_unit_are_resolved_against_its_working_directory() {
    // Without `--store`, kwbase uses `kwbase-data`.
    for (command, stores, certs) in [
        ("/k/kwbase start --certs-dir=certs", "/srv/db/kwbase-data", "/srv/db/certs"),
        ("/k/kwbase start -s ../data --certs-dir=/certs", "/srv/data", "/certs"),
        // A shell may change the directory, so nothing is resolved.
        ("/bin/sh -c cd /other && /k/kwbase start --certs-dir=certs", "", "certs"),
    ] {
        let line = start_line_of_unit_working_in("/srv/db", command);
        assert_eq!((&*line.stores.concat(), line.certs_dir.as_deref()), (stores, Some(certs)));
    }
}
