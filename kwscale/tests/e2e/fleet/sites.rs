//! Two sites with the same addresses and node ids. Every command is meant for north, and its seed leads there.

use std::fs;
use std::process::Command;

use super::{FIRST_SITE, Fleet, Identity, Layout, MEMBERS, STATE};
use crate::support::{Case, KWSCALE, Out, REFUSED, Running, STOPPED, Status};

const SOUTH: &str = "00000002-0000-4000-8000-000000000001";
/// The addresses of the two operators' machines, on the link between them.
const NORTH_BASTION: &str = "192.168.9.1";
const SOUTH_BASTION: &str = "192.168.9.2";

/// What leads to south.
#[derive(Clone, Copy, PartialEq)]
enum Astray {
    Nothing,
    Ssh,
    /// The members' addresses, and so the RPC.
    Network,
    Both,
    /// The network, without the tunnel to a seed.
    Seed,
}

const WRONG_ROUTES: [Astray; 3] = [Astray::Ssh, Astray::Network, Astray::Both];

struct Sites<'a> {
    case: &'a Case,
    _tunnel: Running,
    north: Fleet<'a>,
    south: Fleet<'a>,
    configuration: String,
}

fn network_of_operator(site: &Fleet<'_>) -> String {
    format!("{}-adm", site.dir.path().file_name().unwrap().display())
}

fn beside_operator(site: &Fleet<'_>, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", network_of_operator(site))).arg(program);
    command
}

impl<'a> Sites<'a> {
    /// The configuration has no `id`.
    fn up(case: &'a Case, is_secure: bool) -> Option<Self> {
        let north = Fleet::up_as(case, Layout::Bare, Identity { is_secure, ..FIRST_SITE })?;
        let shared_certs = Some(north.shared("certs"));
        let south =
            Fleet::up_as(case, Layout::Bare, Identity { cluster_id: SOUTH, is_secure, shared_certs })?;

        let [one, other] = [&north, &south].map(network_of_operator);
        case.paste(&format!("ip -n {one} link add office type veth peer name office netns {other}")).exit(0);
        for (site, bastion) in [(&north, NORTH_BASTION), (&south, SOUTH_BASTION)] {
            site.root("adm", &format!("ip addr add {bastion}/24 dev office; ip link set office up"));
            site.configure_db(4);
            site.write_ssh_config(bastion);
        }
        let mut tunnel = beside_operator(&north, "socat");
        // The tunnel is slow, so the members' addresses would answer first.
        tunnel.args(["TCP-LISTEN:36257,fork", r"SYSTEM:sleep 0.4; exec socat - TCP\:10.77.5.11\:26257"]);

        let drafted = north.ops("grep -v '^id = ' cluster.toml").exit(0).stdout;
        let mut configuration = drafted
            .replace("[cluster]", &format!("[cluster]\nseeds = [\"{NORTH_BASTION}:36257\"]"))
            .replace("/home/ops/certs", "certs");
        configuration.push_str("\n[hooks]\nleaving = [\"test\", \"-e\", \"may-leave\"]\n");
        if is_secure {
            configuration.push_str("[sql]\nserver_name = \"127.0.0.1\"\n");
        }
        Some(Self {
            case,
            _tunnel: case.start_command(&mut tunnel, "socat".to_owned()),
            north,
            south,
            configuration,
        })
    }

    fn start(&self, astray: Astray, line: &str) -> Running {
        let (ssh, network) = match astray {
            Astray::Nothing => (&self.north, &self.north),
            Astray::Ssh => (&self.south, &self.north),
            Astray::Network | Astray::Seed => (&self.north, &self.south),
            Astray::Both => (&self.south, &self.south),
        };
        let mut text = format!("{}[ssh]\nconfig = {:?}\n", self.configuration, ssh.shared("ssh_config"));
        if astray == Astray::Seed {
            text = text.replace(&format!("{NORTH_BASTION}:36257"), "10.77.5.11:26257");
        }
        fs::write(self.north.shared("cluster.toml"), text).unwrap();

        let mut command = beside_operator(network, KWSCALE);
        command
            .args(line.split_whitespace())
            .args(["--cluster", "cluster.toml"])
            .current_dir(self.north.shared(""));
        self.case.start_command(&mut command, line.to_owned())
    }

    fn run(&self, astray: Astray, line: &str) -> Out {
        self.start(astray, line).end(self.case)
    }

    /// Returns the command that applies the plan.
    fn plan(&self, change: &str) -> String {
        self.run(Astray::Nothing, &format!("plan {change} -o plan.json --wait-healthy 5m")).exit(0);
        let plan = kwdb_scale::Plan::from_json(&fs::read_to_string(self.north.shared("plan.json")).unwrap());
        let consent = plan.unwrap().consent().map(|token| format!("--consent {token}"));
        format!("apply plan.json --yes {}", consent.unwrap_or_default())
    }

    #[track_caller]
    fn assert_refused(&self, routes: &[Astray], line: &str) {
        for astray in routes {
            self.run(*astray, line).exit(REFUSED).says(&[SOUTH]);
        }
    }

    /// An operation may wait for its route, so this ends it once it has said what is wrong.
    #[track_caller]
    fn assert_held_up(&self, routes: &[Astray], line: &str) {
        for astray in routes {
            let mut running = self.start(*astray, line);
            self.case.until("it names south", 60, || running.stderr().contains(SOUTH) || !running.runs());
            if running.runs() {
                running.signal(rustix::process::Signal::KILL);
            }
            assert_ne!(running.end(self.case).says(&[SOUTH]).code, Some(0));
        }
    }

    #[track_caller]
    fn assert_south_unchanged_by(&self, attempts: impl FnOnce()) {
        let before = self.south.snapshot();
        attempts();
        assert_eq!(self.south.snapshot(), before);
    }

    fn certificates(&self) -> &str {
        if self.north.identity.is_secure { "--certificates issue" } else { "" }
    }

    /// The question runs as the owner of `kwbase`, who then cannot read root's key.
    fn hide_site_behind_owner_of_program(&self) {
        let check = "check scale-out db4 --install --certificates issue --wait-healthy 5m --verbose";
        let as_installed = self.run(Astray::Nothing, check).exit(0);
        assert!(!as_installed.to_string().contains("site-unproven"), "{as_installed}");

        self.south.root_on_members("chown ops: /usr/local/kaiwudb/bin/kwbase");
        self.run(Astray::Ssh, check).says(&["[site-unproven]", "the owner of its file"]);
        self.south.root_on_members("chown kaiwudb: /usr/local/kaiwudb/bin/kwbase");
    }

    fn try_to_install(&self) {
        let change = format!("scale-out db4 --install --no-await-balance {}", self.certificates());
        let apply = self.plan(&change);
        self.assert_south_unchanged_by(|| {
            self.assert_refused(&WRONG_ROUTES, &format!("plan {change}"));
            self.assert_held_up(&WRONG_ROUTES, &apply);
        });

        self.run(Astray::Nothing, &apply).exit(0);
        self.south.plan(&change);
        self.south.ops("kwscale apply plan.json --yes").exit(0);
    }

    /// South's node 4 is marked and empty too, and its rate has our value, so only the id protects them.
    fn try_to_remove(&self) {
        let apply = self.plan("scale-in db4 --rate 64MiB");
        self.assert_south_unchanged_by(|| {
            self.assert_refused(&[Astray::Network, Astray::Both], "ok-to-stop db4");
            self.assert_refused(&WRONG_ROUTES, "plan scale-in db4");
        });

        self.south.append_configuration("[hooks]\nleaving = [\"test\", \"-e\", \"may-leave\"]");
        self.south.plan("scale-in db4 --rate 64MiB");
        let of_north = self.start(Astray::Nothing, &apply);
        self.south.ops("kwscale apply plan.json --yes").exit(STOPPED);
        of_north.end(self.case).exit(STOPPED);

        fs::write(self.north.shared("may-leave"), "").unwrap();
        self.assert_south_unchanged_by(|| {
            self.assert_held_up(&WRONG_ROUTES, "resume --yes");
            // An undo is recorded at once, so this one gets a copy of the journal.
            self.north.root(
                "adm",
                "cd /run/kwdb-lab; cp -a \"$(dirname \"$(find . -name '*.jsonl' | head -n 1)\")\" copy",
            );
            self.assert_held_up(&[Astray::Network, Astray::Both], "resume --undo --yes --journal copy");
            self.assert_held_up(&[Astray::Both], "recommission 4 --journal none");
            for line in ["recommission 4", "resume --yes"] {
                self.run(Astray::Seed, line).exit(REFUSED).says(&["check the route"]);
            }
        });

        let of_north = self.start(Astray::Nothing, "resume --yes");
        self.south.ops("touch may-leave; kwscale resume --yes").exit(0);
        of_north.end(self.case).exit(0);
    }

    fn try_to_wipe(&self) {
        let change = "scale-out db4 --wipe-old-data=delete --no-await-balance";
        let apply = self.plan(change);
        self.assert_south_unchanged_by(|| {
            self.assert_refused(&WRONG_ROUTES, "safe-to-wipe db4");
            self.assert_refused(&WRONG_ROUTES, &format!("plan {change}"));
            self.assert_held_up(&[Astray::Ssh], &apply);
        });

        // A machine of a retired cluster may be reused.
        self.north
            .root("db4", &format!("echo '[config] clusterID: {SOUTH}' >>/var/lib/kaiwudb/logs/kwbase.log"));
        self.run(Astray::Nothing, "safe-to-wipe db4").exit(REFUSED).says(&[SOUTH, "--accept other_cluster"]);
        self.run(Astray::Nothing, "safe-to-wipe db4 --accept other_cluster")
            .exit(0)
            .says(&[SOUTH, "watchdog"]);
        self.run(Astray::Nothing, &format!("plan {change}"))
            .exit(REFUSED)
            .says(&["--accept old-data-cluster"]);
        self.run(Astray::Nothing, &format!("plan {change} --accept old-data-cluster"))
            .exit(0)
            .says(&[SOUTH, "may be that of another cluster"]);
    }

    fn try_to_repair(&self) {
        let change = "replace db3 --with db4 --gone --wipe-old-data=delete --no-await-balance";
        self.north.root("db3", "systemctl disable kaiwudb; systemctl kill -s KILL kaiwudb");
        let apply = self.plan(change);

        self.assert_south_unchanged_by(|| {
            let status = self.run(Astray::Ssh, "status").says(&[SOUTH]);
            assert!(!status.to_string().contains("kill -9"), "{status}");
            self.assert_refused(&WRONG_ROUTES, &format!("plan {change}"));
        });

        self.run(Astray::Nothing, &apply).exit(0);
    }

    fn ask_in_an_outage(&self) {
        for host in ["db1", "db2", "db4"] {
            self.north.root(host, "systemctl kill -s KILL kaiwudb");
        }

        let report = self.run(Astray::Ssh, "status --format json").exit(REFUSED).json();
        for host in report["outage"]["hosts"].as_array().unwrap() {
            assert_eq!([&host["seen"], &host["detail"]], ["other_cluster", SOUTH]);
            assert!(host["start_command"].is_null());
        }
    }
}

impl Fleet<'_> {
    fn write_ssh_config(&self, bastion: &str) {
        let state = self.dir.path().join("fleet");
        let read = |name| fs::read_to_string(state.join(name)).unwrap();
        let known = self.shared("known_hosts");
        fs::write(&known, format!("{}{bastion} {}", read("known_hosts"), read("keys/adm.pub"))).unwrap();

        let key = state.join("keys/ops");
        let text = format!(
            "Host db4\nHostName 10.77.5.14\nHost db4 10.77.5.*\nProxyJump {bastion}\n\
             Host *\nUser ops\nIdentityFile {key:?}\nUserKnownHostsFile {known:?}\n"
        );
        fs::write(self.shared("ssh_config"), text).unwrap();
    }

    /// Returns the marks, the settings, and the files and the process of each host.
    fn snapshot(&self) -> Vec<String> {
        let status = Status(self.ops("kwscale status --format json").exit(0).json());
        let mut lines = vec![format!("{:?} {}", status.members(), status.0["settings"])];
        lines.push(self.root(
            "db1",
            &self.client_command("sql -e 'SHOW CLUSTER SETTING kv.snapshot_recovery.max_rate'"),
        ));
        for host in MEMBERS.into_iter().chain(["db4"]) {
            lines.push(self.root(host, &format!("systemctl show -p MainPID kaiwudb; ({STATE}) | cksum")));
        }
        lines
    }
}

pub(crate) fn other_site_stays_unchanged(case: &Case, is_secure: bool) {
    let Some(sites) = Sites::up(case, is_secure) else { return };

    if is_secure {
        sites.hide_site_behind_owner_of_program();
    }
    sites.try_to_install();
    sites.try_to_remove();
    sites.try_to_wipe();
    sites.try_to_repair();
    sites.ask_in_an_outage();
}
