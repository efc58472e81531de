//! Writes the library's figures in the format of Prometheus.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use kwdb_scale::Figure;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Gauges = Family<Vec<(&'static str, String)>, Gauge<f64, AtomicU64>>;

/// Each scrape has a registry of its own, so that a figure vanishes when it becomes unknown.
pub(crate) fn render(figures: Vec<Figure>) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::default();
    let mut families = BTreeMap::new();
    for figure in figures {
        let family = families.entry(figure.name).or_insert_with(|| {
            let family = Gauges::default();
            registry.register(figure.name, figure.help, family.clone());
            family
        });
        family.get_or_create(&figure.labels).set(figure.value);
    }

    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}
