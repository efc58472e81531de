//! Tests the checks on the certificates of hosts and on the location of the CA's key.

use kwdb_scale_core::topology::NodeId;

use super::*;

#[test]
fn refuses_a_new_host_with_unusable_certificates() {
    type Change = fn(&mut CertificateDirectory);
    let remove: Change = |dir| dir.files.retain(|f| f.name != "node.crt");
    let cases: [(Change, &str); 9] = [
        (remove, "there is no /etc/kaiwudb/certs/node.crt"),
        (|dir| dir.files.retain(|f| f.name != "node.key"), "there is no /etc/kaiwudb/certs/node.key"),
        (
            |dir| certificate_of(dir, "node.crt").names = vec!["10.9.9.9".into()],
            "is not for 10.0.0.6, but for 10.9.9.9",
        ),
        (
            |dir| certificate_of(dir, "node.crt").not_after = jiff::Timestamp::UNIX_EPOCH,
            "node.crt expired at 1970",
        ),
        (|dir| certificate_of(dir, "ca.crt").not_before = jiff::Timestamp::MAX, "ca.crt is not valid before"),
        (
            |dir| certificate_of(dir, "ca.crt").fingerprint = "ff".repeat(32),
            "to another CA (ffffffffffffffff)",
        ),
        (|dir| certificate_of(dir, "node.crt").issuer = "CN=Else".into(), "but by CN=Else"),
        (|dir| dir.files[4].mode = 0o740, "node.key has mode 740"),
        (
            |dir| certificate_of(dir, "node.crt").purposes = Some(vec!["1.3.6.1.5.5.7.3.1".into()]),
            "node.crt may not be used as that of a client",
        ),
    ];
    for (change, words) in cases {
        let mut scene = Scene::secure();
        change(scene.directory(NEW));
        let found = scene.assess(scale_out(&[NEW]));
        let refusal = found.refusals().next().unwrap_or_else(|| panic!("{words}")).to_string();
        assert!(refusal.contains("host-certificates") && refusal.contains(words), "{words}: {refusal}");
    }
    let mut scene = Scene::secure();
    scene.machine(NEW).certificates = Fact::Known(None);
    scene.refuses("host-certificates", &["h6", "does not exist", "newly issued certificates"]);
    scene.cluster.host_mut(NEW).archive_only = true;
    scene.refuses("host-certificates", &["certificates from the CA archive", "deploy.sh"]);
    let mut scene = Scene::secure();
    scene.cluster.host_mut(NEW).script = script(|_| {});
    assert!(scene.assess(scale_out(&[NEW])).refusals().next().is_none());
    scene.cluster.host_mut(NEW).script = script(|s| s.archive = Some(false));
    scene.refuses("script-join", &["h6", "kaiwudb_certs.tar.gz", "certificates from the CA archive"]);
    scene.cluster.host_mut(NEW).script = script(|s| s.unusable.push("no deploy.sh".into()));
    scene.refuses("script-join", &["h6", "no deploy.sh"]);
    scene.cluster.host_mut(NEW).script = script(|s| s.unfit.push("its store is encrypted".into()));
    scene.refuses("script-join", &["its store is encrypted"]);
    archives_on_hosts_of_the_script();
    scene.cluster.host_mut(NEW).script = Some(Fact::unknown("it was cut off"));
    scene.refuses("script-join", &["h6", "unknown", "it was cut off"]);

    let mut scene = Scene::secure();
    let soon = scene.cluster.now + SignedDuration::from_hours(24 * 29);
    certificate_of(scene.directory(NEW), "client.root.crt").not_after = soon;
    scene.warns("host-certificates-end", &["client.root.crt: expires at"]);

    // If no member's CA can be read for comparison, that is reported but not refused.
    let mut scene = Scene::secure();
    for node in 1..NEW {
        scene.machine(node).certificates = Fact::unknown("it may not be read");
    }
    scene.finds(scale_out(&[NEW]), Severity::Info, "host-untold", &["the cluster's CA"]);
}

#[test]
fn a_node_may_have_a_separate_client_certificate() {
    let mut scene = Scene::secure();
    let dir = scene.directory(NEW);
    for ending in ["crt", "key"] {
        let mut copy = dir.file(&format!("node.{ending}")).unwrap().clone();
        copy.name = format!("client.node.{ending}");
        dir.files.push(copy);
    }
    let server = certificate_of(dir, "node.crt");
    (server.common_name, server.purposes) =
        (Some("db6.example".into()), Some(vec!["1.3.6.1.5.5.7.3.1".into()]));
    assert!(!scene.assess(scale_out(&[NEW])).refused());
    certificate_of(scene.directory(NEW), "client.node.crt").common_name = Some("other".into());
    scene.refuses("host-certificates", &["client.node.crt has the common name 'other'"]);
    scene.directory(NEW).files.pop();
    scene.refuses("host-certificates", &["there is no", "client.node.key"]);
}

#[test]
fn damaged_certificates_refuse_a_new_host_and_warn_on_a_member() {
    type Change = fn(&mut CertificateDirectory);
    fn broken(dir: &mut CertificateDirectory, name: &str) {
        let file = dir.files.iter_mut().find(|f| f.name == name).unwrap();
        file.certificate = Some(Fact::unknown("it is empty"));
        file.fault = Some("it is empty".into());
    }
    fn key(dir: &mut CertificateDirectory, name: &str, key: KeyMatch) {
        dir.files.iter_mut().find(|f| f.name == name).unwrap().key = Some(Fact::Known(key));
    }
    let cases: [(Change, &str); 5] = [
        (|dir| broken(dir, "ca.crt"), "/etc/kaiwudb/certs/ca.crt: it is empty"),
        (|dir| broken(dir, "node.crt"), "/etc/kaiwudb/certs/node.crt: it is empty"),
        (|dir| key(dir, "node.crt", KeyMatch::Differs), "node.key is not the key of node.crt"),
        (|dir| key(dir, "node.crt", KeyMatch::NoKey), "node.key: this is not a PEM private key"),
        (
            |dir| {
                dir.fault = Some("it is no directory".into());
                dir.files.clear();
            },
            "/etc/kaiwudb/certs: it is no directory",
        ),
    ];
    for (change, words) in cases {
        let mut scene = Scene::secure();
        change(scene.directory(NEW));
        scene.refuses("host-certificates", &["h6", words]);
        // On a member, the damage is a warning: the node keeps running, but could not restart.
        let mut scene = Scene::secure();
        change(scene.directory(2));
        scene.warns("certificates-of-members", &["host h2", words]);
        scene.finds(scale_in(&[5]), Severity::Warn, "certificates-of-members", &["host h2", words]);
        // If new certificates are issued, the damage is only reported as information.
        let mut scene = Scene::secure();
        change(scene.directory(NEW));
        let mut request = scene.cluster.request(scale_out(&[NEW]));
        request.options.certificates = Certificates::Issue;
        let found = assess(&scene.cluster.observe(), &request, &Policy::default()).findings;
        if words.ends_with("no directory") {
            // A file in place of the directory prevents installing the new certificates.
            assert!(!found.iter().any(|f| f.check == "host-certificates-replaced"), "{found:#?}");
            let refusal = found.iter().find(|f| f.check == "host-certificates").unwrap();
            assert!(refusal.severity == Severity::Refuse && refusal.message.contains(words), "{refusal}");
            continue;
        }
        let note = found.iter().find(|f| f.check == "host-certificates-replaced").unwrap();
        assert_eq!(note.severity, Severity::Info);
        assert!(note.to_string().contains(words), "{note}");
        assert!(!found.iter().any(|f| f.check == "host-certificates"), "{found:#?}");
    }
    // A damaged root certificate is treated like a missing one: kwbase starts, but no command can log in.
    let mut scene = Scene::secure();
    broken(scene.directory(NEW), "client.root.crt");
    scene.cluster.host_mut(NEW).can_authenticate = Fact::Known(false);
    scene.warns("host-credentials", &["h6", "client.root.crt: it is empty"]);
    // A key that could not be compared with its certificate is reported.
    let mut scene = Scene::secure();
    let node = scene.directory(NEW).files.iter_mut().find(|f| f.name == "node.crt").unwrap();
    node.key = Some(Fact::unknown("the host has no openssl"));
    scene.finds(scale_out(&[NEW]), Severity::Info, "host-untold", &["node.key", "no openssl"]);
}

#[test]
fn reports_a_world_readable_ca_key_and_refuses_to_remove_its_last_copy() {
    let mut scene = Scene::secure();
    scene.directory(2).files.push(file("ca.key", 0o644, None));
    scene.warns("ca-key-open", &["host h2: /etc/kaiwudb/certs/ca.key (mode 644)"]);
    scene.finds(scale_in(&[5]), Severity::Warn, "ca-key-open", &["h2"]);
    // The permissions of the key at the configured location are checked too.
    let mut scene = Scene::secure();
    let configured = |mode| {
        Some(AuthorityKey { path: "/srv/ca/ca.key".into(), sha256: Fact::Known(Some("a".repeat(64))), mode })
    };
    scene.machine(1).authority_key = configured(Some(0o644));
    scene.warns("ca-key-open", &["host h1: /srv/ca/ca.key (mode 644)"]);
    for mode in [Some(0o640), None] {
        scene.machine(1).authority_key = configured(mode);
        assert!(
            !checks(&scene.assess(scale_out(&[NEW])), Severity::Warn).contains(&"ca-key-open".to_owned())
        );
    }

    // The host with the only copy of the key may not leave, until another host has a copy.
    let key = |sum: &str| {
        let mut key = file("ca.key", 0o600, None);
        key.sha256 = Some(Fact::Known(sum.repeat(64)));
        key
    };
    let mut scene = Scene::secure();
    scene.directory(5).files.push(key("a"));
    scene.finds(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", "ca.key", "remaining member", "elsewhere do not count"],
    );
    assert!(scene.assess(replace(&[5], &[NEW])).refused());
    assert!(!scene.assess(scale_in(&[4])).refused());
    scene.directory(1).files.push(key("a"));
    assert!(!scene.assess(scale_in(&[5])).refused());
    assert!(scene.assess(scale_in(&[1, 5])).refused(), "not both");
    // A copy counts on a member's host or on the control host, which need not have a node. A copy on a
    // machine that is not inspected, such as the operator's, does not count.
    scene.directory(1).files.pop();
    scene.cluster.inventory.control = Some(host(NEW));
    scene.directory(NEW).files.push(key("a"));
    assert!(!scene.assess(scale_in(&[5])).refused());
    scene.directory(NEW).files.pop();
    scene.cluster.inventory.control = None;
    scene.cluster.inventory.authority_elsewhere = true;
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5"]);
    scene.cluster.inventory.authority_elsewhere = false;
    scene.directory(1).files.push(key("a"));
    // A file with the same name is not a copy if it differs, is unreadable or is empty.
    *scene.directory(1).files.last_mut().unwrap() = key("b");
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", "host h1", "is another file"]);
    scene.directory(1).files.last_mut().unwrap().sha256 = Some(Fact::unknown("it may not be read"));
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["host h1", "it may not be read"]);
    scene.directory(1).files.last_mut().unwrap().size = 0;
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5"]);
    assert!(!scene.assess(scale_in(&[1])).refused(), "an empty file is no key");
    // If the leaving host's key is unreadable, no copy can be verified.
    *scene.directory(1).files.last_mut().unwrap() = key("a");
    scene.directory(5).files.last_mut().unwrap().sha256 = Some(Fact::unknown("it may not be read"));
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", "it may not be read"]);

    // The key is at the configured location instead of in the certificate directory.
    let mut scene = Scene::secure();
    scene.cluster.inventory.authority = Some(host(5));
    assert!(!scene.assess(scale_in(&[5])).refused(), "it was looked at, and has none");
    let path = "/root/ca/ca.key";
    let configured = |sha256| Some(AuthorityKey { path: path.into(), sha256, mode: None });
    scene.machine(5).authority_key = configured(Fact::Known(Some("a".repeat(64))));
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", path]);
    scene.directory(2).files.push(key("a"));
    assert!(!scene.assess(scale_in(&[5])).refused());
    scene.machine(5).authority_key = configured(Fact::unknown("it may not be read"));
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", path, "it may not be read"]);
    scene.machine(5).authority_key = configured(Fact::Known(None));
    assert!(!scene.assess(scale_in(&[5])).refused());
    scene.cluster.hosts.insert(host(5), Fact::unknown("nobody answers"));
    assert!(checks(&scene.assess(scale_in(&[5])), Severity::Refuse).iter().any(|c| c == "ca-key-last"));

    // The key is missing from the configured location, but may have been moved on the same host.
    let mut scene = Scene::secure();
    scene.machine(5).authority_key = configured(Fact::Known(None));
    scene.finds(
        scale_in(&[5]),
        Severity::Refuse,
        "ca-key-last",
        &["h5", path, "may be elsewhere", "configure the location of the CA's key"],
    );
    assert!(!scene.assess(scale_in(&[4])).refused());
    scene.directory(2).files.push(key("a"));
    assert!(!scene.assess(scale_in(&[5])).refused(), "another host has one");
    let looked = |authority| {
        let mut scene = Scene::secure();
        scene.machine(5).authority_key = configured(Fact::Known(None));
        let request = scene.cluster.request(scale_in(&[5]));
        refusals(&scene, authority, request, "ca-key-last")
    };
    let found = looked(Fact::unknown("no such file"));
    assert!(found.len() == 1 && found[0].contains("no such file"), "{found:?}");
    let elsewhere = inspected_ca(&mut Scene::secure());
    assert_eq!(looked(Fact::Known(elsewhere)), [""; 0], "it was found on h1");

    let peers = Peers { addresses: vec!["10.0.0.2".into()], ssh_port: Some(22), ssh_user: None };
    let mut scene = Scene::new();
    scene.machine(5).peers = Fact::Known(Some(peers.clone()));
    scene.finds(scale_in(&[5]), Severity::Refuse, "ca-key-last", &["h5", "/etc/kaiwudb/info/NODE"]);
    scene.machine(1).peers = Fact::Known(Some(peers));
    assert!(!scene.assess(scale_in(&[5])).refused());
}

#[test]
fn refuses_an_uninspected_leaving_host_that_may_hold_the_only_ca_key() {
    let of = |scene: &Scene, operation: Goal, check: &str| {
        let found = scene.assess(operation).findings;
        found.into_iter().find(|f| f.check == check).map(|f| (f.severity, f.to_string()))
    };
    let last = |scene: &Scene| of(scene, scale_in(&[5]), "ca-key-last");
    let unseen = |mut scene: Scene| {
        scene.cluster.hosts.insert(host(5), Fact::unknown("the host's key is another one"));
        scene
    };
    let scene = unseen(Scene::secure());
    let (severity, text) = last(&scene).unwrap();
    assert_eq!(severity, Severity::Refuse);
    for words in ["host h5 leaves", "the host's key is another one", "configure the location"] {
        assert!(text.contains(words), "{text}");
    }
    assert!(of(&scene, replace(&[5], &[NEW]), "ca-key-last").is_some());
    assert_eq!(of(&scene, scale_in(&[4]), "ca-key-last"), None, "that one was looked at");

    // The host may leave if a remaining host has the key, or is configured to have it.
    let key = || {
        let mut key = file("ca.key", 0o600, None);
        key.sha256 = Some(Fact::Known("a".repeat(64)));
        key
    };
    let mut scene = unseen(Scene::secure());
    scene.directory(2).files.push(key());
    assert_eq!(last(&scene), None);
    scene.directory(2).files.last_mut().unwrap().sha256 = Some(Fact::unknown("it may not be read"));
    assert!(last(&scene).is_some());
    *scene.directory(2).files.last_mut().unwrap() = key();
    scene.directory(2).files.iter_mut().find(|f| f.name == "ca.crt").unwrap().key =
        Some(Fact::Known(KeyMatch::Differs));
    assert!(last(&scene).is_some(), "it is another authority's");
    let mut scene = unseen(Scene::secure());
    scene.machine(2).authority_key = Some(AuthorityKey {
        path: "/root/ca/ca.key".into(),
        sha256: Fact::unknown("it may not be read"),
        mode: None,
    });
    scene.cluster.inventory.authority = Some(host(2));
    assert_eq!(last(&scene), None);
    scene.machine(2).authority_key = None;
    assert!(last(&scene).is_some(), "it was looked at, and has none");
    scene.cluster.hosts.insert(host(2), Fact::unknown("nobody answers"));
    assert_eq!(last(&scene), None);
    let mut scene = unseen(Scene::secure());
    scene.cluster.inventory.authority_elsewhere = true;
    assert_eq!(last(&scene), None);

    // No refusal if the cluster is insecure, or if no inspection of the host was attempted.
    assert_eq!(last(&unseen(Scene::new())), None);
    let mut scene = Scene::secure();
    scene.cluster.hosts.remove(&host(5));
    assert_eq!(last(&scene), None);
    // If no host can be inspected, it is unknown whether the cluster is insecure.
    let mut scene = Scene::new();
    for facts in scene.cluster.hosts.values_mut() {
        *facts = Fact::unknown("nobody answers");
    }
    assert!(last(&scene).is_some());

    // A dead node's machine may be lost, so this is only a warning.
    let mut scene = unseen(Scene::secure());
    scene.cluster.kill(5);
    assert_eq!(last(&scene), None);
    let (severity, text) = of(&scene, scale_in(&[5]), "ca-key-unseen").unwrap();
    assert!(severity == Severity::Warn && text.contains("host h5 leaves"), "{text}");
    scene.directory(2).files.push(key());
    assert_eq!(of(&scene, scale_in(&[5]), "ca-key-unseen"), None);
}

/// Returns the facts of the CA that issued the scene's certificates, with a matching key on h1.
fn inspected_ca(scene: &mut Scene) -> AuthorityFacts {
    let own = certificate_of(scene.directory(1), "ca.crt").fingerprint.clone();
    AuthorityFacts {
        place: "host h1".into(),
        fingerprint: own.clone(),
        not_after: jiff::Timestamp::MAX,
        can_sign: Fact::Known(true),
        key: Some(Fact::Known(KeyMatch::Fits)),
        build: Some(Fact::Known("V3.2.1".into())),
        key_file: Some(AuthorityKeyFile {
            host: host(1),
            path: "/etc/kaiwudb/certs/ca.key".into(),
            mode: None,
        }),
        trusted: [("host h1".to_owned(), Fact::Known(own))].into(),
        archive_only: Default::default(),
    }
}

/// Assesses `request` with these facts about the CA.
fn found(scene: &Scene, authority: Fact<AuthorityFacts>, request: &Request) -> Assessment {
    let mut observed = scene.cluster.observe();
    observed.reach = scene.reach.clone();
    observed.authority = Some(authority);
    assess(&observed, request, &Policy::default())
}

/// Returns the refusals of `check`, given these facts about the CA.
fn refusals(scene: &Scene, authority: Fact<AuthorityFacts>, request: Request, check: &str) -> Vec<String> {
    let found = found(scene, authority, &request);
    found.refusals().filter(|f| f.check == check).map(ToString::to_string).collect()
}

#[test]
fn warns_about_a_world_readable_ca_key_on_the_operators_machine() {
    let mut scene = Scene::secure();
    for (mode, open) in [(Some(0o644), true), (Some(0o600), false), (None, false)] {
        let mut facts = inspected_ca(&mut scene);
        facts.key_file =
            Some(AuthorityKeyFile { host: "operator".into(), path: "/safe/ca.key".into(), mode });
        let request = scene.cluster.request(scale_out(&[NEW]));
        let assessment = found(&scene, Fact::Known(facts), &request);
        let warnings: Vec<&Finding> =
            assessment.findings.iter().filter(|f| f.check == "ca-key-open").collect();
        assert_eq!(warnings.len(), usize::from(open), "{warnings:?}");
        assert!(warnings.iter().all(|f| f.to_string().contains("host operator: /safe/ca.key (mode 644)")));
    }
}

#[test]
fn refuses_if_the_ca_cannot_issue_certificates() {
    type Change = fn(&mut AuthorityFacts);
    let cases: [(Change, [&str; 2]); 5] = [
        (|_| {}, ["", ""]),
        (|f| f.key = Some(Fact::Known(KeyMatch::Differs)), ["its key does not match its certificate"; 2]),
        (|f| f.key = Some(Fact::Known(KeyMatch::NoKey)), ["not a PEM private key"; 2]),
        (|f| f.can_sign = Fact::Known(false), ["cannot be read on host h1"; 2]),
        // With the archive method, certificates are created on the new host, so the CA's host needs no
        // kwbase.
        (
            |f| f.build = Some(Fact::unknown("kwbase: the program is not there")),
            ["cannot be made on host h1: kwbase", ""],
        ),
    ];
    for (change, expected) in cases {
        for (method, words) in [Certificates::Issue, Certificates::Archive].into_iter().zip(expected) {
            let mut scene = Scene::secure();
            let mut facts = inspected_ca(&mut scene);
            change(&mut facts);
            let mut request = scene.cluster.request(scale_out(&[NEW]));
            request.options.certificates = method;
            let found = refusals(&scene, Fact::Known(facts), request, "certificates-authority");
            match words {
                "" => assert_eq!(found, [""; 0]),
                words => assert!(found.len() == 1 && found[0].contains(words), "{words}: {found:?}"),
            }
        }
    }
    let scene = Scene::secure();
    let mut request = scene.cluster.request(scale_out(&[NEW]));
    request.options.certificates = Certificates::Issue;
    let found = assess(&scene.cluster.observe(), &request, &Policy::default());
    assert!(found.refusals().any(|f| f.to_string().contains("no CA is configured")));
}

#[test]
fn only_a_repair_may_use_a_ca_that_expires_soon() {
    for (is_repair, hours_left, expected) in
        [(false, 240, Severity::Refuse), (true, 240, Severity::Warn), (true, 1, Severity::Refuse)]
    {
        let mut scene = Scene::secure();
        let mut facts = inspected_ca(&mut scene);
        facts.not_after = scene.cluster.now + SignedDuration::from_hours(hours_left);

        let mut request = scene.cluster.request(replace(&[5], &[NEW]));
        request.options.certificates = Certificates::Issue;
        if is_repair {
            scene.cluster.kill(5);
            request.operation = Goal::ReplaceGone { nodes: vec![NodeId(5).into()], hosts: vec![host(NEW)] };
        }

        let assessment = found(&scene, Fact::Known(facts), &request);
        let findings = assessment.findings.iter().filter(|f| f.check == "certificates-authority");
        assert_eq!(Vec::from_iter(findings.map(|f| f.severity)), [expected], "{hours_left} h");
    }
}

#[test]
fn inspected_ca_counts_as_a_copy_of_the_key_only_if_verified() {
    type Change = fn(&mut AuthorityFacts);
    let operators: Change = |f| {
        f.key_file =
            Some(AuthorityKeyFile { host: "kwscale".into(), path: "/safe/ca.key".into(), mode: None })
    };
    let cases: [(Change, &str); 7] = [
        (|_| {}, ""),
        // A custom issuer, whose key is not in a file.
        (|f| (f.key, f.key_file) = (None, None), ""),
        (|f| f.can_sign = Fact::Known(false), "cannot be read on host h1"),
        (|f| f.key = Some(Fact::Known(KeyMatch::Differs)), "its key does not match its certificate"),
        (|f| f.key = Some(Fact::unknown("the host has no openssl")), "the host has no openssl"),
        (|f| f.fingerprint = "ee".repeat(32), "host h1 trusts"),
        (|f| f.trusted = [("host h1".to_owned(), Fact::unknown("no route"))].into(), "host h1: no route"),
    ];
    let mut key = file("ca.key", 0o600, None);
    key.sha256 = Some(Fact::Known("a".repeat(64)));
    for (change, words) in cases {
        for unseen in [true, false] {
            let mut scene = Scene::secure();
            let mut facts = inspected_ca(&mut scene);
            operators(&mut facts);
            change(&mut facts);
            if unseen {
                scene.cluster.hosts.insert(host(5), Fact::unknown("nobody answers"));
            } else {
                scene.directory(5).files.push(key.clone());
            }
            // Once the CA was inspected, the caller's claim that the key is elsewhere is ignored.
            scene.cluster.inventory.authority_elsewhere = true;
            let request = scene.cluster.request(scale_in(&[5]));
            let found = refusals(&scene, Fact::Known(facts), request, "ca-key-last");
            match words {
                "" => assert_eq!(found, [""; 0]),
                words => assert!(found.len() == 1 && found[0].contains(words), "{words}: {found:?}"),
            }
        }
    }
    let mut scene = Scene::secure();
    scene.directory(5).files.push(key);
    let request = || scene.cluster.request(scale_in(&[5]));
    let found = refusals(&scene, Fact::unknown("no such file"), request(), "ca-key-last");
    assert!(found.len() == 1 && found[0].contains("no such file"), "{found:?}");
    // The CA's key file is on the leaving host, or may be the same file as that host's key.
    for (holder, path, words) in [
        (host(5), "/root/ca/ca.key", "is on host h5, which leaves"),
        ("kwscale".into(), "/etc/kaiwudb/certs/ca.key", "may be the same file"),
    ] {
        let mut facts = inspected_ca(&mut Scene::secure());
        facts.key_file = Some(AuthorityKeyFile { host: holder, path: path.into(), mode: None });
        let found = refusals(&scene, Fact::Known(facts), request(), "ca-key-last");
        assert!(found.len() == 1 && found[0].contains(words), "{found:?}");
    }
}

#[test]
fn warns_about_an_unusable_root_client_certificate() {
    type Change = fn(&mut CertificateDirectory);
    let cases: [(Change, &str); 4] = [
        (|dir| certificate_of(dir, "client.root.crt").issuer = "CN=Else".into(), "but by CN=Else"),
        (
            |dir| certificate_of(dir, "client.root.crt").not_after = jiff::Timestamp::UNIX_EPOCH,
            "client.root.crt expired at 1970",
        ),
        (
            |dir| certificate_of(dir, "client.root.crt").purposes = Some(vec!["1.3.6.1.5.5.7.3.1".into()]),
            "client.root.crt may not be used as that of a client",
        ),
        (
            |dir| {
                let mut other = dir.file("ca.crt").unwrap().clone();
                other.name = "ca-client.crt".into();
                dir.files.push(other);
                certificate_of(dir, "ca-client.crt").subject = "CN=Clients".into();
            },
            "by the CA of ca-client.crt there",
        ),
    ];
    for (change, words) in cases {
        let mut scene = Scene::secure();
        change(scene.directory(NEW));
        scene.warns("host-credentials", &["h6", words, "client.root.key of the cluster's CA"]);
        let found = scene.assess(scale_out(&[NEW]));
        assert!(!found.findings.iter().any(|f| f.check == "host-certificates-end"), "{words}");
    }
}

#[test]
fn repair_warns_to_keep_the_machine_of_the_ca_on() {
    let mut scene = Scene::secure();
    for (lost, method, warns) in
        [(1, Certificates::Issue, true), (2, Certificates::Issue, false), (1, Certificates::Present, false)]
    {
        let goal = Goal::ReplaceGone { nodes: vec![host(lost).into()], hosts: vec![host(NEW)] };
        let mut request = scene.cluster.request(goal);
        request.options.certificates = method;

        let authority = Fact::Known(inspected_ca(&mut scene));
        assert_eq!(found(&scene, authority, &request).verdicts().contains_key("gone-needed"), warns);
    }
}
