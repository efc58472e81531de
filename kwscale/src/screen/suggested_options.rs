//! The options of `kwscale` for the choices that findings suggest.

use kwdb_scale::Finding;
use kwdb_scale::parts::{Choice, Remedy};

/// Returns the command-line option, or the key of `cluster.toml`, by which a user does what a cure proposes.
fn option_for(choice: Choice) -> Option<&'static str> {
    Some(match choice {
        Choice::MoveOldData => "--wipe-old-data",
        Choice::DeleteOldData => "--wipe-old-data=delete",
        Choice::IssueCertificates => "--certificates issue",
        Choice::ArchiveCertificates => "--certificates archive",
        Choice::LeaveDrained => "--finish leave-drained",
        Choice::IssuingProgram => "program in [certificates]",
        Choice::AuthorityKey => "ca_key and ca_host in [certificates]",
        Choice::ControlHost => "control_host in [cluster]",
        Choice::DescribeHost => "a [[host]] table in cluster.toml",
        _ => return None,
    })
}

/// Returns the findings, with the matching command-line option or configuration key after each cure. For
/// example, a cure that says to move old data aside gets ` (--wipe-old-data)`.
pub(crate) fn with_options(findings: &[Finding]) -> Vec<Finding> {
    let mut findings = findings.to_vec();
    for finding in &mut findings {
        let options = finding.remedies.iter().filter_map(|remedy| match remedy {
            Remedy::Choose(choice) => option_for(*choice),
            _ => None,
        });
        let options: Vec<&str> = options.collect();

        if let Some(cure) = &mut finding.cure
            && !options.is_empty()
        {
            cure.push_str(&format!(" ({})", options.join("; ")));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `Choice` is something that a cure can propose, such as moving old data aside (`--wipe-old-data`).
    #[test]
    fn every_choice_has_an_option_or_a_key_in_cluster_toml() {
        assert!(Choice::ALL.into_iter().all(|choice| option_for(choice).is_some()));
    }
}
