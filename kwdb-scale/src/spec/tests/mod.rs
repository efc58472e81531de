//! Tests of reading and validating `cluster.toml`.

mod compat;

use kwdb_scale_core::kwbase::Security;
use kwdb_scale_core::owner::Owner;

use super::*;

const MINIMAL: &str = r#"[cluster]
secure = false
[[host]]
name = "n1"
listen_addr = "10.0.0.1:26257"
"#;

const SECURE: &str = r#"[cluster]
secure = true
certs = "c"
[[host]]
name = "n1"
listen_addr = "10.0.0.1:26257"
"#;

const NO_SUDO: Option<Option<String>> = None;
const SUDO_TO_ROOT: Option<Option<String>> = Some(None);

/// Parses and validates `text` as the file `/c/cluster.toml`.
fn parse(text: &str) -> Result<Resolved, String> {
    let (spec, source) =
        super::parse(Path::new("/c/cluster.toml"), text.to_owned()).map_err(|e| e.to_string())?;
    Resolved::from_spec(&spec, Path::new("/c"), Some(&source.file))
        .map_err(|wrong| source.error(wrong).to_string())
}

fn append(file: &str, lines: &[&str]) -> String {
    format!("{file}{}\n", lines.join("\n"))
}

fn with_cluster_key(line: &str) -> String {
    MINIMAL.replace("[cluster]", &format!("[cluster]\n{line}"))
}

/// `SECURE` has the host n1. By default, a host is on this machine, and uses the cluster's certificate
/// directory.
#[test]
fn detects_hosts_that_share_a_certificate_directory() {
    let two_hosts = append(SECURE, &["[[host]]", r#"name = "n2""#, r#"listen_addr = "10.0.0.2:26257""#]);
    let config = parse(&two_hosts).unwrap();
    assert_eq!(config.host_sharing_certificates(&HostName::new("n2")), Some(&HostName::new("n1")));

    // With a directory or a machine of its own, n2 shares nothing.
    for key_of_n2 in [r#"certs_dir = "/c2""#, r#"transport = "ssh""#] {
        let config = parse(&append(&two_hosts, &[key_of_n2])).unwrap();
        assert_eq!(config.host_sharing_certificates(&HostName::new("n2")), None, "{key_of_n2}");
    }
}

/// The file is `/c/cluster.toml`.
#[test]
fn local_ca_key_is_resolved_against_the_file() {
    let config = parse(&append(SECURE, &["[certificates]", r#"ca_key = "safe/ca.key""#])).unwrap();

    let certificates = config.certificates.unwrap();
    assert_eq!(certificates.ca_key, Path::new("/c/safe/ca.key"));
    assert_eq!(certificates.ca_crt, Path::new("/c/safe/ca.crt"));
}

/// A host with the only copy of the key of the certificate authority (CA) must not be removed. The checks
/// verify where the key is, and do not rely on the path in the file.
#[test]
fn hosts_are_searched_for_the_ca_key_even_if_a_local_one_is_configured() {
    let config = parse(&append(SECURE, &["[certificates]", r#"ca_key = "safe/ca.key""#])).unwrap();

    let inventory = config.inventory();
    assert!(!inventory.authority_elsewhere, "the checks must not assume that no host has the key");
    assert_eq!(inventory.authority, None, "the file names no host as the holder of the key");
}

/// An insecure cluster has no CA. `authority_elsewhere` tells the checks that no host has a CA's key.
#[test]
fn hosts_of_an_insecure_cluster_are_not_searched_for_a_ca_key() {
    let insecure = parse(MINIMAL).unwrap().inventory();

    assert!(insecure.authority_elsewhere);
}

/// The file is `/c/cluster.toml`, and has only the host n1 at 10.0.0.1:26257.
#[test]
fn minimal_file_gets_defaults() {
    let config = parse(MINIMAL).unwrap();
    assert_eq!(config.seeds, [Address::new("10.0.0.1:26257")]);
    assert_eq!(config.sql.user, "root");
    assert_eq!(config.policy, Policy::default());
    assert_eq!(config.journal, Path::new("/c/kwscale-journal"));
    let inventory = config.inventory();
    assert_eq!(inventory.hosts[&HostName::new("n1")].address, Address::new("10.0.0.1:26257"));
}

/// The five lines of `MINIMAL` are `[cluster]`, `secure`, `[[host]]`, `name` and `listen_addr`.
#[test]
fn toml_errors_have_readable_messages() {
    for (text, part_of_error) in [
        (with_cluster_key(r#"lable = "a""#), "line 2: unknown key `lable`: did you mean `label`?"),
        // No key is similar to this one, so the error lists them all, beginning with `name`.
        (append(MINIMAL, &["colour = 1"]), "unknown key `colour`; the keys here are name, "),
        (MINIMAL.replace("[[host]]", "[host]"), "line 3: `[host]` must be `[[host]]`"),
        (
            append(MINIMAL, &[r#"stores = "/data" # one"#]),
            r#"line 6: expected a list: write `stores = ["/data"]`"#,
        ),
        (MINIMAL.replace("secure = false\n", ""), "the key `secure` is missing"),
        (MINIMAL.replace("false", r#""false""#), "`secure` is true or false, without quotes"),
        (MINIMAL.replace("false", "no"), "`secure` is true or false, without quotes"),
        (MINIMAL.replace(r#""n1""#, "n1"), r#"line 4: write `name = "n1"`"#),
        (
            MINIMAL.replace(r#""10.0.0.1:26257""#, "10.0.0.1:26257"),
            r#"write `listen_addr = "10.0.0.1:26257"`"#,
        ),
        (with_cluster_key(r#"seeds = "a:1", "b:1""#), r#"write `seeds = ["a:1", "b:1"]`"#),
        (
            append(MINIMAL, &["[policy]", r#"pol = "1s""#]),
            "[policy]: unknown key `pol`: did you mean `poll`?",
        ),
        (append(MINIMAL, &["[host]", r#"name = "n2""#]), "`[host]` must be `[[host]]`"),
        (
            append(&MINIMAL.replace("[[host]]", "[host]"), &["[[host]]", r#"name = "n2""#]),
            "is written `[host]`, and must be `[[host]]`",
        ),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.contains(part_of_error), "{part_of_error}: {error}");
    }
}

/// `MINIMAL` has five lines.
#[test]
fn unknown_key_is_reported_with_its_line() {
    for (text, line, key) in [
        (append(MINIMAL, &[r#"stroes = ["/a"]"#]), 6, "stroes"),
        (append(MINIMAL, &["[sql]", r#"usr = "root""#]), 7, "usr"),
        (append(MINIMAL, &["[policy]", r#"pol = "1s""#]), 7, "pol"),
        (append(MINIMAL, &["[other]"]), 6, "other"),
        (append(MINIMAL, &["[certificates]", r#"ca_kye = "/a""#]), 7, "ca_kye"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.contains(&format!("line {line}:")), "{error}");
        assert!(error.contains(key), "{error}");
    }
}

/// Each case is a file, parsed as `/c/cluster.toml`, and part of its error. `MINIMAL` is an insecure cluster
/// in five lines, and `SECURE` a secure one. Both end with the `[[host]]` table of n1.
#[test]
fn invalid_values_are_reported_in_one_line_with_key_or_remedy() {
    let cluster_table = |keys: &[&str]| MINIMAL.replace("secure = false", &keys.join("\n"));
    let second_host_at_same_address =
        |name| append(MINIMAL, &["[[host]]", name, r#"listen_addr = "10.0.0.1:26257""#]);

    for (text, part_of_error) in [
        ("".to_owned(), "the key `cluster` is missing"),
        (append("", &["[cluster]", "secure = false"]), "seeds"),
        (cluster_table(&["secure = true"]), "certs"),
        (cluster_table(&["secure = false", r#"certs = "c""#]), "leave certs out"),
        (cluster_table(&["secure = false", r#"seeds = ["a"]"#]), "host:port"),
        (cluster_table(&["secure = false", r#"control_host = "n9""#]), "control_host"),
        (second_host_at_same_address(r#"name = "n1""#), "twice"),
        (second_host_at_same_address(r#"name = "n2""#), "the same address"),
        (second_host_at_same_address(r#"name = "7""#), "a number"),
        (append(MINIMAL, &["[[host]]", r#"name = "n2""#]), "advertise_addr"),
        (append(MINIMAL, &[r#"stores = ["rel"]"#]), "absolute"),
        (append(MINIMAL, &[r#"transport = "carrier-pigeon""#]), "carrier-pigeon"),
        (append(MINIMAL, &["[ssh]", r#"key = "none""#]), "name your private key"),
        (append(MINIMAL, &[r#"user = "ops""#]), r#"ssh = "ops@HOST:PORT""#),
        (append(MINIMAL, &["env = { A = 100 }"]), r#"env = { A = "100" }"#),
        (append(MINIMAL, &["[ssh]", r#"config = """#]), r#"[ssh]: config = "" is not the path of a file"#),
        (append(MINIMAL, &["[ssh]", r#"config = "/""#]), r#"[ssh]: config = "/" is not the path of a file"#),
        (
            append(MINIMAL, &["[ssh]", r#"sudo_password_env = "KWSCALE_TEST_NOT_SET""#]),
            "KWSCALE_TEST_NOT_SET of sudo_password_env",
        ),
        (
            append(MINIMAL, &["[ssh]", r#"sudo_password_env = "A""#, r#"sudo_password_file = "b""#]),
            "both sudo_password_file",
        ),
        // `PATH` stands for any variable that is set.
        (append(MINIMAL, &["[ssh]", r#"sudo_password_env = "PATH""#]), "no [[host]] has sudo"),
        (append(MINIMAL, &["[certificates]", r#"ca_key = "/a""#]), "secure = false"),
        (append(SECURE, &["[certificates]"]), "ca_key"),
        (append(SECURE, &["[certificates]", r#"ca_key = "a""#, r#"ca_host = "n1""#]), "absolute"),
        (append(SECURE, &["[certificates]", r#"ca_key = "/a""#, r#"names = ["-x"]"#]), "'-x'"),
        (append(SECURE, &["[certificates]", r#"ca_key = "/a""#, r#"owner = "root""#]), "user:group"),
        (append(MINIMAL, &["[policy]", "samples = 0"]), "samples"),
        (append(MINIMAL, &["[policy]", "samples = 1"]), "2 to 1000"),
        (append(MINIMAL, &["[policy]", r#"sample_spacing = "-1s""#]), "not positive"),
        // The error points at the line of `poll`, and not at the valid key before it.
        (append(MINIMAL, &["[policy]", "list_ranges = 3", r#"poll = "1h""#]), "line 8"),
        // This is the largest number of hours that a duration can hold.
        (append(MINIMAL, &["[policy]", r#"join_deadline = "2562047788015215h""#]), "join_deadline"),
        // An hour between polls is too long for the default `stall_after`.
        (append(MINIMAL, &["[policy]", r#"poll = "1h""#]), "stall_after"),
        (MINIMAL.replace("26257", "0"), "port 0"),
        (MINIMAL.replace(r#""n1""#, r#""99999999999""#), "a number"),
        (MINIMAL.replace(r#""n1""#, r#""--help""#), "cannot be used on a command line"),
        (MINIMAL.replace(r#""n1""#, r#""a\nb""#), "cannot be used on a command line"),
        (append(MINIMAL, &["[policy]", r#"poll = "0s""#]), "poll"),
        (
            append(MINIMAL, &["[policy]", r#"poll = "soon""#]),
            r#"line 7: [policy]: poll = "soon" cannot be used"#,
        ),
        (append(MINIMAL, &["[policy]", r#"samples = "many""#]), "expected a value such as 3"),
        (append(MINIMAL, &["[policy]", r#"stall_after = "-1s""#]), "not positive"),
        (append(MINIMAL, &["[sql]", r#"password_env = "KWSCALE_TEST_NOT_SET""#]), "KWSCALE_TEST_NOT_SET"),
        (append(MINIMAL, &["[sql]", r#"password_file = "none""#]), "/c/none"),
        (append(MINIMAL, &["[sql]", r#"deadline = "-1s""#]), "deadline"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.starts_with("/c/cluster.toml"), "{text}\n{error}");
        assert!(error.contains(part_of_error), "{text}\n{error}");
        assert!(!error.contains('\n'), "{error}");
    }
}

/// The file is `/c/cluster.toml`.
#[test]
fn ssh_config_path_is_resolved_against_the_file() {
    let text = append(MINIMAL, &[r#"transport = "ssh""#, "[ssh]", r#"config = "ssh_config""#]);

    assert_eq!(parse(&text).unwrap().ssh.config.as_deref(), Some(Path::new("/c/ssh_config")));
}

/// `MINIMAL` has the local host n1.
#[test]
fn resolves_transport_destination_and_sudo_of_each_host() {
    let ssh_hosts = r#"
        [[host]]
        name = "n2"
        listen_addr = "10.0.0.2:26257"
        transport = "ssh"
        ssh = "ops@db2"
        sudo = "kaiwudb"

        [[host]]
        name = "n3"
        listen_addr = "10.0.0.3:26257"
        transport = "ssh"
    "#;
    let config = parse(&format!("{MINIMAL}{ssh_hosts}")).unwrap();

    assert_eq!(config.reach[&HostName::new("n1")], Reach::Local { sudo: NO_SUDO });

    let ssh = |destination: &str, sudo| Reach::Ssh { destination: destination.to_owned(), sudo };
    let sudo_to = |user: &str| Some(Some(user.to_owned()));
    assert_eq!(config.reach[&HostName::new("n2")], ssh("ops@db2", sudo_to("kaiwudb")));
    assert_eq!(config.reach[&HostName::new("n3")], ssh("n3", NO_SUDO), "the name is the default destination");
}

/// The keys are appended to the one `[[host]]` of `MINIMAL`.
#[test]
fn host_that_uses_deploy_sh_is_owned_by_the_unit_kaiwudb() {
    let with_script = append(MINIMAL, &[r#"method = "deploy.sh""#, r#"install_dir = "/opt/kwdb_install""#]);

    let config = parse(&with_script).unwrap();

    assert_eq!(config.deploy[0].install_dir, "/opt/kwdb_install");
    assert_eq!(config.hosts[0].owner, Owner::Systemd { unit: "kaiwudb".into() });
}

/// An `exec_prefix` usually requires an `output_file`, but the service of `deploy.sh` has its own log.
#[test]
fn host_that_runs_deploy_sh_in_a_container_needs_no_output_file() {
    let with_script = append(MINIMAL, &[r#"method = "deploy.sh""#, r#"install_dir = "/opt/kwdb_install""#]);

    parse(&append(&with_script, &[r#"exec_prefix = ["docker", "exec", "-i", "c"]"#])).unwrap();
}

#[test]
fn systemd_unit_defaults_to_kaiwudb() {
    let owned = parse(&append(MINIMAL, &[r#"owner = "systemd""#])).unwrap();
    assert_eq!(owned.hosts[0].owner, Owner::Systemd { unit: "kaiwudb".into() });
}

#[test]
fn container_engine_defaults_to_docker() {
    let container = parse(&append(MINIMAL, &[r#"owner = "container""#, r#"container = "kw""#])).unwrap();
    assert_eq!(container.hosts[0].owner, Owner::Container { engine: "docker".into(), name: "kw".into() });
}

/// The keys are appended to the one `[[host]]` of `MINIMAL`.
#[test]
fn invalid_method_or_owner_of_a_host_is_reported_in_one_line() {
    for (keys, part_of_error) in [
        (vec![r#"method = "deploy.sh""#], "without install_dir"),
        (vec![r#"method = "ansible""#], "ansible"),
        (vec![r#"install_dir = "/opt/k""#], "add that, or leave it out"),
        (vec![r#"method = "deploy.sh""#, r#"install_dir = "/opt/a b""#], "unquoted"),
        (
            vec![r#"method = "deploy.sh""#, r#"install_dir = "/opt/k""#, r#"owner = "systemd""#],
            "always unit kaiwudb",
        ),
        (vec![r#"owner = "container""#], "the container's name"),
        (vec![r#"unit = "kaiwudb""#], r#"owner = "systemd""#),
        (vec![r#"owner = "systemd""#, r#"unit = "a b""#], "owner.systemd.unit"),
    ] {
        let error = parse(&append(MINIMAL, &keys)).unwrap_err();
        assert!(error.contains(part_of_error), "{keys:?}: {error}");
        assert!(!error.contains('\n'), "{keys:?}: {error}");
    }
}

/// The file is `/c/cluster.toml`.
#[test]
fn relative_certs_path_is_resolved_against_the_file() {
    let text = SECURE.replace(r#"certs = "c""#, r#"certs = "certs""#);
    let config = parse(&text).unwrap();
    assert_eq!(config.certs.as_deref(), Some(Path::new("/c/certs")));
    assert_eq!(config.hosts[0].security, Security::Certs { certs_dir: "/c/certs".into() });
}

fn spec_with_many_settings() -> ClusterSpec {
    let mut host = HostSpec::over_ssh("n2", "10.0.0.2:26257", "ops@db2");
    host.sudo = Some(Sudo::User("kaiwudb".to_owned()));
    host.env.insert("A".to_owned(), "b".to_owned());
    let mut spec = ClusterSpec::secure("north", "/certs", [HostSpec::local("n1", "10.0.0.1:26257"), host]);
    spec.policy.samples = 5;
    spec.policy.poll = jiff::SignedDuration::from_millis(250);
    spec.sql.deadline = Some(jiff::SignedDuration::from_secs(7));
    spec.defaults.cache = Some("2GiB".to_owned());
    spec
}

#[test]
fn configuration_round_trips_through_toml_and_json() {
    let spec = spec_with_many_settings();

    let text = toml::to_string(&spec).unwrap();
    assert_eq!(toml::from_str::<ClusterSpec>(&text).unwrap(), spec, "{text}");

    let json = serde_json::to_string(&spec).unwrap();
    assert_eq!(serde_json::from_str::<ClusterSpec>(&json).unwrap(), spec, "{json}");
}

#[test]
fn misspelled_key_in_json_is_rejected() {
    let json = serde_json::to_string(&spec_with_many_settings()).unwrap();

    let error = serde_json::from_str::<ClusterSpec>(&json.replace("samples", "smaples")).unwrap_err();

    assert!(error.to_string().contains("smaples"), "{error}");
}

#[test]
fn invalid_value_that_was_set_in_code_is_rejected() {
    let mut spec = spec_with_many_settings();
    spec.policy.samples = 0;

    let no_file = None;
    let wrong = Resolved::from_spec(&spec, Path::new("/"), no_file).unwrap_err();

    assert!(wrong.what.contains("samples"), "{wrong:?}");
}

#[test]
fn defaults_apply_unless_a_host_overrides_them() {
    let text = r#"[cluster]
secure = false
[defaults]
transport = "ssh"
sudo = true
stores = ["/d"]
cache = "2GiB"
env = { A = "1", B = "1" }

[[host]]
name = "n1"
listen_addr = "10.0.0.1:26257"

[[host]]
name = "n2"
listen_addr = "10.0.0.2:26257"
transport = "local"
cache = "1GiB"
env = { B = "2" }
"#;
    let config = parse(text).unwrap();

    assert_eq!(
        config.reach[&HostName::new("n1")],
        Reach::Ssh { destination: "n1".into(), sudo: SUDO_TO_ROOT }
    );
    assert_eq!(
        config.reach[&HostName::new("n2")],
        Reach::Local { sudo: NO_SUDO },
        "the default for sudo applies only to hosts that use SSH"
    );

    let [n1, n2] = config.hosts.as_slice() else { panic!("two hosts") };
    assert_eq!((n1.cache.as_deref(), n2.cache.as_deref()), (Some("2GiB"), Some("1GiB")));
    assert_eq!((n1.stores[0].path.as_str(), n2.stores[0].path.as_str()), ("/d", "/d"));
    assert_eq!((n2.env["A"].as_str(), n2.env["B"].as_str()), ("1", "2"), "the variables are merged");
}

#[test]
fn name_in_defaults_is_reported_at_the_tables_header() {
    let text = r#"[cluster]
secure = false
[defaults]
name = "x"

[[host]]
name = "n1"
listen_addr = "10.0.0.1:26257"
"#;

    let error = parse(text).unwrap_err();

    assert!(error.contains("line 3: [defaults]: name"), "{error}");
}

#[test]
fn example_file_in_the_docs_is_a_valid_production_configuration() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    // Cargo adds this file to a packaged crate, which does not include `docs/`.
    if package.join("Cargo.toml.orig").exists() {
        return;
    }
    let path = package.join("../docs/cluster.toml");
    let (spec, source) = read(&path).unwrap();
    let config = Resolved::from_spec(&spec, path.parent().unwrap(), Some(&source.file)).unwrap();

    assert!(config.certificates.is_some());
    assert!(config.hosts.len() >= 4, "the example has the three hosts of the smallest cluster, and one more");
    for host in &config.hosts {
        assert!(matches!(config.reach[&host.name], Reach::Ssh { .. }), "{}", host.name);
        assert!(matches!(host.owner, Owner::Systemd { .. }), "{}", host.name);
        assert!(matches!(host.security, Security::Certs { .. }), "{}", host.name);
    }
}

/// `MINIMAL` has five lines.
#[test]
fn host_without_a_name_is_reported_with_its_line() {
    let error = parse(&append(MINIMAL, &["[[host]]", r#"listen_addr = "10.0.0.2:26257""#])).unwrap_err();
    assert!(error.contains("line 6: [[host]]: the name is missing"), "{error}");
}

/// Returns the journal directory of a cluster that is configured in code, or the error.
fn journal_directory(base: &str, label: &str) -> Result<std::path::PathBuf, String> {
    let spec = ClusterSpec::insecure(label, [HostSpec::local("n1", "10.0.0.1:26257")]);
    let no_file = None;
    let resolved = Resolved::from_spec(&spec, Path::new(base), no_file).map_err(|error| error.what)?;
    Ok(resolved.journal)
}

#[test]
fn cluster_configured_in_code_names_its_journal_directory_after_its_label() {
    for (label, expected) in [
        ("north", "/s/kwscale-journal/north"),
        // Characters that are unsafe in a path become dashes.
        ("../x y", "/s/kwscale-journal/---x-y"),
    ] {
        assert_eq!(journal_directory("/s", label).unwrap(), Path::new(expected));
    }
}

#[test]
fn cluster_configured_in_code_needs_a_label_for_its_journal_directory() {
    let no_label = "";

    let error = journal_directory("/s", no_label).unwrap_err();

    assert!(error.contains("give the cluster a label"), "{error}");
}

#[test]
fn common_typos_get_a_suggested_correction() {
    let address = r#"listen_addr = "10.0.0.1:26257""#;
    let name = r#"name = "n1""#;
    let replace = |right: &str, wrong: &str| MINIMAL.replacen(right, wrong, 1);
    let below_name = |lines: &[&str]| replace(name, &format!("{name}\n{}", lines.join("\n")));

    for (text, advice) in [
        (replace(address, "listen_addr = 28097"), r#"write `listen_addr = "HOST:28097"`"#),
        (
            replace(address, r#"listen_addr = ["10.0.0.1:26257"]"#),
            r#"write `listen_addr = "10.0.0.1:26257"`"#,
        ),
        (replace(address, "listen_addr = “10.0.0.1:26257”"), r#"write `listen_addr = "10.0.0.1:26257"`"#),
        (replace(address, r#"listen_addr = "10.0.0.1:26257"#), r#"write `listen_addr = "10.0.0.1:26257"`"#),
        (replace(address, r#"listen_addr = "http://10.0.0.1:26257""#), "is a URL; write host:port"),
        (replace(name, r#"name: "n1""#), r#"write `name = "n1"`"#),
        (replace(name, r#"name = "n1","#), r#"write `name = "n1"`"#),
        (replace(name, "name = 1"), r#"write `name = "1"`"#),
        (replace(name, "name ="), "`name =` has no value"),
        (below_name(&[r#"name = "n2""#]), "line 5: `name` appears twice: keep one"),
        (below_name(&["// the first"]), "a comment begins with `#`"),
        (below_name(&[r#"owner = "docker""#]), r#""docker" is not one of "quit", "pid""#),
        (below_name(&["stores = [/data]"]), r#"write `stores = ["/data"]`"#),
        (below_name(&["stores = /data"]), r#"write `stores = ["/data"]`"#),
        (below_name(&[r#"locality = {region = "a"}"#]), r#"write `locality = "region=a"`"#),
        (below_name(&["[sql]", "deadline = 5"]), r#"write, for example, `deadline = "5s"`"#),
        (below_name(&["[cluster]", r#"label = "a""#]), "`[cluster]` appears twice"),
        (replace("name = ", "name\u{3000}= "), "U+3000 only looks like a space"),
        (replace("name = ", "\u{a0}name = "), "U+00A0 only looks like a space"),
        (with_cluster_key(r#"seeds = "a:1, b:1""#), r#"write `seeds = ["a:1", "b:1"]`"#),
        (replace("name = ", "\u{200b}name = "), "U+200B is an invisible character"),
        (replace(name, r#"name = "n1" // the first"#), "a comment begins with `#`"),
        (below_name(&[r#"name = "n2""#]), "begin the next host with `[[host]]`"),
        (below_name(&[r#"seeds = ["a:1"]"#]), "`seeds` belongs below `[cluster]`"),
        (below_name(&[r#"stores = ["/data "]"#]), "'/data ' ends with a space"),
        (with_cluster_key(r#"stores = ["/data"]"#), "`stores` belongs below `[[host]]`"),
        (with_cluster_key(r#"journal = "C:\Users\x""#), "write `journal = 'C:\\Users\\x'`"),
        (with_cluster_key(r#"seeds = ["a:1,b:1"]"#), "the seed 'a:1,b:1' contains ','"),
        (replace("secure = false", "insecure = true"), "write `secure = false`"),
        (replace(address, r#"listen_addr = "10.0.0.1：26257""#), "is not an address: it contains '：'"),
        (replace(address, r#"listen_addr = " 10.0.0.1:26257""#), "is not an address: it contains ' '"),
        (replace("[[host]]", "[ [host] ]"), "write `[[host]]`"),
        (replace("[[host]]", "[[host]"), "write `[[host]]`"),
        (replace("[[host]]", "[host.n1]"), r#"write `[[host]]`, and below it `name = "n1"`"#),
        (replace("[cluster]", "[[cluster]]"), "`[[cluster]]` must be `[cluster]`"),
        (
            replace("[cluster]", ""),
            "`secure` is outside any table: put it below its table, such as `[cluster]`",
        ),
        (replace("[cluster]", "cluster:"), "write `[cluster]`"),
        (replace("[cluster]", r#"{"cluster": {}}"#), "invalid TOML"),
        (replace("false", "False"), "write `secure = false`"),
        (replace("false", "maybe"), "`secure` is true or false, without quotes"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.contains(advice), "{text}\n{advice}: {error}");
    }
}

#[test]
fn mutated_files_cause_no_panic() {
    let by_hand = include_str!("../../../tests/data/c5fa08c/by-hand/cluster.toml");
    let lab = include_str!("../../../tests/data/c5fa08c/lab/cluster.toml");
    let hooks_and_store = r#"[hooks]
joined = ["a"]
deadline = "1m"
[store]
name = "n"
address = "db:1"
tls = false
"#;
    let with_hooks_and_store = format!("{SECURE}{hooks_and_store}");

    crate::mutation::survives(&[by_hand, lab, &with_hooks_and_store], |text| drop(parse(text)));
}

/// Comparing each pair of these would take many minutes.
#[test]
fn two_hosts_with_one_address_are_found_among_very_many() {
    let table = |name: u16, port: u16| {
        format!("[[host]]\nname = \"h{name}\"\nadvertise_addr = \"10.1.0.1:{port}\"\n")
    };
    let hosts = String::from_iter((1..=20_000).map(|number| table(number, number)));

    let why = parse(&format!("{MINIMAL}\n{hosts}{}", table(0, 7))).err().unwrap();

    assert!(why.contains("hosts h7 and h0 have the same address"), "{why}");
}

#[test]
fn errors_repeat_no_password() {
    let in_cluster =
        ["seeds = [\"postgresql://root:hunter2@db1:26257/d\"]", "seeds = \"postgresql://root:hunter2@db1\""];
    let in_host =
        ["password = hunter2", "password: hunter2", "env = \"PW=hunter2\"", "[host.env]\nPW = hunter2"];

    let files =
        in_cluster.map(with_cluster_key).into_iter().chain(in_host.map(|line| append(MINIMAL, &[line])));
    for file in files {
        let message = parse(&file).err().unwrap();
        assert!(!message.contains("hunter2"), "{message}");
    }
}
