//! A configuration without an id, whose seed is a tunnel to north, while the hosts' addresses lead to south.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::support::{Case, REFUSED, Status, TestLab};

/// The hosts' addresses used to win after two seconds.
const DELAY: Duration = Duration::from_secs(3);

/// Returns the address of a tunnel that lasts until the test program ends.
fn open_slow_tunnel(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();

    let relay = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let target = target.clone();
            thread::spawn(move || {
                thread::sleep(DELAY);
                let Ok(server) = TcpStream::connect(target) else { return };
                thread::scope(|scope| {
                    scope.spawn(|| relay(&client, &server));
                    relay(&server, &client);
                });
            });
        }
    });
    address
}

fn file_without_id(lab: &TestLab<'_>, seed: &str) -> String {
    lab.edited("tunnel.toml", |text| {
        let lines = Vec::from_iter(text.lines().filter(|line| !line.starts_with("id = ")));
        lines.join("\n").replace("seeds = []", &format!("seeds = [\"{seed}\"]"))
    })
}

pub(crate) fn slow_tunnel_names_the_cluster(case: &Case) {
    let north = case.lab(3, 20, &[]);
    let south = case.lab(3, 20, &[]);
    let id_of_north = north.status().0["cluster_id"].clone();
    assert_ne!(south.status().0["cluster_id"], id_of_north);
    let file = file_without_id(&south, &open_slow_tunnel(north.listen_addr("n1")));

    let status = Status(south.kwscale_with(&file, &["status", "--format", "json"]).json());

    assert_eq!(status.0["cluster_id"], id_of_north);
}

pub(crate) fn dead_tunnel_refuses_changes_until_the_cluster_is_confirmed(case: &Case) {
    let lab = case.lab(5, 20, &[]);
    let dead_seed = format!("127.0.0.1:{}", lab.unused_port());
    let file = file_without_id(&lab, &dead_seed);
    let check = ["check", "scale-in", "n4", "--wait-healthy", "2m"];

    for change in [&["plan", "scale-in", "n4"][..], &["recommission", "4"]] {
        lab.kwscale_with(&file, change).exit(REFUSED).says(&[&dead_seed, "put the id"]);
    }
    lab.kwscale_with(&file, &["status"]).exit(0).says(&["seed-unheard"]);
    lab.kwscale_with(&file, &["ok-to-stop", "n4"]).exit(REFUSED).says(&["put the id"]);
    let accepting = ["ok-to-stop", "n4", "--wait", "2m", "--accept", "site", "--format", "json"];
    let answer = lab.kwscale_with(&file, &accepting).exit(0).json();
    assert!(answer["untested"].as_array().unwrap().contains(&"site".into()), "{answer}");

    let with_id =
        lab.edited("id.toml", |text| text.replace("seeds = []", &format!("seeds = [\"{dead_seed}\"]")));
    lab.kwscale_with(&with_id, &check).exit(0);

    // This leaves a journal.
    lab.change(&["scale-in", "n5"]);
    lab.kwscale_with(&file, &check).exit(0);
}
