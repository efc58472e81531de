//! The advice to write the rows again, and its statements.

use kwdb_scale::core::rows::Rows;

use super::*;

const RANGE_CACHE: &str = "sql.distsql.ts_range_cache.enabled";

async fn plant_with_two_short_nodes(release: &str) -> Plant {
    let plant = Plant::on(World::started_with(Config::release(release), StartMode::MultiReplica, 3)).await;
    plant.lose_rows(NodeId(2));
    plant.lose_rows(NodeId(3));
    plant
}

#[tokio::test(start_paused = true)]
async fn refusal_for_several_short_nodes_advises_a_rewrite_after_which_the_change_runs() {
    let plant = plant_with_two_short_nodes("V3.1.0").await;

    let refusal = plant.cluster.plan(Change::add(["n9"])).await.unwrap_err();
    assert!(
        matches!(&*refusal.cures(), [Cure::Person(text)] if text.starts_with("rewrite the rows")),
        "{refusal}"
    );

    rewrite_rows(&plant.world);
    plant.start(Change::add(["n9"])).await.wait().await.unwrap();
    assert_eq!(plant.world.cluster().short_replicas(), []);
}

#[tokio::test(start_paused = true)]
async fn rewrite_comes_before_the_removal_of_a_single_short_node() {
    let plant = Plant::with_members(4).await;
    plant.lose_rows(NodeId(3));

    let cure = plant.finding(Change::add(["n9"]), "replica-rows").await.cure.unwrap();

    assert!(cure.starts_with("rewrite the rows"), "{cure}");
    assert!(cure.contains("or remove node 3"), "{cure}");
}

#[tokio::test(start_paused = true)]
async fn statements_quote_each_affected_table_and_name_their_risks() {
    let plant = Plant::with_members(3).await;
    let create = |database, table| {
        let table = TableSpec { kind: RangeKind::TimeSeries, ..TableSpec::new(database, table, 2) };
        plant.world.cluster().create_table(table).unwrap();
        plant.world.advance(15 * MINUTE);
    };
    create("My.db", "a\"; DROP TABLE x; --");
    create("plant", "two\nlines");
    plant.lose_rows(NodeId(2));
    create("plant", "whole");

    let rewrite = plant.cluster.compare_rows(ignore_progress).await.unwrap().rewrite.unwrap();

    let hostile = r#""My.db".public."a""; DROP TABLE x; --""#;
    let meters = r#""plant".public."meters""#;
    let insert = |table| {
        [
            &format!(r#"INSERT INTO {table} ("ts", "device", "reading") SELECT "ts", "device", "reading""#),
            &format!(r#"FROM {table} AS a WHERE (a."reading" IS NULL OR a."reading"::STRING"#),
            "NOT IN ('NaN', '+Inf', '-Inf', '-0', 'nan', '-nan', 'inf', '-inf')) AND NOT EXISTS",
            &format!(r#"(SELECT 1 FROM {table} AS b WHERE b."ts" = a."ts" AND b."device" = a."device");"#),
        ]
        .join(" ")
    };
    assert_eq!(
        rewrite.statements,
        [
            format!("SET CLUSTER SETTING {FOLLOWER_READS} = 0.000001;"),
            insert(hostile),
            insert(meters),
            format!("RESET CLUSTER SETTING {FOLLOWER_READS};"),
        ]
    );
    assert_eq!(rewrite.left_out, ["plant.two lines"]);
    assert!(kwdb_scale::Rewritten::RISKS.lines().all(|risk| rewrite.to_string().contains(risk)), "{rewrite}");
}

#[tokio::test(start_paused = true)]
async fn window_limits_every_scan() {
    let plant = plant_with_two_short_nodes("V3.2.1").await;
    let [start, end] =
        ["2027-01-02T11:00+08", "2027-01-03T00:00:00.5Z"].map(|at| at.parse::<jiff::Timestamp>().unwrap());

    let rows = plant.cluster.compare_rows_with_window(start..end, ignore_progress).await.unwrap();

    let text = format!("{:#}", rows.rewrite.unwrap());
    for (alias, scans) in [("a", 3), ("b", 2)] {
        let time = format!(r#"{alias}."ts""#);
        let bounds =
            format!("{time} >= '2027-01-02 03:00:00+00:00' AND {time} < '2027-01-03 00:00:00.5+00:00'");
        assert_eq!(text.matches(&format!("AS {alias} WHERE {bounds}")).count(), scans, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn table_gets_no_statement_unless_its_columns_and_its_key_are_known() {
    let plant = plant_with_two_short_nodes("V3.2.1").await;

    for why in ["no such query", "no columns", "primary tags", "control characters"] {
        let cluster = plant.cluster_with_answers(move |_, mut answer| {
            let Ok(Answer { rows: Rows::Columns(columns), .. }) = &mut answer else { return answer };
            match why {
                "no columns" => columns.clear(),
                "primary tags" => columns.retain(|column| !column.is_primary_tag),
                "control characters" => columns[2].name.push('\n'),
                _ => return Err(PortError::new(PortErrorKind::Unsupported, why)),
            }
            answer
        });

        let rewrite = cluster.await.compare_rows(ignore_progress).await.unwrap().rewrite.unwrap();

        assert_eq!(rewrite.left_out, ["plant.meters"]);
        let text = format!("{rewrite:#}");
        assert!(text.contains(why) && !text.contains("INSERT"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn statements_are_withheld_until_the_range_cache_is_off() {
    let plant = plant_with_two_short_nodes("V3.2.1").await;
    plant.world.cluster().set_setting(RANGE_CACHE, "true").unwrap();

    let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();
    assert_eq!(rows.rewrite, None);
    assert!(rows.finding.unwrap().cure.unwrap().contains(&format!("once {RANGE_CACHE} is false")));

    plant.world.cluster().set_setting(RANGE_CACHE, "false").unwrap();
    assert!(plant.cluster.compare_rows(ignore_progress).await.unwrap().rewrite.is_some());
}

#[tokio::test(start_paused = true)]
async fn no_rewrite_is_offered_on_an_old_release_or_if_duplicates_are_kept() {
    for (release, rule) in [("V3.0.1", "override"), ("V3.2.1", "keep.experimental")] {
        let plant = plant_with_two_short_nodes(release).await;
        plant.world.cluster().set_setting("ts.dedup.rule", rule).unwrap();

        let rows = plant.cluster.compare_rows(ignore_progress).await.unwrap();

        assert_eq!(rows.rewrite, None);
        let cure = rows.finding.unwrap().cure.unwrap();
        assert!(!cure.contains("rewrite the rows") && cure.contains("copy"), "{cure}");
    }
}

#[tokio::test(start_paused = true)]
async fn status_warns_until_the_setting_of_a_rewrite_is_reset() {
    let plant = Plant::with_members(3).await;
    let warns = async || {
        let findings = plant.cluster.status().await.unwrap().findings;
        findings.iter().any(|finding| finding.check == "follower-reads")
    };

    // KWDB shows the value in this form.
    plant.world.cluster().set_setting(FOLLOWER_READS, "1E-06").unwrap();
    assert!(warns().await);

    plant.world.cluster().reset_setting(FOLLOWER_READS).unwrap();
    assert!(!warns().await);
}

#[tokio::test(start_paused = true)]
async fn finding_names_a_retention_only_if_the_table_has_one() {
    let plant = Plant::with_members(3).await;
    plant.lose_rows(NodeId(3));
    let with_retention = plant.cluster_with_answers(|_, mut answer| {
        if let Ok(Answer { rows: Rows::Retentions(tables), .. }) = &mut answer {
            tables.extend(0..1000);
        }
        answer
    });
    let describe = async |cluster: &Cluster| {
        cluster.compare_rows(ignore_progress).await.unwrap().finding.unwrap().to_string()
    };

    assert!(describe(&with_retention.await).await.contains("the retention of plant.meters may be the cause"));
    assert!(!describe(&plant.cluster).await.contains("retention"));
}

#[test]
fn manual_quotes_the_risks() {
    let page = include_str!("../../../../docs/power-cuts.md");
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");

    for risk in kwdb_scale::Rewritten::RISKS.lines() {
        assert!(words(page).contains(risk), "{risk}");
    }
}
