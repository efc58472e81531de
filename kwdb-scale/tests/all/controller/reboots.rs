//! Members that fail while a change of the controller compares rows.

use jiff::Timestamp;
use kwdb_scale::sim::Link;

use super::*;
use crate::property::sweep;
use crate::short_replicas::{create_time_series_table, reboot_at, restart_at, slow_down_counts};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mishap {
    Reboot,
    QuickReboot,
    Freeze,
    Cut,
    Kill,
}

/// The plan's sample takes 10 s, and the comparison of all ranges 108 s more.
const SECONDS_INTO_THE_CHANGE: [u64; 4] = [3, 14, 60, 115];

fn schedule(world: &World, mishap: Mishap, host: u16, at: Timestamp) {
    let address = SimHost::numbered(host).address;
    let same_address = address.clone();
    let ends = at + 3 * MINUTE;

    match mishap {
        Mishap::Reboot => reboot_at(world, host, at, 3 * MINUTE),
        Mishap::QuickReboot => reboot_at(world, host, at, Duration::ZERO),
        Mishap::Freeze => {
            world.at(at, move |model| assert!(model.freeze_node(&address, true)));
            world.at(ends, move |model| assert!(model.freeze_node(&same_address, false)));
        }
        Mishap::Cut => {
            world.at(at, move |model| model.cut(Link::Peers(address)));
            world.at(ends, move |model| model.heal(&Link::Peers(same_address)));
        }
        Mishap::Kill => {
            world.at(at, move |model| assert!(model.kill_node(&address)));
            restart_at(world, host, ends);
        }
    }
}

/// Adds n7 while `host` has its mishap, and then loses n2.
async fn scene_after(mishap: Mishap, host: u16, seconds: u64) -> Scene {
    let mut scene = Scene::four_members_and_two_spares().await;
    create_time_series_table(&scene.world);
    slow_down_counts(&scene.world, Duration::from_secs(3));
    scene.list_as_member("n7");

    let change_begins = scene.world.now() + limits().interval;
    schedule(&scene.world, mishap, host, change_begins + Duration::from_secs(seconds));
    scene.run_for(HOUR).await;

    scene.world.kill("n2");
    scene.run_for(UNTIL_LOST + 20 * MINUTE).await;
    scene
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn member_that_has_not_crashed_holds_no_change_and_no_repair_back() {
    let mut cases = Vec::new();
    for mishap in [Mishap::Reboot, Mishap::QuickReboot, Mishap::Freeze, Mishap::Cut] {
        for seconds in SECONDS_INTO_THE_CHANGE {
            // n1 is the gateway.
            cases.extend([(mishap, 1, seconds), (mishap, 3, seconds)]);
        }
    }

    for (mishap, host, seconds) in sweep(cases) {
        let scene = scene_after(mishap, host, seconds).await;

        let case = format!("{mishap:?} of n{host} after {seconds} s: {}", scene.alert_log());
        assert_eq!(scene.hosts_with_nodes().await, "n1 n3 n4 n7 n5", "{case}");
        assert_eq!(scene.controller.alerts(), [], "{case}");
        if matches!(mishap, Mishap::Reboot | Mishap::QuickReboot) {
            assert_eq!(scene.alert_log(), "", "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repair_that_a_killed_member_holds_back_has_its_own_alert() {
    let mut held_back = 0;
    for seconds in SECONDS_INTO_THE_CHANGE {
        let mut scene = scene_after(Mishap::Kill, 3, seconds).await;
        // A member is blamed only if it dies under one of its own counts.
        if scene.fenced_hosts() == "n2" {
            continue;
        }
        held_back += 1;

        let keys = Vec::from_iter(scene.cluster.open_pages().await.unwrap().into_iter().map(|page| page.key));
        for key in ["/count-crashed:3", "/repair-held-back:2"] {
            assert!(keys.iter().any(|raised| raised.ends_with(key)), "after {seconds} s: {keys:?}");
        }

        scene.run_for(UNTIL_LOST).await;
        assert!(
            scene
                .controller
                .alerts()
                .iter()
                .any(|alert| matches!(alert, Alert::Down { node: kwdb_scale::NodeId(2), .. }))
        );

        let (_, token) = scene.crash_alert().unwrap();
        scene.site.state().released.push(token);
        scene.run_for(HOUR).await;
        assert_eq!(scene.fenced_hosts(), "n2");
        assert_eq!(scene.controller.alerts(), []);
    }
    assert!(held_back > 0);
}
