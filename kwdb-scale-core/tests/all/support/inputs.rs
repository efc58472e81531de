//! Finds checks that read an input which their row of the catalogue does not declare.
//!
//! An operation gathers only the declared inputs, so such a check could judge by facts that nobody has read.

use kwdb_scale_core::assess::details::{Configuration, ConfiguredHost, Details};
use kwdb_scale_core::assess::{Assessment, Finding, assess_with, catalogue};
use kwdb_scale_core::fact::Fact;
use kwdb_scale_core::hook::Hook;
use kwdb_scale_core::observation::Observation;
use kwdb_scale_core::policy::Policy;
use kwdb_scale_core::ports::PortErrorKind;
use kwdb_scale_core::request::Request;

type Alter = fn(&mut Observation, &mut Details);

/// The inputs that are gathered only on demand, each with a function that gives it another value.
const INPUTS: [(&str, Alter); 6] = [
    ("Hosts", alter_hosts),
    ("Queries", alter_queries),
    ("Series", alter_series),
    ("Configuration", alter_configuration),
    ("Journals", alter_journals),
    ("StopTrial", alter_stop_trial),
];

/// Runs the checks, and asserts that altering an input changes only the findings of checks that declare it.
pub fn assess_declared(
    observation: &Observation,
    details: &Details,
    request: &Request,
    policy: &Policy,
) -> Assessment {
    let original = assess_with(observation, details, request, policy);

    let mut undeclared = Vec::new();
    for (input, alter) in INPUTS {
        let mut observation = observation.clone();
        let mut details = details.clone();
        alter(&mut observation, &mut details);
        let altered = assess_with(&observation, &details, request, policy);

        for check in catalogue() {
            if findings(&original, check.name) != findings(&altered, check.name) && !check.declares(input) {
                undeclared.push(format!("{} reads {input}", check.name));
            }
        }
    }

    assert!(undeclared.is_empty(), "undeclared inputs: {undeclared:?}");
    original
}

fn findings<'a>(assessment: &'a Assessment, check: &str) -> Vec<&'a Finding> {
    assessment.findings.iter().filter(|finding| finding.check == check).collect()
}

fn alter_hosts(observation: &mut Observation, _: &mut Details) {
    observation.hosts.clear();
    observation.reach.clear();
    observation.owned.clear();
    observation.authority = None;
}

fn alter_queries(_: &mut Observation, details: &mut Details) {
    details.queried.start_flags = Fact::unknown("altered");
    details.queried.streams = Fact::unknown("altered");
    details.queried.sizes = Fact::unknown("altered");
}

fn alter_series(_: &mut Observation, details: &mut Details) {
    details.series.tables = Fact::unknown("altered");
}

fn alter_configuration(observation: &mut Observation, details: &mut Details) {
    let mut configuration = Configuration::default();
    configuration
        .hosts
        .extend(observation.hosts.keys().map(|host| (host.clone(), ConfiguredHost::default())));
    configuration.missing_hooks.insert(Hook::Leaving);
    details.configuration = configuration;
}

fn alter_journals(observation: &mut Observation, details: &mut Details) {
    details.journals.stopped.extend(observation.nodes.keys());
    details.journals.gone.extend(observation.nodes.keys());
    details.journals.paused_by = Some("altered".to_owned());
}

fn alter_stop_trial(observation: &mut Observation, details: &mut Details) {
    for node in observation.nodes.keys() {
        details.stop_errors.insert(*node, (PortErrorKind::Denied, "altered".to_owned()));
    }
}
