//! Restores cluster settings.

use crate::journal::Ledger;
use crate::policy::TS_REBALANCE;
use crate::ports::{PortError, PortErrorKind, SettingsControl};
use crate::topology::Address;

/// Gives the balancing that an operation [holds](Ledger::held_balancing) its first value.
pub async fn restore_held_balancing(
    ledger: &Ledger,
    settings: &dyn SettingsControl,
    via: &Address,
) -> Result<(), PortError> {
    match ledger.held_balancing().and_then(|saved| saved.old) {
        Some(value) => restore(ledger, settings, via, TS_REBALANCE, &value).await,
        None => Ok(()),
    }
}

/// Resets a setting that followed its default before the operation, and sets any other to `value`.
pub(super) async fn restore(
    ledger: &Ledger,
    settings: &dyn SettingsControl,
    via: &Address,
    name: &str,
    value: &str,
) -> Result<(), PortError> {
    if ledger.stored.get(name) == Some(&None) {
        match settings.reset(via, name).await {
            Err(error) if error.kind() == PortErrorKind::Unsupported => {}
            result => return result,
        }
    }
    settings.set(via, name, value).await
}
