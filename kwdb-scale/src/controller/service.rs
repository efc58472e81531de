//! Calls the service, which may fail, hang or panic.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use kwdb_scale_core::ports::{PortError, PortErrorKind};
use kwdb_scale_core::topology::HostName;
use kwdb_scale_core::words::panic_message;

use super::{Desired, Fence, Overview, Platform};
use crate::error::{Error, ErrorReason};

const PLATFORM_DEADLINE: Duration = Duration::from_secs(60);
pub(super) const FENCE_DEADLINE: Duration = Duration::from_secs(300);

pub(super) async fn ask_desired(platform: &dyn Platform, overview: &Overview) -> Result<Desired, Error> {
    let answer = call(PLATFORM_DEADLINE, async { platform.desired(overview).await }).await;
    answer.map_err(|error| {
        Error::because(ErrorReason::PlatformFailed, "the desired members are unknown", error)
    })
}

/// Fails if the service has put the host into maintenance. It is asked again, because planning may have taken
/// minutes.
pub(super) async fn must_not_be_in_maintenance(
    platform: &dyn Platform,
    overview: &Overview,
    host: &HostName,
) -> Result<(), Error> {
    if !ask_desired(platform, overview).await?.maintenance.contains(host) {
        return Ok(());
    }

    let error = PortError::new(PortErrorKind::Unreachable, "its maintenance has just begun");
    Err(Error::because(ErrorReason::Outdated, format!("{host} is not fenced"), error))
}

pub(super) async fn switch_off(fence: &dyn Fence, host: &HostName) -> Result<(), Error> {
    let answer = call(FENCE_DEADLINE, async { fence.fence(host).await }).await;
    answer.map_err(|error| {
        Error::because(ErrorReason::FenceFailed, format!("the fence of {host} has failed"), error)
    })
}

/// Awaits a callback of the user's service, such as its fence. An error, a panic and a timeout all become
/// transient errors, because the service cannot say whether a retry may help.
async fn call<T>(
    deadline: Duration,
    call: impl Future<Output = Result<T, Box<dyn std::error::Error + Send + Sync>>>,
) -> Result<T, PortError> {
    let Ok(outcome) = tokio::time::timeout(deadline, AssertUnwindSafe(call).catch_unwind()).await else {
        let why = format!("the service did not answer within {deadline:?}");
        return Err(PortError::new(PortErrorKind::Deadline, why));
    };

    match outcome {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => {
            Err(PortError::new(PortErrorKind::Unreachable, "the service says").with_source(error))
        }
        Err(panic) => {
            let why = format!("the service has panicked: {}", panic_message(&*panic));
            Err(PortError::new(PortErrorKind::Unreachable, why))
        }
    }
}
