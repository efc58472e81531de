//! Writes the `cluster.toml` of a bench, and runs `kwscale` with it.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use super::bench::{Bench, exec_prefix, program};
use crate::support::{KWSCALE, Out};

/// The keys of a host that uses the kwbase method, and whose node runs in a unit.
pub(crate) const SYSTEMD_KEYS: &str = "owner = \"systemd\"\n";

/// Deadlines and intervals for a lab. Simulated nodes run at twenty times real speed.
const POLICY: &str = r#"[policy]
poll = "200ms"
sample_spacing = "2s"
stall_after = "2m"
join_deadline = "3m"
removed_deadline = "1m"
settled_after = "3s"
stays_down = "1s"
max_clock_skew = "8s"
"#;

/// Writes the bench's `cluster.toml`. Members use the kwbase method, and each other host gets the lines that
/// `keys` returns. `TERM` is always xterm, so that the scripts' prompts end with escape codes and no newline.
pub(crate) fn write_cluster_file(bench: &Bench, keys: impl Fn(&str) -> String) -> String {
    let info = bench.lab.info();
    let seeds: Vec<String> = info.seeds().iter().map(|s| format!("\"{s}\"")).collect();
    let mut text = format!("[cluster]\nseeds = [{}]\n", seeds.join(", "));
    let _ = match &info.certs_dir {
        None => write!(text, "secure = false\n{POLICY}"),
        Some(dir) => {
            let dir = dir.display();
            let program = info.kwbase.display();
            write!(
                text,
                r#"secure = true
certs = "{dir}"
{POLICY}[certificates]
ca_key = "{dir}/ca.key"
program = "{program}"
"#
            )
        }
    };

    for host in bench.members() {
        let _ = write!(
            text,
            r#"[[host]]
name = "{name}"
program = "{program}"
listen_addr = "{listen_addr}"
stores = ["{store}"]
http_addr = "{http_addr}"
brpc_addr = "{brpc_addr}"
"#,
            name = host.name,
            program = info.kwbase.display(),
            listen_addr = host.address,
            store = host.stores[0].display(),
            http_addr = host.http_address,
            brpc_addr = host.brpc_address
        );
    }

    for (name, standin) in &bench.standins {
        let _ = write!(
            text,
            r#"[[host]]
name = "{name}"
program = "{program}"
listen_addr = "{listen_addr}"
http_addr = "{ip}:{http_port}"
brpc_addr = "127.0.0.1:{brpc_port}"
stores = ["{store}"]
env = {{ PATH = "{bin}:/usr/sbin:/usr/bin:/sbin:/bin", TERM = "xterm" }}
{own_keys}"#,
            program = program(standin),
            listen_addr = bench.address(name),
            ip = standin.address,
            http_port = standin.http_port,
            brpc_port = standin.brpc_port,
            store = standin.data_root().display(),
            bin = standin.at("/usr/bin").display(),
            own_keys = keys(name)
        );
    }

    let path = bench.tmp.path().join("cluster.toml");
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

pub(crate) fn deploy_sh_keys(bench: &Bench, name: &str) -> String {
    let standin = &bench.standins[name];
    format!(
        r#"method = "deploy.sh"
install_dir = "{}"
root = "{}"
exec_prefix = {:?}
"#,
        standin.install_dir.display(),
        standin.root.display(),
        exec_prefix(standin)
    )
}

pub(crate) fn kwscale(file: &str, args: &[&str]) -> Out {
    let mut command = Command::new(KWSCALE);
    command.env_remove("KWSCALE_CLUSTER").args(["--cluster", file]).args(args);
    let output = command.output().unwrap();
    Out {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        line: format!("kwscale --cluster {file} {}", args.join(" ")),
    }
}

pub(crate) fn both_streams(out: &Out) -> String {
    format!("{}{}", out.stdout, out.stderr)
}

/// Like [`Out::says`], but case-sensitive.
#[track_caller]
pub(crate) fn assert_prints(out: &Out, phrases: &[&str]) {
    for phrase in phrases {
        assert!(both_streams(out).contains(phrase), "'{phrase}' is not in the output of {out}");
    }
}

/// Makes a plan, which must not be refused, and returns the output of `apply`.
#[track_caller]
pub(crate) fn plan_and_apply(bench: &Bench, file: &str, args: &[&str]) -> Out {
    let plan = bench.tmp.path().join("plan.json");
    let plan = plan.to_str().unwrap();
    let _ = fs::remove_file(plan);

    kwscale(file, &[&["plan", "-o", plan, "--wait-healthy", "90s"], args].concat()).exit(0);
    kwscale(file, &["apply", plan, "--yes"])
}
