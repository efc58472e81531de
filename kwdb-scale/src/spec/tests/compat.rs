//! Tests that a `cluster.toml` of an older version still loads completely and has the same meaning.
//!
//! `tests/data` has a directory for each commit that changed the file format, named after that commit. Never
//! edit those files: if a test fails, change the code.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::spec::{Reach, Resolved, read};

/// The `cluster.json` beside each file holds the values that the old version resolved from it.
#[test]
fn old_cluster_toml_resolves_to_the_same_values() {
    for folder in ["by-hand", "lab"] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/c5fa08c").join(folder);
        let was = fs::read_to_string(dir.join("cluster.json")).unwrap();
        let now = resolved_json(&dir.join("cluster.toml"));

        assert_kept(&serde_json::from_str(&was).unwrap(), &now, folder);
    }
}

/// Asserts that `is` contains every value of `was`. It may have additional keys.
fn assert_kept(was: &Value, is: &Value, at: &str) {
    match (was, is) {
        (Value::Object(was), Value::Object(is)) => {
            for (key, value) in was {
                assert_kept(value, is.get(key).unwrap_or(&Value::Null), &format!("{at}: {key}"));
            }
        }
        (Value::Array(was), Value::Array(is)) if was.len() == is.len() => {
            was.iter()
                .zip(is)
                .enumerate()
                .for_each(|(i, (was, is))| assert_kept(was, is, &format!("{at}: {i}")));
        }
        _ => assert_eq!(was, is, "{at}"),
    }
}

/// Returns the resolved configuration as JSON, with the file's directory replaced by `DIR`.
fn resolved_json(path: &Path) -> Value {
    let (spec, source) = read(path).unwrap();
    let config = Resolved::from_spec(&spec, path.parent().unwrap(), Some(&source.file)).unwrap();
    let sql = &config.sql;
    let reach = config.reach.iter().map(|(host, reach)| {
        let reach = match reach {
            Reach::Local { sudo: None } => json!("local"),
            Reach::Local { sudo } => json!({ "sudo": sudo }),
            Reach::Ssh { destination, sudo } => json!({ "ssh": destination, "sudo": sudo }),
            Reach::Custom => json!("custom"),
        };
        (host.to_string(), reach)
    });
    let certificates = config.certificates.as_ref().map(|c| {
        json!({
            "ca_host": c.ca_host,
            "ca_key": c.ca_key,
            "ca_crt": c.ca_crt,
            "program": c.program,
            "names": c.names,
            "owner": c.owner,
            "keep_ca_key": c.keep_ca_key,
        })
    });
    let value = json!({
        "label": config.label,
        "seeds": config.seeds,
        "certs": config.certs,
        "control_host": config.control_host,
        "control": format!("{:?}", config.control),
        "journal": config.journal,
        "sql": {
            "user": sql.user,
            "client_certificate": sql.client_certificate,
            "server_name": sql.server_name,
            "connect_timeout": sql.connect_timeout,
            "statement_timeout": sql.statement_timeout,
            "deadline": sql.deadline,
            "observe_deadline": sql.observe_deadline,
        },
        "policy": config.policy,
        "hosts": config.hosts,
        "reach": reach.collect::<serde_json::Map<_, _>>(),
        "deploy": config.deploy,
        "ssh_config": config.ssh.config,
        "certificates": certificates,
        "inventory": config.inventory(),
    });
    let dir = path.parent().unwrap().display().to_string();
    serde_json::from_str(&value.to_string().replace(&dir, "DIR")).unwrap()
}
