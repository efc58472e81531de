//! Restores cluster settings.

use crate::journal::Ledger;
use crate::ports::{PortError, PortErrorKind, SettingsControl};
use crate::topology::Address;

/// Resets a setting that followed its default before the operation, and sets any other to `value`.
pub(super) async fn restore(
    ledger: &Ledger,
    settings: &dyn SettingsControl,
    via: &Address,
    name: &str,
    value: &str,
) -> Result<(), PortError> {
    // The row of a setting cannot be read while its range is unavailable.
    let had_no_row = match ledger.stored.get(name) {
        Some(stored) => stored.is_none(),
        None => ledger.plan.is_default(name, value),
    };
    if had_no_row {
        match settings.reset(via, name).await {
            Err(error) if error.kind() == PortErrorKind::Unsupported => {}
            result => return result,
        }
    }
    settings.set(via, name, value).await
}
