//! The initiators by which controllers recognize their own operations, and that of the watch over rows.

/// The beginning of a controller's name. The journal of a repair under this name proves a fence.
pub(crate) const CONTROLLER: &str = "controller:";
/// The same for a repair without a fence.
pub(crate) const CONTROLLER_WITHOUT_FENCE: &str = "controller-unfenced:";
const WATCH: &str = "watch:";

pub(crate) fn is_controller(by: &str) -> bool {
    by.starts_with(CONTROLLER) || by.starts_with(CONTROLLER_WITHOUT_FENCE)
}

pub(crate) fn watch_name() -> String {
    format!("{WATCH}{}", kwdb_scale_local::operator())
}

pub(super) fn is_watch(by: &str) -> bool {
    by.starts_with(WATCH)
}
