//! Runs the manual's block for stored counts beside a client and a comparison that fail on purpose.

use super::block_with;
use crate::support::{Case, Out};

/// Returns the output of the block, followed by the statements that it has run.
fn run_block(case: &Case, exit_of_comparison: i32, client: &str) -> Out {
    let directory = tempfile::tempdir().unwrap();
    case.paste(&format!(
        r#"cd {}
        sql() {{ echo "$1" >>run.txt; {client}; }}
        kwscale() {{ echo '-- recount: INSERT INTO meters (ts)'; return {exit_of_comparison}; }}
        sleep() {{ :; }}
        {}
        code=$?; cat run.txt; exit $code"#,
        directory.path().display(),
        block_with("recount.sql")
    ))
}

pub(crate) fn recount_overwrites_only_equal_replicas(case: &Case) {
    for (comparison, exit) in [(0, 0), (5, 1), (3, 1)] {
        let out = run_block(case, comparison, "true").exit(exit);

        assert_eq!(out.stdout.contains("INSERT"), exit == 0, "{out}");
        assert!(out.stdout.ends_with("use_statistics.enabled = true\n"), "{out}");
    }
}

pub(crate) fn recount_names_the_setting_that_it_cannot_restore(case: &Case) {
    let loses_connection = "false";
    let is_interrupted_twice = "sh -c 'kill $PPID; exit 1'";
    for client in [loses_connection, is_interrupted_twice] {
        run_block(case, 0, client)
            .exit(1)
            .says(&["so run: SET CLUSTER SETTING ts.count.use_statistics.enabled = true"]);
    }
}
