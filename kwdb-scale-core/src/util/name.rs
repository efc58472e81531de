//! Prints a variant by its name in JSON, so that the two cannot differ.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

/// Writes the name of a variant without fields.
pub(crate) fn write_json_name(variant: &impl Serialize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match serde_json::to_value(variant) {
        Ok(Value::String(name)) => f.pad(&name),
        _ => Err(fmt::Error),
    }
}

#[cfg(test)]
mod tests {
    use crate::journal::StopReason;
    use crate::warning::WarningKind;

    #[test]
    fn kinds_and_reasons_print_as_in_json() {
        assert_eq!(WarningKind::HookFailed.to_string(), "hook_failed");
        assert_eq!(StopReason::GateClosed.to_string(), "gate_closed");
    }
}
