//! A table with random bits in every type, which one node loses.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use super::{FOLLOWER_READS, MEMBERS, Site, SpecialFloats};
use crate::faults::random::Random;
use crate::rows::{SHORT_REPLICA, empty_version_files};
use crate::support::{Case, run};

const SEED: u64 = 1;
const ROWS: i32 = 500;
const ROW_WITH_NEGATIVE_INFINITY: i32 = ROWS;
const READS: usize = 12;
const SPECIAL_FLOATS: [&str; 4] = ["NaN", "+Inf", "-0", "0"];

const COLUMNS: [(&str, &str); 13] = [
    ("f8", "FLOAT8"),
    ("b", "VARBYTES(20)"),
    ("f4", "FLOAT4"),
    ("i8", "INT8"),
    ("i4", "INT4"),
    ("i2", "INT2"),
    ("flag", "BOOL"),
    ("v", "VARCHAR(40)"),
    ("c", "CHAR(40)"),
    ("n", "NCHAR(10)"),
    ("nv", "NVARCHAR(10)"),
    ("t", "TIMESTAMP(9)"),
    ("tz", "TIMESTAMPTZ(9)"),
];
const TAGS: [(&str, &str); 6] = [
    ("tag_f8", "FLOAT8"),
    ("tag_f4", "FLOAT4"),
    ("tag_b", "VARBYTES(20)"),
    ("tag_v", "VARCHAR(40)"),
    ("tag_c", "CHAR(40)"),
    ("tag_n", "NCHAR(10)"),
];

/// The value of each row and column. That of a float is its bits.
type Cells = BTreeMap<(i32, &'static str), Option<String>>;

pub(crate) fn every_value_is_kept_or_reported(case: &Case) {
    let site = Site::new(case, SpecialFloats::InFirstBatch);
    site.lab.sql(&["SET CLUSTER SETTING ts.wal.checkpoint_interval = '2s'", &create_table()]);
    site.kill_members();
    site.start(&MEMBERS);

    let has_negative_infinity = try_negative_infinity(&site);
    let special_float4 = if has_negative_infinity { SPECIAL_FLOATS } else { ["NaN", "NaN", "-0", "0"] };
    site.lab.sql(&Vec::from_iter(insert_rows(special_float4).iter().map(String::as_str)));
    let source = read_cells(&site);
    assert_has_awkward_rows(&source, has_negative_infinity);

    site.await_flush();
    site.lab.lab_command("kill", &["n3"]);
    empty_version_files(case, &site.lab, "n3");
    site.start(&["n3"]);
    site.await_short_nodes(&[3]);
    site.lab.sql(&["SET CLUSTER SETTING sql.auto_limit.quantity = 2"]);

    site.lab
        .kwscale(&["rewrite-rows", "--yes"])
        .exit(SHORT_REPLICA)
        .says(&["plant.bits: nothing was written", "--trust"]);
    let out = site.lab.kwscale(&["rewrite-rows", "--yes", "--trust", "n1,n2"]);
    if has_negative_infinity {
        out.exit(SHORT_REPLICA)
            .says(&["\n  1 rows cannot be written exactly", &format!("', {ROW_WITH_NEGATIVE_INFINITY}\n")]);
    } else {
        out.exit(0);
    }

    site.lab.sql(&["RESET CLUSTER SETTING sql.auto_limit.quantity"]);
    site.lab.sql(&[&format!("SET CLUSTER SETTING {FOLLOWER_READS} = 0.000001")]);
    for _ in 0..READS {
        let found = read_cells(&site);
        for cell in BTreeSet::from_iter(source.keys().chain(found.keys())) {
            let is_left_out = cell.0 == ROW_WITH_NEGATIVE_INFINITY && !found.contains_key(cell);
            if !is_left_out {
                assert_eq!(found.get(cell), source.get(cell), "{cell:?}");
            }
        }
    }
}

/// KWDB has no literal for negative infinity. V3.2.1 lets a `FLOAT4` overflow to it, and V3.4.0 takes no infinite `FLOAT4`.
fn try_negative_infinity(site: &Site<'_>) -> bool {
    let row = format!("(1760000000000000000, {ROW_WITH_NEGATIVE_INFINITY}, -1e300)");
    let inserted = site.lab.ask("n1", &format!("INSERT INTO plant.bits (ts, id, f4) VALUES {row}"));
    inserted.inspect_err(|error| assert!(error.contains("out of range"), "{error}")).is_ok()
}

fn assert_has_awkward_rows(source: &Cells, has_negative_infinity: bool) {
    let has = |row, column, value: &str| source[&(row, column)].as_deref() == Some(value);
    if has_negative_infinity {
        assert!(has(ROW_WITH_NEGATIVE_INFINITY, "f4", &bits(f64::NEG_INFINITY)));
    }

    for float in [-0.0, f64::INFINITY] {
        let rows = (0..ROWS).filter(|row| has(*row, "f8", &bits(float)));
        let bytes = Vec::from_iter(rows.filter_map(|row| source[&(row, "b")].as_deref()));
        assert!(
            bytes.contains(&"") && bytes.iter().any(|hex| hex.contains("00")),
            "{float} beside {bytes:?}"
        );
    }
}

fn create_table() -> String {
    let define = |(name, kind)| format!("{name} {kind}");
    format!(
        "CREATE TABLE plant.bits (ts TIMESTAMP(9) NOT NULL, {}) TAGS (id INT4 NOT NULL, {}) PRIMARY TAGS (id)",
        COLUMNS.map(define).join(", "),
        TAGS.map(define).join(", ")
    )
}

fn all_columns() -> impl Iterator<Item = (&'static str, &'static str)> {
    COLUMNS.into_iter().chain(TAGS)
}

fn insert_rows(special_float4: [&str; 4]) -> Vec<String> {
    let mut random = Random::new(SEED);
    let names = Vec::from_iter(all_columns().map(|(name, _)| name)).join(", ");

    let mut inserts = Vec::new();
    for row in 0..ROWS {
        let nanoseconds = 1_760_000_000_000_000_000 + random.below(10_000_000_000_000);
        let values =
            Vec::from_iter(all_columns().map(|(_, kind)| draw_literal(&mut random, kind, special_float4)))
                .join(", ");
        inserts.push(format!(
            "INSERT INTO plant.bits (ts, id, {names}) VALUES ({nanoseconds}, {row}, {values})"
        ));
    }
    inserts
}

fn draw_literal(random: &mut Random, kind: &str, special_float4: [&str; 4]) -> String {
    let bits = random.below(usize::MAX) as u64;
    let length = random.below(4);
    match kind {
        _ if random.one_in(10) => "NULL".to_owned(),
        "FLOAT4" if random.one_in(4) => random.one_of(special_float4).to_owned(),
        "FLOAT8" if random.one_in(4) => random.one_of(SPECIAL_FLOATS).to_owned(),
        "FLOAT4" => format!("{:e}", f64::from(f32::from_bits(bits as u32))),
        "FLOAT8" => format!("{:e}", f64::from_bits(bits)),
        "INT2" => (bits as i16).to_string(),
        "INT4" => (bits as i32).to_string(),
        "INT8" => (bits as i64).to_string(),
        "BOOL" => random.one_in(2).to_string(),
        "TIMESTAMP(9)" | "TIMESTAMPTZ(9)" => (bits >> 2).to_string(),
        "VARBYTES(20)" => {
            let bytes = (0..length).map(|_| random.one_of([0, 0, b'\\', b'x', b'\'', bits as u8]));
            format!(r"'\x{}'", String::from_iter(bytes.map(|byte| format!("{byte:02x}"))))
        }
        _ => {
            let any = char::from_u32(bits as u32 % 0xd800).unwrap();
            let text = String::from_iter(
                (0..length).map(|_| random.one_of(['\0', '\'', '\\', ' ', '\n', ')', '😀', any])),
            );
            format!("e'{}'", String::from_iter(text.bytes().map(|byte| format!(r"\x{byte:02x}"))))
        }
    }
}

fn bits(float: f64) -> String {
    format!("{:016x}", float.to_bits())
}

/// Reads one column at a time, because KWDB hangs in a binary query for all of these types.
fn read_cells(site: &Site<'_>) -> Cells {
    run(async {
        let url = format!("postgresql://root@{}/system", site.lab.listen_addr("n1"));
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);

        let mut cells = Cells::new();
        for (name, kind) in all_columns().chain([("ts", "TIMESTAMP(9)")]) {
            let reading =
                tokio::time::timeout(std::time::Duration::from_secs(60), read_column(&client, name, kind));
            for (row, value) in reading.await.unwrap() {
                assert_eq!(cells.insert((row, name), value), None, "row {row} exists twice");
            }
        }
        cells
    })
}

async fn read_column(client: &Client, name: &str, kind: &str) -> Vec<(i32, Option<String>)> {
    let expression = match kind {
        "FLOAT4" | "FLOAT8" => return read_floats(client, name).await,
        "VARBYTES(20)" => format!("encode({name}, 'hex')"),
        _ if kind.contains("CHAR") => format!("encode(convert_to({name}, 'UTF8'), 'hex')"),
        _ => format!("{name}::STRING"),
    };

    let mut values = Vec::new();
    for message in client.simple_query(&format!("SELECT id, {expression} FROM plant.bits")).await.unwrap() {
        if let SimpleQueryMessage::Row(row) = message {
            values.push((row.get(0).unwrap().parse().unwrap(), row.get(1).map(str::to_owned)));
        }
    }
    values
}

async fn read_floats(client: &Client, name: &str) -> Vec<(i32, Option<String>)> {
    let mut values = Vec::new();
    for row in client.query(&format!("SELECT id, {name} FROM plant.bits"), &[]).await.unwrap() {
        let float = row.try_get(1).unwrap_or_else(|_| row.get::<_, Option<f32>>(1).map(f64::from));
        values.push((row.get(0), float.map(bits)));
    }
    values
}
