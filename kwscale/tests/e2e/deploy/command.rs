//! Writes the `cluster.toml` of a bench, and runs `kwscale` with it.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Output};

use super::bench::{Bench, prefix, program};

/// Deadlines and intervals for a lab. Simulated nodes run at twenty times real speed.
const POLICY: &str = "[policy]\npoll = \"200ms\"\nsample_spacing = \"2s\"\nstall_after = \"2m\"\njoin_deadline = \"3m\"\n\
                      removed_deadline = \"1m\"\nsettled_after = \"3s\"\nstays_down = \"1s\"\nmax_clock_skew = \"8s\"\n";

/// Writes the bench's `cluster.toml`. Members use the kwbase method, and each other host gets the lines that
/// `keys` returns. `TERM` is always xterm, so that the scripts' prompts end with escape codes and no newline.
pub(crate) fn file(bench: &Bench, keys: impl Fn(&str) -> String) -> String {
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

    for host in &info.hosts[..3] {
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

pub(crate) fn scripted(bench: &Bench, name: &str) -> String {
    let standin = &bench.standins[name];
    format!(
        "method = \"deploy.sh\"\ninstall_dir = \"{}\"\nroot = \"{}\"\nexec_prefix = {:?}\n",
        standin.install_dir.display(),
        standin.root.display(),
        prefix(standin)
    )
}

pub(crate) fn kwscale(file: &str, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kwscale"));
    command.env_remove("KWSCALE_CLUSTER").args(["--cluster", file]).args(args);
    command.output().unwrap()
}

pub(crate) fn said(output: &Output) -> String {
    let all = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&all).into_owned()
}

#[track_caller]
pub(crate) fn change(bench: &Bench, file: &str, args: &[&str]) -> Output {
    let plan = bench.tmp.path().join("plan.json");
    let plan = plan.to_str().unwrap();
    let _ = fs::remove_file(plan);
    let planned = kwscale(file, &[&["plan", "-o", plan, "--wait-healthy", "90s"], args].concat());
    assert!(planned.status.success(), "{}", said(&planned));
    kwscale(file, &["apply", plan, "--yes"])
}
