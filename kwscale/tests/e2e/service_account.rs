//! Hosts whose commands run as an account that has no sudo of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Case, search_path};

/// Grants what is run as another account, and refuses root.
const SUDO: &str = r#"#!/bin/sh
verdict=refused
while :; do
  case $1 in -u) verdict=granted; shift 2 ;; -p) shift 2 ;; --) shift; break ;; -*) shift ;; *) break ;; esac
done
echo $verdict >>"$0.log"
[ $verdict = granted ] && exec "$@"
"#;

/// A script that runs as root would not try sudo.
const ID: &str = r#"#!/bin/sh
[ "$*" = -u ] || exec /usr/bin/id "$@"
echo 1000
"#;

pub(crate) fn costs_no_refused_sudo(case: &Case) {
    let lab = case.lab(3, 20, &[]);
    lab.lab_command("add", &[]);
    lab.rewrite(|text| text.replace("[[host]]\n", "[[host]]\nsudo = \"kaiwudb\"\n"));
    for (name, script) in [("sudo", SUDO), ("id", ID)] {
        fs::write(lab.path(name), script).unwrap();
        fs::set_permissions(lab.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    let path = format!("{}:{}", lab.path(""), search_path());
    let env = [("PATH", path.as_str()), ("KWSCALE_CLUSTER", &lab.cluster_file())];
    for command in [&["hosts"][..], &["plan", "scale-out", "n4", "--wait-healthy", "3m"]] {
        case.start(command, &env).end(case).exit(0);
    }

    let log = fs::read_to_string(lab.path("sudo.log")).unwrap();
    assert!(log.contains("granted") && !log.contains("refused"), "{log}");
}
