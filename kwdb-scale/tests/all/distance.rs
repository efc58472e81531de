//! Deadlines over a slow link.

use std::time::Duration;

use kwdb_scale::core::ports::distance::{allow, unless_silent};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the seconds after which a peer is given up that answers this often, and then hangs.
async fn given_up_after(answers: u32) -> u64 {
    let peer = async {
        for _ in 0..answers {
            sleep(SECOND).await;
            allow(2 * SECOND);
        }
        std::future::pending::<()>().await;
    };

    let began = Instant::now();
    assert_eq!(unless_silent(3 * SECOND, sleep, unless_silent(99 * SECOND, sleep, peer)).await, None);
    began.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn only_the_peer_that_answers_gets_more_time_and_that_has_a_limit() {
    let seconds = tokio::join!(given_up_after(0), given_up_after(2), given_up_after(1000));

    assert_eq!(seconds, (3, 7, 33));
}
