//! Tests of the names and the lifetime that a certificate must have.

use super::sample_file;
use crate::host_facts::x509::Certificate;
use crate::hosts::certs::{expires_too_soon, node_names, shortened_lifetime};

#[test]
fn the_names_for_a_node_certificate_are_normalised() {
    let wanted = ["n5.example.com", "[::1]", "0.0.0.0", "::", "", "10.0.0.5"].map(str::to_owned);
    let extra = ["0.0.0.0".to_owned()];

    let names = node_names(wanted, &extra);

    // Wildcard addresses are dropped, unless they are given as extra names. Loopback names are added.
    assert_eq!(names, ["n5.example.com", "::1", "10.0.0.5", "127.0.0.1", "localhost", "0.0.0.0"]);
}

#[test]
fn near_the_end_of_the_ca_a_lifetime_is_shortened_to_end_an_hour_before_it() {
    let ca = Certificate::from_pem(&sample_file("ca.crt")).unwrap();
    assert_eq!(shortened_lifetime(&ca, ca.not_before), None, "a new CA allows the default lifetime");

    let late = ca.not_after - jiff::SignedDuration::from_hours(100);
    assert_eq!(shortened_lifetime(&ca, late).as_deref(), Some("99h"));
}

#[test]
fn a_certificate_in_its_last_30_days_is_accepted_only_if_its_ca_expires_with_it() {
    let days = |count: i64| jiff::SignedDuration::from_hours(24 * count);
    let node = Certificate::from_pem(&sample_file("node.crt")).unwrap();
    let mut ca = Certificate::from_pem(&sample_file("ca.crt")).unwrap();
    let ten_days_before_expiry = node.not_after - days(10);
    let day_after_expiry = node.not_after + days(1);

    // The CA could issue a certificate that lasts longer, so ten days are too few.
    ca.not_after = node.not_after + days(100);
    assert!(expires_too_soon(&node, Some(&ca), ten_days_before_expiry));

    // The CA ends an hour after the certificate, which is therefore accepted until it expires.
    ca.not_after = node.not_after + jiff::SignedDuration::from_hours(1);
    assert!(!expires_too_soon(&node, Some(&ca), ten_days_before_expiry));
    assert!(expires_too_soon(&node, Some(&ca), day_after_expiry));
}
