//! Tests of reading and validating `cluster.toml`.

mod compat;

use kwdb_scale_core::kwbase::Security;
use kwdb_scale_core::owner::Owner;

use super::*;

const MINIMAL: &str =
    "[cluster]\nsecure = false\n[[host]]\nname = \"n1\"\nlisten_addr = \"10.0.0.1:26257\"\n";

const SECURE: &str = "[cluster]\nsecure = true\ncerts = \"c\"\n[[host]]\nname = \"n1\"\n\
                      listen_addr = \"10.0.0.1:26257\"\n";

/// Both hosts are local and use the cluster's directory, until n2 gets its own directory or machine.
#[test]
fn detects_hosts_that_share_a_certificate_directory() {
    let more = "[[host]]\nname = \"n2\"\nlisten_addr = \"10.0.0.2:26257\"\n";
    let config = parse(&format!("{SECURE}{more}")).unwrap();
    assert_eq!(config.host_sharing_certificates(&HostName::new("n2")), Some(&HostName::new("n1")));
    for own in ["certs_dir = \"/c2\"\n", "transport = \"ssh\"\n"] {
        let config = parse(&format!("{SECURE}{more}{own}")).unwrap();
        assert_eq!(config.host_sharing_certificates(&HostName::new("n2")), None, "{own}");
    }
}

/// The file is `/c/cluster.toml`.
#[test]
fn local_ca_key_is_resolved_against_the_file_but_not_assumed_to_be_there() {
    let config = parse(&format!("{SECURE}[certificates]\nca_key = \"safe/ca.key\"\n")).unwrap();

    // The authority is the host that has the CA's key. With `authority_elsewhere`, no host is assumed to.
    let inventory = config.inventory();
    assert_eq!(inventory.authority, None, "the file has no `ca_host`");
    assert!(!inventory.authority_elsewhere, "the checks must still look for the key on the hosts");
    let insecure = parse(MINIMAL).unwrap().inventory();
    assert!(insecure.authority_elsewhere, "an insecure cluster has no key to look for");
    let certificates = config.certificates.unwrap();
    assert_eq!(certificates.ca_key, Path::new("/c/safe/ca.key"));
    assert_eq!(certificates.ca_crt, Path::new("/c/safe/ca.crt"));
}

/// Parses and validates `text` as the file `/c/cluster.toml`.
fn parse(text: &str) -> Result<Resolved, String> {
    let (spec, source) =
        super::parse(Path::new("/c/cluster.toml"), text.to_owned()).map_err(|e| e.to_string())?;
    Resolved::from_spec(&spec, Path::new("/c"), Some(&source.file))
        .map_err(|wrong| source.error(wrong).to_string())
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
        (
            MINIMAL.replace("secure", "lable = \"a\"\nsecure"),
            "line 2: unknown key `lable`: did you mean `label`?",
        ),
        // No key is similar to this one, so the error lists them all, beginning with `name`.
        (format!("{MINIMAL}colour = 1\n"), "unknown key `colour`; the keys here are name, "),
        (MINIMAL.replace("[[host]]", "[host]"), "line 3: `[host]` must be `[[host]]`"),
        (
            format!("{MINIMAL}stores = \"/data\" # one\n"),
            "line 6: expected a list: write `stores = [\"/data\"]`",
        ),
        (MINIMAL.replace("secure = false\n", ""), "the key `secure` is missing"),
        (MINIMAL.replace("false", "\"false\""), "`secure` is true or false, without quotes"),
        (MINIMAL.replace("false", "no"), "`secure` is true or false, without quotes"),
        (MINIMAL.replace("\"n1\"", "n1"), "line 4: write `name = \"n1\"`"),
        (MINIMAL.replace("\"10.0.0.1:26257\"", "10.0.0.1:26257"), "write `listen_addr = \"10.0.0.1:26257\"`"),
        (MINIMAL.replace("secure", "seeds = \"a:1\", \"b:1\"\nsecure"), "write `seeds = [\"a:1\", \"b:1\"]`"),
        (format!("{MINIMAL}[policy]\npol = \"1s\"\n"), "[policy]: unknown key `pol`: did you mean `poll`?"),
        (format!("{MINIMAL}[host]\nname = \"n2\"\n"), "`[host]` must be `[[host]]`"),
        (
            format!("{}[[host]]\nname = \"n2\"\n", MINIMAL.replace("[[host]]", "[host]")),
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
        (format!("{MINIMAL}stroes = [\"/a\"]\n"), 6, "stroes"),
        (format!("{MINIMAL}[sql]\nusr = \"root\"\n"), 7, "usr"),
        (format!("{MINIMAL}[policy]\npol = \"1s\"\n"), 7, "pol"),
        (format!("{MINIMAL}[other]\n"), 6, "other"),
        (format!("{MINIMAL}[certificates]\nca_kye = \"/a\"\n"), 7, "ca_kye"),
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
    let host = "[[host]]\nname = \"n1\"\nlisten_addr = \"10.0.0.1:26257\"\n";
    for (text, part_of_error) in [
        ("".to_owned(), "cluster"),
        ("[cluster]\nsecure = false\n".to_owned(), "seeds"),
        (format!("[cluster]\nsecure = true\n{host}"), "certs"),
        (format!("[cluster]\nsecure = false\ncerts = \"c\"\n{host}"), "leave certs out"),
        (format!("[cluster]\nsecure = false\nseeds = [\"a\"]\n{host}"), "host:port"),
        (format!("[cluster]\nsecure = false\ncontrol_host = \"n9\"\n{host}"), "control_host"),
        (format!("{MINIMAL}{host}"), "twice"),
        (format!("{MINIMAL}{}", host.replace("n1", "n2")), "the same address"),
        (format!("{MINIMAL}{}", host.replace("n1", "7")), "a number"),
        (format!("{MINIMAL}[[host]]\nname = \"n2\"\n"), "advertise_addr"),
        (format!("{MINIMAL}stores = [\"rel\"]\n"), "absolute"),
        (format!("{MINIMAL}transport = \"carrier-pigeon\"\n"), "carrier-pigeon"),
        (format!("{MINIMAL}[ssh]\nkey = \"none\"\n"), "name your private key"),
        (format!("{MINIMAL}user = \"ops\"\n"), "ssh = \"ops@HOST:PORT\""),
        (format!("{MINIMAL}env = {{ A = 100 }}\n"), "env = { A = \"100\" }"),
        (format!("{MINIMAL}[ssh]\nconfig = \"\"\n"), "[ssh]: config = \"\" is not the path of a file"),
        (format!("{MINIMAL}[ssh]\nconfig = \"/\"\n"), "[ssh]: config = \"/\" is not the path of a file"),
        (
            format!("{MINIMAL}[ssh]\nsudo_password_env = \"KWSCALE_TEST_NOT_SET\"\n"),
            "KWSCALE_TEST_NOT_SET of sudo_password_env",
        ),
        (
            format!("{MINIMAL}[ssh]\nsudo_password_env = \"A\"\nsudo_password_file = \"b\"\n"),
            "both sudo_password_file",
        ),
        // `PATH` stands for any variable that is set.
        (format!("{MINIMAL}[ssh]\nsudo_password_env = \"PATH\"\n"), "no [[host]] has sudo"),
        (format!("{MINIMAL}[certificates]\nca_key = \"/a\"\n"), "secure = false"),
        (format!("{SECURE}[certificates]\n"), "ca_key"),
        (format!("{SECURE}[certificates]\nca_key = \"a\"\nca_host = \"n1\"\n"), "absolute"),
        (format!("{SECURE}[certificates]\nca_key = \"/a\"\nnames = [\"-x\"]\n"), "'-x'"),
        (format!("{SECURE}[certificates]\nca_key = \"/a\"\nowner = \"root\"\n"), "user:group"),
        (format!("{MINIMAL}[policy]\nsamples = 0\n"), "samples"),
        (format!("{MINIMAL}[policy]\nsamples = 1\n"), "2 to 1000"),
        (format!("{MINIMAL}[policy]\nsample_spacing = \"-1s\"\n"), "not positive"),
        // The error points at the line of `poll`, and not at the valid key before it.
        (format!("{MINIMAL}[policy]\nlist_ranges = 3\npoll = \"1h\"\n"), "line 8"),
        (format!("{MINIMAL}[policy]\njoin_deadline = \"2562047788015215h\"\n"), "join_deadline"),
        // An hour between polls is too long for the default `stall_after`.
        (format!("{MINIMAL}[policy]\npoll = \"1h\"\n"), "stall_after"),
        (MINIMAL.replace("26257", "0"), "port 0"),
        (MINIMAL.replace("\"n1\"", "\"99999999999\""), "a number"),
        (MINIMAL.replace("\"n1\"", "\"--help\""), "cannot be used on a command line"),
        (MINIMAL.replace("\"n1\"", "\"a\\nb\""), "cannot be used on a command line"),
        (format!("{MINIMAL}[policy]\npoll = \"0s\"\n"), "poll"),
        (format!("{MINIMAL}[policy]\npoll = \"soon\"\n"), "line 7: [policy]: poll = \"soon\" cannot be used"),
        (format!("{MINIMAL}[policy]\nsamples = \"many\"\n"), "expected a value such as 3"),
        (format!("{MINIMAL}[policy]\nstall_after = \"-1s\"\n"), "not positive"),
        (format!("{MINIMAL}[sql]\npassword_env = \"KWSCALE_TEST_NOT_SET\"\n"), "KWSCALE_TEST_NOT_SET"),
        (format!("{MINIMAL}[sql]\npassword_file = \"none\"\n"), "/c/none"),
        (format!("{MINIMAL}[sql]\ndeadline = \"-1s\"\n"), "deadline"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.starts_with("/c/cluster.toml"), "{text}\n{error}");
        assert!(error.contains(part_of_error), "{text}\n{error}");
        assert!(!error.contains('\n'), "{error}");
    }
}

/// `MINIMAL` has the local host n1, and is parsed as `/c/cluster.toml`.
#[test]
fn resolves_transport_destination_and_sudo_of_each_host() {
    let ssh_hosts = "[ssh]\nconfig = \"ssh_config\"\n[[host]]\nname = \"n2\"\nlisten_addr = \"10.0.0.2:26257\"\n\
                     transport = \"ssh\"\nssh = \"ops@db2\"\nsudo = \"kaiwudb\"\n[[host]]\nname = \"n3\"\n\
                     listen_addr = \"10.0.0.3:26257\"\ntransport = \"ssh\"\n";
    let config = parse(&format!("{MINIMAL}{ssh_hosts}")).unwrap();
    assert_eq!(config.ssh.config.as_deref(), Some(Path::new("/c/ssh_config")));
    assert_eq!(config.reach[&HostName::new("n1")], Reach::Local { sudo: None });
    let ssh = |destination: &str, sudo| Reach::Ssh { destination: destination.to_owned(), sudo };
    // The inner option of `sudo` is the user to become.
    assert_eq!(config.reach[&HostName::new("n2")], ssh("ops@db2", Some(Some("kaiwudb".to_owned()))));
    assert_eq!(config.reach[&HostName::new("n3")], ssh("n3", None));
}

/// The keys are appended to the one `[[host]]` of `MINIMAL`. The default unit is `kaiwudb`, and the default
/// engine is `docker`.
#[test]
fn validates_method_and_owner_of_hosts() {
    let script = "method = \"deploy.sh\"\ninstall_dir = \"/opt/kwdb_install\"\n";
    let config = parse(&format!("{MINIMAL}{script}")).unwrap();
    assert_eq!(config.deploy[0].install_dir, "/opt/kwdb_install");
    assert_eq!(config.hosts[0].owner, Owner::Systemd { unit: "kaiwudb".into() });

    // A host that runs `deploy.sh` for a container needs no `output_file`.
    parse(&format!("{MINIMAL}{script}exec_prefix = [\"docker\", \"exec\", \"-i\", \"c\"]\n")).unwrap();

    let owned = parse(&format!("{MINIMAL}owner = \"systemd\"\n")).unwrap();
    assert_eq!(owned.hosts[0].owner, Owner::Systemd { unit: "kaiwudb".into() });

    let container = parse(&format!("{MINIMAL}owner = \"container\"\ncontainer = \"kw\"\n")).unwrap();
    assert_eq!(container.hosts[0].owner, Owner::Container { engine: "docker".into(), name: "kw".into() });

    for (keys, part_of_error) in [
        ("method = \"deploy.sh\"\n", "without install_dir"),
        ("method = \"ansible\"\n", "ansible"),
        ("install_dir = \"/opt/k\"\n", "add that, or leave it out"),
        ("method = \"deploy.sh\"\ninstall_dir = \"/opt/a b\"\n", "unquoted"),
        ("method = \"deploy.sh\"\ninstall_dir = \"/opt/k\"\nowner = \"systemd\"\n", "always unit kaiwudb"),
        ("owner = \"container\"\n", "the container's name"),
        ("unit = \"kaiwudb\"\n", "owner = \"systemd\""),
        ("owner = \"systemd\"\nunit = \"a b\"\n", "owner.systemd.unit"),
    ] {
        let error = parse(&format!("{MINIMAL}{keys}")).unwrap_err();
        assert!(error.contains(part_of_error), "{keys}: {error}");
        assert!(!error.contains('\n'), "{keys}: {error}");
    }
}

/// The file is `/c/cluster.toml`.
#[test]
fn relative_certs_path_is_resolved_against_the_file() {
    let text = MINIMAL.replace("secure = false", "secure = true\ncerts = \"certs\"");
    let config = parse(&text).unwrap();
    assert_eq!(config.certs.as_deref(), Some(Path::new("/c/certs")));
    assert_eq!(config.hosts[0].security, Security::Certs { certs_dir: "/c/certs".into() });
}

#[test]
fn configuration_round_trips_through_toml_and_json() {
    let mut host = HostSpec::over_ssh("n2", "10.0.0.2:26257", "ops@db2");
    host.sudo = Some(Sudo::User("kaiwudb".to_owned()));
    host.env.insert("A".to_owned(), "b".to_owned());
    let mut spec = ClusterSpec::secure("north", "/certs", [HostSpec::local("n1", "10.0.0.1:26257"), host]);
    spec.policy.samples = 5;
    spec.policy.poll = jiff::SignedDuration::from_millis(250);
    spec.sql.deadline = Some(jiff::SignedDuration::from_secs(7));
    spec.defaults.cache = Some("2GiB".to_owned());

    let text = toml::to_string(&spec).unwrap();
    assert_eq!(toml::from_str::<ClusterSpec>(&text).unwrap(), spec, "{text}");
    let json = serde_json::to_string(&spec).unwrap();
    assert_eq!(serde_json::from_str::<ClusterSpec>(&json).unwrap(), spec, "{json}");

    // JSON and values from code are validated as a file is.
    let error = serde_json::from_str::<ClusterSpec>(&json.replace("samples", "smaples")).unwrap_err();
    assert!(error.to_string().contains("smaples"), "{error}");

    spec.policy.samples = 0;
    let wrong = Resolved::from_spec(&spec, Path::new("/"), None).unwrap_err();
    assert!(wrong.what.contains("samples"), "{wrong:?}");
}

#[test]
fn defaults_apply_unless_a_host_overrides_them() {
    let text = "[cluster]\nsecure = false\n[defaults]\ntransport = \"ssh\"\nsudo = true\nstores = [\"/d\"]\ncache = \"2GiB\"\n\
                env = { A = \"1\", B = \"1\" }\n\
                [[host]]\nname = \"n1\"\nlisten_addr = \"10.0.0.1:26257\"\n\
                [[host]]\nname = \"n2\"\nlisten_addr = \"10.0.0.2:26257\"\ntransport = \"local\"\ncache = \"1GiB\"\nenv = { B = \"2\" }\n";
    let config = parse(text).unwrap();

    let sudo_to_root = Some(None);
    assert_eq!(
        config.reach[&HostName::new("n1")],
        Reach::Ssh { destination: "n1".into(), sudo: sudo_to_root }
    );
    assert_eq!(
        config.reach[&HostName::new("n2")],
        Reach::Local { sudo: None },
        "ssh and sudo are left out with their transport"
    );

    let [n1, n2] = config.hosts.as_slice() else { panic!("two hosts") };
    assert_eq!((n1.cache.as_deref(), n2.cache.as_deref()), (Some("2GiB"), Some("1GiB")));
    assert_eq!((n1.stores[0].path.as_str(), n2.stores[0].path.as_str()), ("/d", "/d"));
    assert_eq!((n2.env["A"].as_str(), n2.env["B"].as_str()), ("1", "2"), "the variables are merged");

    // A name cannot have a default.
    let error = parse(&text.replace("[defaults]\n", "[defaults]\nname = \"x\"\n")).unwrap_err();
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
    assert!(config.hosts.len() >= 4);
    for host in &config.hosts {
        assert!(matches!(config.reach[&host.name], Reach::Ssh { .. }), "{}", host.name);
        assert!(matches!(host.owner, Owner::Systemd { .. }), "{}", host.name);
        assert!(matches!(host.security, Security::Certs { .. }), "{}", host.name);
    }
}

/// `MINIMAL` has five lines.
#[test]
fn host_without_a_name_is_reported_with_its_line() {
    let error = parse(&format!("{MINIMAL}[[host]]\nlisten_addr = \"10.0.0.2:26257\"\n")).unwrap_err();
    assert!(error.contains("line 6: [[host]]: the name is missing"), "{error}");
}

#[test]
fn journal_directory_includes_the_label_if_there_is_no_file() {
    let spec = |label: &str| ClusterSpec::insecure(label, [HostSpec::local("n1", "10.0.0.1:26257")]);
    let journal = |spec: &ClusterSpec| Resolved::from_spec(spec, Path::new("/s"), None).map(|r| r.journal);
    assert_eq!(journal(&spec("north")).unwrap(), Path::new("/s/kwscale-journal/north"));
    // Characters that are unsafe in a path become dashes.
    assert_eq!(journal(&spec("../x y")).unwrap(), Path::new("/s/kwscale-journal/---x-y"));
    assert!(journal(&spec("")).unwrap_err().what.contains("give the cluster a label"));
}

/// Each case has a valid part of the file, the typo that replaces it, and the expected advice.
#[test]
fn common_typos_get_a_suggested_correction() {
    let address = "listen_addr = \"10.0.0.1:26257\"";
    for (right, wrong, words) in [
        (address, "listen_addr = 28097", "write `listen_addr = \"HOST:28097\"`"),
        (address, "listen_addr = [\"10.0.0.1:26257\"]", "write `listen_addr = \"10.0.0.1:26257\"`"),
        (address, "listen_addr = “10.0.0.1:26257”", "write `listen_addr = \"10.0.0.1:26257\"`"),
        (address, "listen_addr = \"10.0.0.1:26257", "write `listen_addr = \"10.0.0.1:26257\"`"),
        (address, "listen_addr = \"http://10.0.0.1:26257\"", "is a URL; write host:port"),
        ("name = \"n1\"", "name: \"n1\"", "write `name = \"n1\"`"),
        ("name = \"n1\"", "name = \"n1\",", "write `name = \"n1\"`"),
        ("name = \"n1\"", "name = 1", "write `name = \"1\"`"),
        ("name = \"n1\"", "name =", "`name =` has no value"),
        ("name = \"n1\"", "name = \"n1\"\nname = \"n2\"", "line 5: `name` appears twice: keep one"),
        ("name = \"n1\"", "name = \"n1\"\n// the first", "a comment begins with `#`"),
        ("name = \"n1\"", "name = \"n1\"\nowner = \"docker\"", "\"docker\" is not one of \"quit\", \"pid\""),
        ("name = \"n1\"", "name = \"n1\"\nstores = [/data]", "write `stores = [\"/data\"]`"),
        ("name = \"n1\"", "name = \"n1\"\nstores = /data", "write `stores = [\"/data\"]`"),
        ("name = \"n1\"", "name = \"n1\"\nlocality = {region = \"a\"}", "write `locality = \"region=a\"`"),
        ("name = \"n1\"", "name = \"n1\"\n[sql]\ndeadline = 5", "write, for example, `deadline = \"5s\"`"),
        ("name = \"n1\"", "name = \"n1\"\n[cluster]\nlabel = \"a\"", "`[cluster]` appears twice"),
        ("name = ", "name\u{3000}= ", "U+3000 only looks like a space"),
        ("name = ", "\u{a0}name = ", "U+00A0 only looks like a space"),
        ("secure", "seeds = \"a:1, b:1\"\nsecure", "write `seeds = [\"a:1\", \"b:1\"]`"),
        ("name = ", "\u{200b}name = ", "U+200B is an invisible character"),
        ("name = \"n1\"", "name = \"n1\" // the first", "a comment begins with `#`"),
        ("name = \"n1\"", "name = \"n1\"\nname = \"n2\"", "begin the next host with `[[host]]`"),
        ("name = \"n1\"", "name = \"n1\"\nseeds = [\"a:1\"]", "`seeds` belongs below `[cluster]`"),
        ("name = \"n1\"", "name = \"n1\"\nstores = [\"/data \"]", "'/data ' ends with a space"),
        ("secure", "stores = [\"/data\"]\nsecure", "`stores` belongs below `[[host]]`"),
        ("secure", "journal = \"C:\\Users\\x\"\nsecure", "write `journal = 'C:\\Users\\x'`"),
        ("secure", "seeds = [\"a:1,b:1\"]\nsecure", "the seed 'a:1,b:1' contains ','"),
        ("secure = false", "insecure = true", "write `secure = false`"),
        (address, "listen_addr = \"10.0.0.1：26257\"", "is not an address: it contains '：'"),
        (address, "listen_addr = \" 10.0.0.1:26257\"", "is not an address: it contains ' '"),
        ("[[host]]", "[ [host] ]", "write `[[host]]`"),
        ("[[host]]", "[[host]", "write `[[host]]`"),
        ("[[host]]", "[host.n1]", "write `[[host]]`, and below it `name = \"n1\"`"),
        ("[cluster]", "[[cluster]]", "`[[cluster]]` must be `[cluster]`"),
        ("[cluster]", "", "`secure` is outside any table: put it below its table, such as `[cluster]`"),
        ("[cluster]", "cluster:", "write `[cluster]`"),
        ("[cluster]", "{\"cluster\": {}}", "invalid TOML"),
        ("false", "False", "write `secure = false`"),
        ("false", "maybe", "`secure` is true or false, without quotes"),
    ] {
        let error = parse(&MINIMAL.replacen(right, wrong, 1)).unwrap_err();
        assert!(error.contains(words), "{wrong}: {words}: {error}");
    }
}

#[test]
fn mutated_files_cause_no_panic() {
    let by_hand = include_str!("../../../tests/data/c5fa08c/by-hand/cluster.toml");
    let lab = include_str!("../../../tests/data/c5fa08c/lab/cluster.toml");
    let with_hooks_and_store = format!(
        "{SECURE}[hooks]\njoined = [\"a\"]\ndeadline = \"1m\"\n[store]\nname = \"n\"\naddress = \"db:1\"\ntls = false\n"
    );
    crate::mutation::survives(&[by_hand, lab, &with_hooks_and_store], |text| drop(parse(text)));
}
