//! Runs the manual's blocks beside a client and a comparison that fail on purpose.

use super::block_with;
use crate::support::{Case, Out};

/// Returns the output of a block, followed by the statements that it has run.
fn run_block(case: &Case, words: &str, exit_of_comparison: i32, client: &str) -> Out {
    let directory = tempfile::tempdir().unwrap();
    case.paste(&format!(
        r#"cd {}
        printf '%s\n' 'SET on' 'INSERT INTO sparse (ts)' 'INSERT INTO meters (ts)' >rewrite.sql
        sql() {{ echo "$1" >>run.txt; {client}; }}
        kwscale() {{ echo '-- recount: INSERT INTO meters (ts)'; return {exit_of_comparison}; }}
        sleep() {{ :; }}
        {}
        code=$?; cat run.txt; exit $code"#,
        directory.path().display(),
        block_with(words)
    ))
}

pub(crate) fn loop_ends_honestly_and_resets_its_setting(case: &Case) {
    let rejects_sparse = r#"[ "$1" != 'INSERT INTO sparse (ts)' ]"#;
    for (comparison, exit, rounds, verdict) in
        [(0, 0, 32, "equal after 32"), (5, 1, 80, "a difference remains"), (3, 1, 80, "not all rows")]
    {
        let failure = format!("failed {rounds} times: INSERT INTO sparse");
        let out =
            run_block(case, "for round in", comparison, rejects_sparse).exit(exit).says(&[verdict, &failure]);

        assert_eq!(out.stdout.matches("INSERT INTO meters").count(), rounds, "{out}");
        assert!(out.stdout.lines().last().unwrap().starts_with("RESET"), "{out}");
    }

    let interrupts = r#"[ "$1" != 'SET on' ] || sh -c 'kill $PPID'"#;
    run_block(case, "for round in", 0, interrupts).exit(1).says(&["SET on\nRESET"]);
}

pub(crate) fn recount_overwrites_only_equal_replicas(case: &Case) {
    for (comparison, exit) in [(0, 0), (5, 1), (3, 1)] {
        let out = run_block(case, "recount.sql", comparison, "true").exit(exit);

        assert_eq!(out.stdout.contains("INSERT"), exit == 0, "{out}");
        assert!(out.stdout.ends_with("use_statistics.enabled = true\n"), "{out}");
    }
}
