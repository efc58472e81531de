//! Writes the `cluster.toml` of a bench, and runs `kwscale` with it.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use super::bench::{Bench, exec_prefix, program};
use crate::support::{KWSCALE, Out};

/// The keys of a host that uses the kwbase method, and whose node runs in a unit.
pub(crate) const SYSTEMD_KEYS: &str = "owner = \"systemd\"\n";

/// Deadlines and intervals for a lab. Simulated nodes run at twenty times real speed.
const POLICY: &str = "[policy]\npoll = \"200ms\"\nsample_spacing = \"2s\"\nstall_after = \"2m\"\njoin_deadline = \"3m\"\n\
                      removed_deadline = \"1m\"\nsettled_after = \"3s\"\nstays_down = \"1s\"\nmax_clock_skew = \"8s\"\n";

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
                "secure = true\ncerts = \"{dir}\"\n{POLICY}[certificates]\nca_key = \"{dir}/ca.key\"\nprogram = \"{program}\"\n"
            )
        }
    };

    for host in bench.members() {
        let _ = write!(
            text,
            "[[host]]\nname = \"{}\"\nprogram = \"{}\"\nlisten_addr = \"{}\"\nstores = [\"{}\"]\nhttp_addr = \"{}\"\n\
             brpc_addr = \"{}\"\n",
            host.name,
            info.kwbase.display(),
            host.address,
            host.stores[0].display(),
            host.http_address,
            host.brpc_address
        );
    }

    for (name, standin) in &bench.standins {
        let _ = write!(
            text,
            "[[host]]\nname = \"{name}\"\nprogram = \"{}\"\nlisten_addr = \"{}\"\nhttp_addr = \"{}:{}\"\n\
             brpc_addr = \"127.0.0.1:{}\"\nstores = [\"{}\"]\n\
             env = {{ PATH = \"{}:/usr/sbin:/usr/bin:/sbin:/bin\", TERM = \"xterm\" }}\n{}",
            program(standin),
            bench.address(name),
            standin.address,
            standin.http_port,
            standin.brpc_port,
            standin.data_root().display(),
            standin.at("/usr/bin").display(),
            keys(name)
        );
    }

    let path = bench.tmp.path().join("cluster.toml");
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

pub(crate) fn deploy_sh_keys(bench: &Bench, name: &str) -> String {
    let standin = &bench.standins[name];
    format!(
        "method = \"deploy.sh\"\ninstall_dir = \"{}\"\nroot = \"{}\"\nexec_prefix = {:?}\n",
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
