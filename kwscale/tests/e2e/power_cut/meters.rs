//! A table as users have it. Each of its values follows from the number of its reading.

use jiff::Timestamp;

pub(super) const DEVICES: u64 = 100;
/// The readings that lie in one partition.
pub(super) const PARTITION: u64 = 1_000_000;

pub(super) const CREATE: [&str; 2] = [
    "CREATE TS DATABASE plant",
    "CREATE TABLE plant.meters \
     (ts TIMESTAMP(9) NOT NULL, reading INT8, celsius FLOAT8, volts FLOAT4, \"Note's\" VARCHAR(40), raw VARBYTES(8)) \
     TAGS (device INT NOT NULL, site VARCHAR(9) NOT NULL, model VARCHAR(9)) PRIMARY TAGS (device, site)",
];
pub(super) const ALTER: [&str; 2] =
    ["ALTER TABLE plant.meters ADD COLUMN battery INT", "ALTER TABLE plant.meters ADD TAG storey INT"];
pub(super) const UPDATE_TAG: &str = "UPDATE plant.meters SET model = 'new' WHERE device = 0 AND site = 's0'";

/// Gives each row as one text, in the form of [`Reading::text`].
pub(super) const SELECT: &str = "SET extra_float_digits = 3; \
    SELECT concat_ws('|', reading::STRING, ts::STRING, COALESCE(celsius::STRING, 'NULL'), volts::STRING, \
    \"Note's\", encode(raw, 'hex'), COALESCE(battery::STRING, 'NULL'), device::STRING, site, model, storey::STRING) \
    FROM plant.meters";

const NOTE: &str = r#"it's "5°" \ $HOME"#;

/// The readings among which some are NaN, infinity or -0.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum SpecialFloats {
    InFirstBatch,
    InEveryBatch,
}

/// Returns the statement that writes one reading for each device.
pub(super) fn insert_batch(first: u64, special: SpecialFloats) -> String {
    let rows = Vec::from_iter((first..first + DEVICES).map(|number| Reading::new(number, special).values()));
    format!(
        "INSERT INTO plant.meters (ts, reading, celsius, volts, \"Note's\", raw, battery, device, site, model, storey) \
         VALUES {}",
        rows.join(", ")
    )
}

/// Asserts that a row of [`SELECT`] is as it was written, and returns its number.
pub(super) fn verify(row: &str, special: SpecialFloats) -> u64 {
    let number = row.split('|').next().unwrap().parse().unwrap();
    assert_eq!(row, Reading::new(number, special).text());
    number
}

struct Reading {
    number: u64,
    time: String,
    celsius: String,
    volts: f64,
    battery: String,
    device: u64,
    site: u64,
}

impl Reading {
    fn new(number: u64, special: SpecialFloats) -> Self {
        // The readings of a batch share their time, and batches differ only in nanoseconds.
        let seconds = 1_760_000_000 + number / PARTITION * 10 * 24 * 3600;
        let time = Timestamp::new(seconds as i64, 1 + (number / DEVICES) as i32).unwrap();

        let may_be_special = special == SpecialFloats::InEveryBatch || number < DEVICES;
        let celsius = match number % 47 {
            0 if may_be_special => ["NaN", "+Inf", "-0"][number as usize % 3].to_owned(),
            1 => "NULL".to_owned(),
            rest => ((rest + 1) as f64 / -7.0).to_string(),
        };
        Self {
            number,
            time: time.strftime("%Y-%m-%d %H:%M:%S%.f+00:00").to_string(),
            celsius,
            volts: f64::from((1 + number % 11) as f32 / 13.0),
            battery: if number % 5 == 1 { "NULL".to_owned() } else { (number % 37).to_string() },
            device: number % DEVICES / 2,
            site: number % 2,
        }
    }

    fn values(&self) -> String {
        let Self { number, time, celsius, volts, battery, device, site } = self;
        let note = NOTE.replace('\'', "''");
        format!(
            r"('{time}', {number}, {celsius}, {volts}, '{note}', b'\x00\xff\x27', {battery}, {device}, 's{site}', 'old', 3)"
        )
    }

    fn text(&self) -> String {
        let Self { number, time, celsius, volts, battery, device, site } = self;
        let model = if number % DEVICES == 0 { "new" } else { "old" };
        format!("{number}|{time}|{celsius}|{volts}|{NOTE}|00ff27|{battery}|{device}|s{site}|{model}|3")
    }
}
