//! Tests the checks on the clocks of hosts.

use jiff::SignedDuration;
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::host_facts::ClockOffset;

use super::{NEW_HOST, Scene};

struct Millis {
    ahead: i64,
    uncertainty: i64,
}

fn clock(Millis { ahead, uncertainty }: Millis) -> Fact<ClockOffset> {
    Fact::Known(ClockOffset {
        offset: SignedDuration::from_millis(ahead),
        uncertainty: SignedDuration::from_millis(uncertainty),
    })
}

#[test]
fn refuses_a_new_host_whose_clock_is_certainly_too_far_from_the_members() {
    let mut scene = Scene::five_members();
    // The new host is 450 ± 10 ms ahead and the members 5 ± 10 ms, so they differ by at least 425 ms. The
    // limit is 400 ms.
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 450, uncertainty: 10 });
    scene.assert_join_refused("host-clock-far", &["h6", "from 5 of 5 others", "425 ms from host h1"]);

    // With an uncertainty of 100 ms, the same offset proves nothing.
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 450, uncertainty: 100 });
    scene.assert_join_has_no_warning();
}

#[test]
fn warns_if_a_slow_link_can_hide_a_fatal_skew() {
    let mut scene = Scene::five_members();
    for node in 1..NEW_HOST {
        scene.machine(node).clock = clock(Millis { ahead: 0, uncertainty: 900 });
    }
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 2000, uncertainty: 900 });

    scene.assert_join_warns("host-clock-unclear", &["h6", "could not be judged", "3800 ms"]);
}

/// A node keeps running if its clock differs from fewer than half of the members. Here the new host and three
/// of the five members are ahead by more than the limit of 400 ms.
#[test]
fn only_warns_if_the_clock_of_a_new_host_differs_from_a_minority() {
    let mut scene = Scene::five_members();
    scene.machine(NEW_HOST).clock = clock(Millis { ahead: 450, uncertainty: 10 });
    for node in 1..=3 {
        scene.machine(node).clock = clock(Millis { ahead: 450, uncertainty: 10 });
    }
    scene.assert_join_warns("host-clock", &["h6", "from 2 of 5 others"]);

    // Members with an unknown clock are not compared, but the other two are still a minority of the five.
    for node in 1..=3 {
        scene.machine(node).clock = Fact::unknown("no clock");
    }
    scene.assert_join_warns("host-clock", &["h6", "from 2 of 2 others"]);
}

#[test]
fn the_operators_clock_counts_only_if_no_members_clock_is_known() {
    let mut scene = Scene::five_members();
    // All hosts are one minute ahead of the operator.
    for node in 1..=NEW_HOST {
        scene.machine(node).clock = clock(Millis { ahead: 60_000, uncertainty: 10 });
    }
    scene.assert_join_has_no_warning();

    for node in 1..NEW_HOST {
        scene.machine(node).clock = Fact::unknown("no clock");
    }
    scene.assert_join_warns("host-clock", &["operator"]);
}
