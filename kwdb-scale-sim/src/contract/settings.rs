//! The contract of a `SettingsControl`.

use kwdb_scale_core::ports::{PortErrorKind, SettingsControl};
use kwdb_scale_core::topology::Address;

use super::FactsFixture;
use super::wait::{assert_kind, expect_error, expect_ok, wait_on_clock};

/// A setting that every release has, and that is safe to change during a test.
const NAME: &str = "server.time_until_store_dead";
const UNKNOWN_NAME: &str = "kwdb_scale.no_such_setting";
/// The server may normalize a value (75s to 1m15s), so this one is already in normal form.
const NEW_VALUE: &str = "21m0s";

/// Checks that a setting can be read, set repeatedly and restored through the fixture's first gateway, and
/// that the other gateways see the new value. An unknown setting must have no value, and setting it must
/// fail.
///
/// The setting used is `server.time_until_store_dead`.
///
/// # Panics
/// Panics if the implementation breaks the contract.
pub async fn settings_control(settings: &dyn SettingsControl, fixture: &FactsFixture<'_>) {
    let first = &fixture.gateways[0];
    let before = read_setting(settings, first).await.unwrap_or_else(|| panic!("{NAME} has a value"));

    unknown_setting_has_no_value_and_cannot_be_set(settings, first).await;
    new_value_reaches_every_gateway(settings, fixture).await;
    former_value_can_be_restored(settings, fixture, &before).await;
    closed_port_is_unreachable(settings, fixture).await;

    assert_eq!(read_setting(settings, first).await, Some(before), "only what was set has changed");
}

async fn read_setting(settings: &dyn SettingsControl, gateway: &Address) -> Option<String> {
    expect_ok(&format!("reading {NAME}"), settings.get(gateway, NAME).await)
}

async fn unknown_setting_has_no_value_and_cannot_be_set(settings: &dyn SettingsControl, gateway: &Address) {
    let value = expect_ok("reading a setting that does not exist", settings.get(gateway, UNKNOWN_NAME).await);
    assert_eq!(value, None, "a setting that does not exist has no value");
    expect_error("setting what does not exist", settings.set(gateway, UNKNOWN_NAME, "1").await);
}

async fn new_value_reaches_every_gateway(settings: &dyn SettingsControl, fixture: &FactsFixture<'_>) {
    for _ in 0..2 {
        expect_ok("setting a value, and again", settings.set(&fixture.gateways[0], NAME, NEW_VALUE).await);
    }

    for gateway in &fixture.gateways {
        wait_on_clock(fixture.clock, &format!("{gateway} shows the new value"), async || {
            let shown = expect_ok("reading it", settings.get(gateway, NAME).await);
            (shown.as_deref() == Some(NEW_VALUE)).then_some(())
        })
        .await;
    }
}

async fn former_value_can_be_restored(
    settings: &dyn SettingsControl,
    fixture: &FactsFixture<'_>,
    former: &str,
) {
    let gateway = &fixture.gateways[0];
    expect_ok("putting back what was read", settings.set(gateway, NAME, former).await);

    wait_on_clock(fixture.clock, "the former value is back", async || {
        let shown = read_setting(settings, gateway).await;
        (shown.as_deref() == Some(former)).then_some(())
    })
    .await;
}

async fn closed_port_is_unreachable(settings: &dyn SettingsControl, fixture: &FactsFixture<'_>) {
    let error = expect_error("reading where nobody listens", settings.get(&fixture.nobody, NAME).await);
    assert_kind(&error, PortErrorKind::Unreachable);
    let error =
        expect_error("setting where nobody listens", settings.set(&fixture.nobody, NAME, NEW_VALUE).await);
    assert_kind(&error, PortErrorKind::Unreachable);
}
