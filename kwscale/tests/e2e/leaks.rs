//! Plants a marker in each source of secrets, and searches every output, file and child process for it.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use kwdb_scale_sim::process::{Listeners, Pace, reserve_addresses};

use crate::refuse::{settled_cluster, write_cluster_file};
use crate::support::{Case, KWSCALE, REFUSED, with_host_line};

const MARKER: &str = "marker-4711";

#[track_caller]
fn assert_absent(text: &str, place: impl std::fmt::Display) {
    assert!(!text.contains(MARKER), "a secret is in {place}:\n{text}");
}

fn assert_absent_below(path: &Path) {
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| assert_absent_below(&entry.unwrap().path()));
    } else if path.is_file() && !path.is_symlink() && path.metadata().unwrap().len() < 1 << 24 {
        assert_absent(&String::from_utf8_lossy(&fs::read(path).unwrap_or_default()), path.display());
    }
}

pub(crate) fn no_secret_reaches_an_output_a_file_or_a_process(case: &Case) {
    passwords_stay_in_the_process(case);
    statements_of_users_are_redacted(case);
}

fn passwords_stay_in_the_process(case: &Case) {
    let lab = case.lab(3, 40, &["--secure"]);
    lab.lab_command("add", &[]);

    let secrets = tempfile::tempdir().unwrap();
    let sudo_password = secrets.path().join("sudo");
    fs::write(&sudo_password, format!("{MARKER}-sudo\n")).unwrap();
    lab.rewrite(|text| {
        let sql = "user = \"root\"\nclient_certificate = true\npassword_env = \"DB_PASSWORD\"";
        let hook = format!(
            "joined = [\"sh\", \"-c\", \"env >{}; echo http://lb:marker-$((4710 + 1))@balancer/; exit 1\"]",
            lab.inside("hook.env").display()
        );
        let text = with_host_line(&text, "n3", "sudo = true").replacen("user = \"root\"", sql, 1);
        format!("{text}\n[ssh]\nsudo_password_file = {sudo_password:?}\n\n[hooks]\n{hook}\n")
    });

    let file = lab.cluster_file();
    let plan = lab.inside("plan.json").display().to_string();
    let observation = lab.inside("observation.json").display().to_string();
    let variables = [("DB_PASSWORD", MARKER), ("KWSCALE_KEY_PASSPHRASE", MARKER), ("KWSCALE_LOG", "trace")];
    for command in [
        &["plan", "scale-out", "n4", "--no-await-balance", "--wait-healthy", "2m", "-o", &plan][..],
        &["apply", &plan, "--yes"],
        &["observe", "-o", &observation],
        &["exec", "--command", "env"],
        &["status"],
        &["hosts"],
        &["history"],
    ] {
        let out = case.start(&[&["--verbose", "--cluster", &file], command].concat(), &variables).end(case);
        assert_absent(&out.to_string(), command[0]);
    }

    assert!(fs::read_to_string(lab.inside("hook.env")).unwrap().contains("KWSCALE_HOOK=joined"));
    assert_absent_below(&lab.inside(""));
    let pid = fs::read_to_string(lab.inside("nodes/n4/pid")).unwrap();
    for name in ["environ", "cmdline"] {
        assert_absent(&fs::read_to_string(format!("/proc/{}/{name}", pid.trim())).unwrap(), name);
    }
}

fn statements_of_users_are_redacted(case: &Case) {
    let (_reservation, addresses) = reserve_addresses(4).unwrap();
    let mut cluster = settled_cluster(&addresses);
    cluster.add_job(
        "IMPORT",
        "running",
        &format!("IMPORT INTO r CSV DATA ('http://etl:{MARKER}@files/r.csv')"),
    );

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _listeners = runtime.block_on(async {
        let mut listeners = Listeners::new(Arc::new(Mutex::new(cluster)), Pace::Times(40.0));
        for address in &addresses {
            listeners.open(address).await.unwrap();
        }
        listeners
    });

    let home = tempfile::tempdir().unwrap();
    let file = write_cluster_file(home.path(), &addresses);
    let refusal = case.kwscale(&["--cluster", &file, "plan", "scale-in", "4"]).exit(REFUSED);
    assert_absent(&refusal.says(&["IMPORT INTO r"]).to_string(), "the refusal");

    let observation = home.path().join("observation.json");
    case.paste(&format!("umask 077; '{KWSCALE}' --cluster {file} observe -o {}", observation.display()))
        .exit(0);
    assert_absent_below(home.path());
    case.paste(&format!("stat -c %a {}", observation.display())).says(&["600"]);

    // An input is no place for an output, and a descriptor keeps its earlier lines.
    let configuration = fs::read(&file).unwrap();
    case.kwscale(&["--cluster", &file, "observe", "-o", &file]).says(&["not overwritten"]);
    assert_eq!(fs::read(&file).unwrap(), configuration);
    let appending = format!("echo earlier; '{KWSCALE}' --cluster {file} observe -o /dev/stdout");
    case.paste(&appending).exit(0).says(&["earlier", "\"nodes\""]);
}
