//! `kwscale exec` against real SSH servers: output, exit codes, rounds, sshd's limits, and malicious input.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use kwdb_scale_sim::process::refusing_address;
use rustix::process::Signal;
use serde_json::Value;

use crate::sshd::{self, Sshd};
use crate::support::{Case, FAILED, Out, REFUSED, Running, USAGE};

const BOTH_HOSTS: &str = r"# both
127.0.0.1 # the first
127.0.0.2
";

/// An sshd, with the hosts files and key files for it.
struct Fleet<'a> {
    case: &'a Case,
    server: Sshd,
}

impl<'a> Fleet<'a> {
    fn start(case: &'a Case, sshd: &Path) -> Self {
        Self::start_with(case, sshd, &[], "")
    }

    /// Starts an sshd that listens on 127.0.0.1 and on the loopback `addresses`. The `extra` lines come first
    /// in its configuration.
    fn start_with(case: &'a Case, sshd: &Path, addresses: &[String], extra: &str) -> Self {
        let listen = addresses.iter().map(|a| format!("ListenAddress {a}\n")).collect::<String>();
        let server = Sshd::start(sshd, &format!("{extra}\n{listen}"));
        let mut known = fs::read_to_string(server.known_hosts()).unwrap();
        for address in addresses {
            let key = sshd::public(&server.path("host"));
            known.push_str(&format!("[{address}]:{} {key}", server.port));
        }
        fs::write(server.path("known"), known).unwrap();
        Self { case, server }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.server.port)
    }

    fn path(&self, name: &str) -> String {
        self.server.path(name).display().to_string()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        fs::write(self.server.path(name), content).unwrap();
        self.path(name)
    }

    fn args(&self, hosts: &str, known: &str, more: &[&str]) -> Vec<String> {
        let hosts = self.write("hosts", hosts);
        let key = self.path("id");
        let port = self.server.port.to_string();
        let mut args: Vec<String> = vec!["exec".into()];
        let pairs =
            [("--hosts-file", hosts), ("--port", port), ("--key", key), ("--known-hosts", known.to_owned())];
        args.extend(pairs.into_iter().flat_map(|(option, value)| [option.to_owned(), value]));
        args.extend(["--user".to_owned(), sshd::user()]);
        args.extend(more.iter().map(|&arg| arg.to_owned()));
        args
    }

    fn exec(&self, hosts: &str, more: &[&str]) -> Out {
        self.exec_trusting(hosts, &self.path("known"), more)
    }

    fn exec_trusting(&self, hosts: &str, known: &str, more: &[&str]) -> Out {
        let args = self.args(hosts, known, more);
        self.case.kwscale(&args.iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn start_exec(&self, hosts: &str, more: &[&str]) -> Running {
        let args = self.args(hosts, &self.path("known"), more);
        self.case.start(&args.iter().map(String::as_str).collect::<Vec<_>>(), &[])
    }

    /// Returns the path of the file that an injected command would create in the login's home directory.
    fn canary(&self) -> PathBuf {
        self.server.path("canary")
    }
}

fn json_lines(out: &Out) -> Vec<Value> {
    out.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn errors_about<'a>(out: &'a Out, host: &str) -> Vec<&'a str> {
    out.stderr.lines().filter(|line| line.starts_with(&format!("kwscale: {host}: "))).collect()
}

pub(crate) fn exec_runs_scripts_and_copies_files_on_every_host(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    // `exec` must work with one session per connection.
    let fleet = Fleet::start_with(case, &program, &["127.0.0.2".to_owned()], "MaxSessions 1");

    rounds_share_one_connection(&fleet);
    json_has_a_line_for_each_host_and_round(&fleet);
    invalid_utf8_is_replaced_and_control_characters_are_escaped(&fleet);

    // The next step creates this named pipe. It also copies to a file whose name contains
    // `$(cd; touch canary)`.
    let pipe = fleet.path("pipe");
    put_replaces_only_regular_files(&fleet, &pipe);
    script_can_come_from_a_pipe(&fleet, pipe);
    assert!(!fleet.canary().exists(), "a file's name must not be executed");
}

fn rounds_share_one_connection(fleet: &Fleet<'_>) {
    let text = r#"a='from a script'
echo "out $a"
echo err >&2
"#;
    let script = fleet.write("script", text);

    let rounds = 3;
    let out = fleet.exec(BOTH_HOSTS, &["--script", &script, "--rounds", &rounds.to_string()]).exit(0);
    for host in ["127.0.0.1", "127.0.0.2"] {
        assert_eq!(out.stdout.matches(&format!("{host}: out from a script\n")).count(), rounds);
        assert_eq!(out.stderr.matches(&format!("{host}: err\n")).count(), rounds);
    }
    assert_eq!(fleet.server.logins(), 2, "one connection for each host");
}

fn json_has_a_line_for_each_host_and_round(fleet: &Fleet<'_>) {
    let args = ["--json", "--rounds", "2", "--command", "printf", "%s\\n", "a b", "-x"];
    let lines = json_lines(&fleet.exec(BOTH_HOSTS, &args).exit(0));

    assert_eq!(lines.len(), 4, "two rounds on two hosts");
    for host in ["127.0.0.1", "127.0.0.2"] {
        let of_host = lines.iter().filter(|line| line["host"] == host);
        let rounds: Vec<_> = of_host.map(|line| line["round"].as_u64()).collect();
        assert_eq!(rounds, [Some(1), Some(2)], "a round of a host ends before its next begins");
    }
    for line in &lines {
        assert_eq!(line["schema"], "kwscale.exec/v1");
        assert_eq!(line["exit"], 0);
        assert_eq!(line["stdout"], "a b\n-x\n");
        assert_eq!(line["end"], "exit code 0");
    }
}

fn invalid_utf8_is_replaced_and_control_characters_are_escaped(fleet: &Fleet<'_>) {
    let script =
        fleet.write("script", b"printf 'a\\377b\\n\\033[2Jc\\rd\\n'; printf '\xff\\n'; printf last\n");
    let out = fleet.exec("127.0.0.1\n", &["--script", &script]).exit(0);

    let expected = ["a\u{fffd}b", "\\u{1b}[2Jc\\rd", "\u{fffd}", "last"];
    assert_eq!(out.stdout, expected.map(|line| format!("127.0.0.1: {line}\n")).concat());
}

/// Leaves a named pipe at `pipe`.
fn put_replaces_only_regular_files(fleet: &Fleet<'_>, pipe: &str) {
    let content: Vec<u8> = (0..300_000u32).flat_map(|n| n.to_le_bytes()).collect();
    let local = fleet.write("local", &content);
    fs::set_permissions(&local, fs::Permissions::from_mode(0o640)).unwrap();
    let target = fleet.write("there '$(cd; touch canary)'", "old");

    fleet.exec(BOTH_HOSTS, &["--put", &local, "--to", &target]).exit(0);
    assert_eq!(fs::read(&target).unwrap(), content);
    assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o640);

    fleet
        .exec(BOTH_HOSTS, &["--put", &local, "--to", &fleet.path("no/dir")])
        .exit(FAILED)
        .says(&["no/dir", "cure"]);

    fleet.case.run(Path::new("mkfifo"), &[pipe]).exit(0);
    fleet
        .exec("127.0.0.1\n", &["--put", &local, "--to", pipe])
        .exit(FAILED)
        .says(&["pipe", "not a regular file"]);
    assert!(!fs::metadata(pipe).unwrap().is_file(), "the pipe was replaced by a file");
}

/// The shell's process substitution passes a script this way.
fn script_can_come_from_a_pipe(fleet: &Fleet<'_>, pipe: String) {
    let running = fleet.start_exec("127.0.0.1\n", &["--script", &pipe]);
    // Write on a separate thread, because opening the pipe blocks until it has a reader.
    std::thread::spawn(move || fs::write(&pipe, "echo piped\n"));

    assert_eq!(running.end(fleet.case).exit(0).stdout, "127.0.0.1: piped\n");
}

pub(crate) fn exec_reports_each_failure_with_its_exit_code(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    let fleet = Fleet::start(case, &program);

    // One address refuses connections. The other accepts them but never replies.
    let silent_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (_taken, refusing) = refusing_address().unwrap();
    let refusing = refusing.to_string();
    let silent = silent_listener.local_addr().unwrap().to_string();
    let script = fleet.write("script", "echo here\n");

    unreachable_hosts_exit_with_3(&fleet, &refusing, &silent, &script);
    failed_commands_exit_with_1(&fleet);
    output_over_the_limit_is_a_failure(&fleet);
    output_that_a_background_process_keeps_open_is_no_failure(&fleet);
    unreachable_host_takes_precedence_over_a_failed_command(&fleet, &refusing);
    unusable_keys_are_named(&fleet);
    missing_and_empty_files_are_named(&fleet, &script);
}

fn unreachable_hosts_exit_with_3(fleet: &Fleet<'_>, refusing: &str, silent: &str, script: &str) {
    let good = fleet.address();

    // The good host runs both rounds. Each of the others is reported once.
    let hosts = format!("{refusing}\n{silent}\n{good}\n");
    let out = fleet.exec(&hosts, &["--script", script, "--rounds", "2"]).exit(REFUSED);
    assert_eq!(out.stdout, format!("{good}: here\n{good}: here\n"));
    for host in [refusing, silent] {
        let errors = errors_about(&out, host);
        assert!(errors.len() == 1 && errors[0].contains("cure: "), "{errors:?}");
    }
}

fn unreachable_host_takes_precedence_over_a_failed_command(fleet: &Fleet<'_>, refusing: &str) {
    let good = fleet.address();

    fleet.exec(&format!("{refusing}\n{good}\n"), &["--command", "false"]).exit(REFUSED);
    let out = fleet.exec(&format!("{refusing}\n{good}\n"), &["--json", "--command", "false"]).exit(REFUSED);
    let mut exits: Vec<i64> = json_lines(&out).iter().map(|l| l["exit"].as_i64().unwrap()).collect();
    exits.sort_unstable();
    assert_eq!(exits, [FAILED, REFUSED].map(i64::from));
}

/// Commands that fail, are killed by a signal, do not exist, or time out.
fn failed_commands_exit_with_1(fleet: &Fleet<'_>) {
    let good = fleet.address();
    let assert_fails = |args: &[&str], words: &[&str]| {
        let out = fleet.exec(&good, args).exit(FAILED).says(words);
        assert!(out.stderr.contains("cure: "), "{}", out.stderr);
    };

    assert_fails(
        &["--command", "sh", "-c", "echo why >&2; exit 7"],
        &["why", "exit code 7", "read what it printed above"],
    );

    // If the command printed nothing, the error does not advise reading its output.
    for command in [&["false"][..], &["sh", "-c", "kill -9 $$"]] {
        let args = [&["--command"], command].concat();
        let out = fleet.exec(&good, &args).exit(FAILED);
        assert!(out.stderr.contains(&good) && !out.stderr.contains("cure"), "{}", out.stderr);
    }

    assert_fails(&["--command", "no-such-program"], &["no-such-program"]);
    assert_fails(&["--deadline", "10s", "--command", "sleep", "3600"], &["10s", "terminated"]);
}

fn output_over_the_limit_is_a_failure(fleet: &Fleet<'_>) {
    let good = fleet.address();
    for (end, words) in [("", good.as_str()), ("; exit 7", "exit code 7")] {
        let flood = format!("yes {} | head -c 5000000{end}", "y".repeat(200));
        let out = fleet.exec(&good, &["--command", "sh", "-c", &flood]);
        out.exit(FAILED).says(&[words, "cut at 4 MiB", "cure: "]);
    }
}

fn output_that_a_background_process_keeps_open_is_no_failure(fleet: &Fleet<'_>) {
    let args = ["--json", "--command", "sh", "-c", "echo ready; sleep 5 &"];
    let out = fleet.exec(&fleet.address(), &args).exit(0);

    let line = json_lines(&out).remove(0);
    assert_eq!(line["stdout"], "ready\n");
    assert_eq!(line["truncated"], true);
}

fn unusable_keys_are_named(fleet: &Fleet<'_>) {
    let good = fleet.address();
    sshd::key(fleet.server.dir.path(), "stranger", "ed25519", "");
    let mut args = fleet.args(&good, &fleet.path("known"), &["--command", "true"]);
    let key = args.iter().position(|a| *a == fleet.path("id")).unwrap();
    let mut with_key = |key_file: String| {
        args[key] = key_file;
        fleet.case.kwscale(&args.iter().map(String::as_str).collect::<Vec<_>>())
    };

    with_key(fleet.path("stranger")).exit(REFUSED).says(&["rejected the login", "stranger", "give a user"]);
    sshd::key(fleet.server.dir.path(), "locked", "ed25519", "secret");
    with_key(fleet.path("locked")).exit(USAGE).says(&["encrypted", "KWSCALE_KEY_PASSPHRASE"]);

    // The error depends on the file's content, not on words such as "passphrase" in its name.
    for name in ["no-key", "passphrase"] {
        let out = with_key(fleet.write(name, "words\n")).exit(USAGE).says(&[name, "name a private key"]);
        assert!(!out.stderr.contains("cure: ") && !out.stderr.contains("known_hosts"), "{}", out.stderr);
    }

    with_key(fleet.path("none")).exit(USAGE).says(&["key file", "none", "name a file"]);
}

fn missing_and_empty_files_are_named(fleet: &Fleet<'_>, script: &str) {
    let good = fleet.address();
    let none = fleet.path("none");

    let no_known_hosts = fleet.exec_trusting(&good, &none, &["--command", "true"]);
    no_known_hosts.exit(USAGE).says(&["known_hosts", "none", "name a file"]);
    fleet.exec(&good, &["--script", &none]).exit(USAGE).says(&["script", "none", "name a file"]);
    fleet.exec(&good, &["--put", &none, "--to", "/x"]).exit(USAGE).says(&["the file", "none", "name a file"]);

    let no_hosts_file = fleet.case.kwscale(&["exec", "--hosts-file", &none, "--script", script]);
    no_hosts_file.exit(USAGE).says(&["none", "name a file"]);
    fleet.exec("# nobody\n", &["--script", script]).exit(USAGE).says(&["names no host"]);
}

pub(crate) fn exec_does_not_execute_injected_shell_syntax(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    let fleet = Fleet::start(case, &program);

    // Each injected command would create the file `canary`.
    let canary = fleet.canary().display().to_string();
    let touch = format!("touch {canary}");
    let script = fleet.write("script $(cd; touch canary) 'x'", &touch);

    malicious_host_names_are_rejected_before_any_login(&fleet, &touch, &script);
    changed_and_unknown_host_keys_are_refused(&fleet, &script);
    assert!(!fleet.canary().exists(), "a rejected command must not run");

    arguments_and_scripts_arrive_unchanged(&fleet, &touch);
    malformed_programs_and_targets_are_rejected(&fleet, &script);
    assert!(!fleet.canary().exists(), "no injected command may run");

    // Control: the script does create the canary when it is really run.
    fleet.exec("127.0.0.1\n", &["--script", &script]).exit(0);
    assert!(fleet.canary().exists());
}

fn malicious_host_names_are_rejected_before_any_login(fleet: &Fleet<'_>, touch: &str, script: &str) {
    let names = [
        format!("$({touch})"),
        format!("`{touch}`"),
        format!("a;{touch}"),
        format!("-oProxyCommand={touch}"),
        format!("127.0.0.1|{touch}"),
        "127.0.0.1 127.0.0.2".to_owned(),
        "'127.0.0.1'".to_owned(),
        "a\u{7}b".to_owned(),
        "*".to_owned(),
    ];
    for name in &names {
        let hosts = format!("127.0.0.1\n{name}\n");
        let out = fleet.exec(&hosts, &["--script", script]).exit(USAGE).says(&["line 2", "cannot be used"]);
        assert!(!out.stderr.contains('\u{7}'));
    }

    let hosts = fleet.write("hosts", b"127.0.0.1\n\xff\n");
    fleet.case.kwscale(&["exec", "--hosts-file", &hosts, "--script", script]).exit(USAGE).says(&["UTF-8"]);
    assert_eq!(fleet.server.logins(), 0);
}

fn changed_and_unknown_host_keys_are_refused(fleet: &Fleet<'_>, script: &str) {
    sshd::key(fleet.server.dir.path(), "other", "ed25519", "");
    let other = format!(
        "# a comment\n[127.0.0.1]:{} {}",
        fleet.server.port,
        sshd::public(&fleet.server.path("other"))
    );
    let known = fleet.write("known-other", other);

    let out = fleet.exec_trusting("127.0.0.1\n", &known, &["--script", script]).exit(REFUSED);
    assert!(out.stderr.contains(&format!("{known}:2")) && out.stdout.is_empty(), "{}", out.stderr);
    // The error includes its own remedy, and no generic one is added.
    assert!(out.stderr.contains("correct that line") && !out.stderr.contains("cure: "), "{}", out.stderr);

    let known = fleet.write("known-none", "");
    fleet
        .exec_trusting("127.0.0.1\n", &known, &["--script", script])
        .exit(REFUSED)
        .says(&["fingerprint", "known-none"]);
    assert_eq!(fleet.server.logins(), 0);
}

fn arguments_and_scripts_arrive_unchanged(fleet: &Fleet<'_>, touch: &str) {
    let hostile = [
        format!("$({touch})"),
        format!("`{touch}`"),
        format!("'; {touch}; '"),
        format!("\"; {touch} #"),
        "two\nlines\t".to_owned(),
        "--flag".to_owned(),
        "*".to_owned(),
        "!!".to_owned(),
        "\\n\u{1b}".to_owned(),
        String::new(),
    ];
    let mut args = vec!["--json", "--command", "printf", "%s\\0"];
    args.extend(hostile.iter().map(String::as_str));

    let out = fleet.exec("127.0.0.1\n", &args).exit(0);
    let expected: String = hostile.iter().map(|arg| format!("{arg}\0")).collect();
    assert_eq!(json_lines(&out)[0]["stdout"], expected);

    let text = format!(
        r"printf '%s\n' '$({touch})' '`{touch}`'; exit 0
{touch}
"
    );
    let quoted = fleet.write("quoted", text);
    let out = fleet.exec("127.0.0.1\n", &["--script", &quoted]).exit(0);
    assert_eq!(out.stdout.lines().count(), 2, "one line for each quoted word");
}

fn malformed_programs_and_targets_are_rejected(fleet: &Fleet<'_>, script: &str) {
    fleet.exec("127.0.0.1\n", &["--command", "--help"]).exit(USAGE).says(&["does not begin with a program"]);
    for path in ["-rf", "", "a/", "a\nb/", "srv/f"] {
        fleet.exec("127.0.0.1\n", &["--put", script, &format!("--to={path}")]).exit(USAGE).says(&["--to"]);
    }
}

pub(crate) fn exec_reaches_all_hosts_although_sshd_drops_connections(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    // Together with 127.0.0.1, this is the most addresses that one sshd can listen on.
    let addresses: Vec<String> = (2..=16).map(|n| format!("127.0.0.{n}")).collect();
    // sshd drops new connections while four are logging in. By default it starts dropping at ten.
    let fleet = Fleet::start_with(case, &program, &addresses, "MaxStartups 4:100:4");
    let hosts = addresses.join("\n");

    let out = fleet.exec(&hosts, &["--rounds", "2", "--command", "echo", "here"]).exit(0);

    for address in &addresses {
        assert_eq!(
            out.stdout.matches(&format!("{address}: here\n")).count(),
            2,
            "{address} runs both rounds"
        );
    }
    assert_eq!(fleet.server.logins(), addresses.len());
    let log = fleet.server.log();
    assert!(log.contains("drop connection"), "sshd dropped no connection: {log}");
}

pub(crate) fn interrupted_exec_ends_its_commands_before_it_exits(case: &Case) {
    let Some(program) = sshd::installed() else { return };

    // `exec` kills a command through a new SSH session. If the file `slow` exists, this sshd delays the next
    // session by three seconds, as a busy host would.
    let slow = "ForceCommand [ ! -e ~/slow ] || { rm -f ~/slow; sleep 3; }; eval \"$SSH_ORIGINAL_COMMAND\"";
    let fleet = Fleet::start_with(case, &program, &["127.0.0.2".to_owned()], slow);

    // Each command appends its process id to a file, and then sleeps.
    let pids = fleet.path("pids");
    let script = format!("echo $$ >>'{pids}'; exec sleep 300");
    let args = ["--deadline", "300s", "--command", "sh", "-c", &script];
    let started_pids = || fs::read_to_string(&pids).unwrap_or_default();

    for (signal, started_so_far) in [(Signal::INT, 2), (Signal::TERM, 4)] {
        let running = fleet.start_exec("127.0.0.1\n127.0.0.2\n", &args);
        case.until("both hosts have started one more command", 60, || {
            started_pids().lines().count() == started_so_far
        });

        fleet.write("slow", "");
        running.signal(signal);

        let out = running.end(case).exit(FAILED).says(&["interrupted"]);
        assert!(!out.stderr.contains("may still run"));
        for pid in started_pids().lines() {
            assert!(!Path::new("/proc").join(pid).exists(), "process {pid} outlived kwscale");
        }
    }
}

/// Entries of an ssh_config for three hosts, each unusable for another reason.
const UNUSABLE_ENTRIES: &str = "\
Host proxied
  ProxyCommand nc %h %p
Host keyless
  IdentityFile /nonexistent/key
Host wrong
  ProxyJump wrong
Host proxied keyless wrong
  HostName 127.0.0.1
  IdentityAgent none
";

/// `exec` contacts no node, so `node_port` only gives each host an address of its own.
fn host_table(name: &str, node_port: u16) -> String {
    format!(
        r#"[[host]]
name = "{name}"
listen_addr = "127.0.0.1:{node_port}"
"#
    )
}

fn exit_codes(out: &Out) -> std::collections::BTreeMap<String, i64> {
    json_lines(out)
        .iter()
        .map(|line| (line["host"].as_str().unwrap().to_owned(), line["exit"].as_i64().unwrap()))
        .collect()
}

pub(crate) fn exec_uses_the_hosts_in_cluster_toml(case: &Case) {
    let Some(program) = sshd::installed() else { return };
    let fleet = Fleet::start(case, &program);
    write_ssh_config_for_the_host_far(&fleet);

    // The host `near` is local, and `far` is reached over SSH.
    let text = format!(
        r#"[ssh]
config = "ssh_config"
[cluster]
secure = false
{near}{far}transport = "ssh"
"#,
        near = host_table("near", 1),
        far = host_table("far", 2)
    );
    let cluster = fleet.write("cluster.toml", text);

    // sshd sets `SSH_CONNECTION`, so the script prints an empty line on a local host.
    let script = fleet.write("script", "echo \"${SSH_CONNECTION:+over ssh}\"\n");

    let out = case.kwscale(&["--cluster", &cluster, "exec", "--script", &script]).exit(0);
    assert!(out.stdout.contains("far: over ssh\n") && out.stdout.contains("near: \n"), "{}", out.stdout);

    // The remaining steps put mistakes into this configuration.
    let two_rounds = ["--cluster", &cluster, "exec", "--script", &script, "--rounds", "2"];
    add_unusable_hosts(&fleet);
    unusable_hosts_do_not_affect_the_others(case, &two_rounds);
    hosts_command_names_the_unusable_hosts(case, &cluster);
    malformed_ssh_config_is_reported_once_and_nothing_runs(&fleet, &two_rounds);
    missing_cluster_toml_suggests_a_hosts_file(case, &fleet, &script);
}

fn write_ssh_config_for_the_host_far(fleet: &Fleet<'_>) {
    let config = format!(
        r"Host far
  HostName 127.0.0.1
  Port {port}
  User {user}
  IdentityFile {key}
  IdentitiesOnly yes
  UserKnownHostsFile {known_hosts}
  GlobalKnownHostsFile /dev/null
",
        port = fleet.server.port,
        user = sshd::user(),
        key = fleet.path("id"),
        known_hosts = fleet.path("known"),
    );
    fleet.write("ssh_config", config);
}

fn hosts_command_names_the_unusable_hosts(case: &Case, cluster: &str) {
    let out =
        case.kwscale(&["--cluster", cluster, "hosts"]).exit(REFUSED).says(&["ProxyJump", "IdentityFile"]);
    assert!(out.stderr.contains("could be inspected: keyless, proxied, wrong\n"), "{}", out.stderr);
}

fn missing_cluster_toml_suggests_a_hosts_file(case: &Case, fleet: &Fleet<'_>, script: &str) {
    case.kwscale(&["--cluster", &fleet.path("none.toml"), "exec", "--script", script])
        .exit(USAGE)
        .says(&["none.toml", "--hosts-file"]);
}

fn add_unusable_hosts(fleet: &Fleet<'_>) {
    let text = fs::read_to_string(fleet.path("ssh_config")).unwrap();
    fleet.write("ssh_config", format!("{text}{UNUSABLE_ENTRIES}"));

    let mut text = fs::read_to_string(fleet.path("cluster.toml")).unwrap();
    for (name, port) in [("proxied", 3), ("keyless", 4), ("wrong", 5)] {
        text.push_str(&format!("{}transport = \"ssh\"\n", host_table(name, port)));
    }
    fleet.write("cluster.toml", text);
}

fn unusable_hosts_do_not_affect_the_others(case: &Case, two_rounds: &[&str]) {
    let out = case
        .kwscale(two_rounds)
        .exit(REFUSED)
        .says(&["failed on 3 of 5 hosts", "no further rounds on 3 of 5 hosts"]);
    for line in ["far: over ssh\n", "near: \n"] {
        assert_eq!(out.stdout.matches(line).count(), 2, "once in each round: {}", out.stdout);
    }
    assert_eq!(out.stdout.lines().count(), 4, "only near and far may print: {}", out.stdout);
    for (name, why) in [("proxied", "ProxyJump"), ("keyless", "IdentityFile"), ("wrong", "form a cycle")] {
        let errors = errors_about(&out, name);
        assert!(
            errors.len() == 1 && errors[0].contains(why) && !errors[0].contains("SSH server"),
            "{errors:?}"
        );
    }

    let json = case.kwscale(&[two_rounds, &["--json"]].concat()).exit(REFUSED);
    let expected = [("far", 0), ("keyless", USAGE), ("near", 0), ("proxied", REFUSED), ("wrong", USAGE)];
    assert_eq!(exit_codes(&json), expected.map(|(name, exit)| (name.to_owned(), i64::from(exit))).into());
}

fn malformed_ssh_config_is_reported_once_and_nothing_runs(fleet: &Fleet<'_>, exec: &[&str]) {
    let malformed = r"Host other
  NoSuchKeyword x
";
    fleet.write("ssh_config", format!("{malformed}{UNUSABLE_ENTRIES}"));

    let out = fleet.case.kwscale(exec).exit(USAGE).says(&["ssh_config: line 2", "configuration option"]);
    assert!(out.stdout.is_empty() && !out.stderr.contains("hosts"), "{} {}", out.stdout, out.stderr);
}
