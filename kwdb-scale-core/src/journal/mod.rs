//! Records of an operation and their codec: JSON lines, each with a checksum.
//!
//! Each action is recorded before it is performed, and its outcome afterwards, so a reader always knows what
//! may have been done. The first record holds the whole plan, so `resume` needs nothing but the journal.

mod ledger;
mod record;
mod retreats;
mod row_proof;
mod short_replicas;
mod stream_gap;

pub(crate) use retreats::Retreats;

use jiff::Timestamp;

pub(crate) use ledger::HookRun;
pub use ledger::{Ledger, OutOfOrder, SavedSetting};
pub use record::{
    Act, ActResult, Cancel, Certification, End, Estimate, Purpose, Record, StepTime, StopReason, Stopped,
};
pub use stream_gap::StreamGap;

use crate::util::canonical;

/// Schema id of a journal line.
pub const SCHEMA: &str = "kwdb-scale.journal/v1";

/// One record, numbered from 1.
#[derive(Clone, Debug, PartialEq)]
pub struct JournalRecord {
    /// Position in the journal, from 1 without gaps.
    pub seq: u64,
    /// Time of the record, on the executor's clock.
    pub at: Timestamp,
    /// The content.
    pub record: Record,
}

/// An error in reading or writing a journal.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// A line before the last is damaged; nothing after it can be trusted.
    #[error(
        "journal line {line} is damaged ({reason}); restore the file from a copy or check the cluster manually"
    )]
    Damaged {
        /// Line number from 1.
        line: usize,
        /// Description of the damage.
        reason: String,
    },
    /// A newer version of this library wrote the line.
    #[error(
        "journal line {line} has schema '{schema}', this library reads '{SCHEMA}': use a newer kwdb-scale"
    )]
    Schema {
        /// Line number from 1.
        line: usize,
        /// Schema id found.
        schema: String,
    },
    /// A record that cannot be written as JSON.
    #[error("a journal record cannot be written")]
    Encode(#[source] serde_json::Error),
}

/// Returns the first eight hex digits of the SHA-256 of a record's canonical text.
fn checksum(canonical_record: &str) -> String {
    canonical::sha256_hex(canonical_record).chars().take(8).collect()
}

/// Encodes a record as one line of JSON that ends in a newline.
pub fn encode(record: &JournalRecord) -> Result<String, CodecError> {
    let text = canonical::to_string(record).map_err(CodecError::Encode)?;
    let sum = checksum(&text);

    let mut value = serde_json::to_value(record).map_err(CodecError::Encode)?;
    if let Some(object) = value.as_object_mut() {
        object.insert("schema".into(), SCHEMA.into());
        object.insert("sum".into(), sum.into());
    }

    let mut line = canonical::to_string(&value).map_err(CodecError::Encode)?;
    line.push('\n');
    Ok(line)
}

/// Parses line number `line` of a journal. Its field `sum` is the checksum of the record without `schema` and
/// `sum`.
fn decode_line(line: usize, text: &str) -> Result<JournalRecord, CodecError> {
    let damaged = |reason: String| CodecError::Damaged { line, reason };
    let mut value: serde_json::Value = serde_json::from_str(text).map_err(|e| damaged(e.to_string()))?;
    let object = value.as_object_mut().ok_or_else(|| damaged("not an object".into()))?;

    let mut take = |key: &str| {
        object
            .remove(key)
            .and_then(|v| v.as_str().map(str::to_owned))
            .ok_or_else(|| damaged(format!("no {key}")))
    };
    let schema = take("schema")?;
    let sum = take("sum")?;
    if schema != SCHEMA {
        return Err(CodecError::Schema { line, schema });
    }

    let text = canonical::sort_and_serialize(&mut value).map_err(|e| damaged(e.to_string()))?;
    if checksum(&text) != sum {
        return Err(damaged("checksum differs".into()));
    }
    serde_json::from_value(value).map_err(|e| damaged(e.to_string()))
}

/// Parses a whole journal. Ignores a last line that a crash left incomplete. Damage to any other line is an
/// error.
pub fn decode(text: &str) -> Result<Vec<JournalRecord>, CodecError> {
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let mut records: Vec<JournalRecord> = Vec::with_capacity(lines.len());
    for (i, line) in lines.iter().enumerate() {
        let number = i + 1;
        let is_incomplete = number == lines.len() && !line.ends_with('\n');
        let record = match decode_line(number, line.trim_end()) {
            Ok(_) | Err(CodecError::Damaged { .. }) if is_incomplete => break,
            result => result?,
        };

        if record.seq != number as u64 {
            let reason = format!("record {} where {number} is due", record.seq);
            return Err(CodecError::Damaged { line: number, reason });
        }
        records.push(record);
    }
    Ok(records)
}
