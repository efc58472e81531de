//! The id of a journal, which holds its time, its plan and its initiator.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kwdb_scale_core::plan::{Plan, Start};
use kwdb_scale_core::util::canonical::sha256_hex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const LONGEST_NAME: usize = 64;
/// Keeps a journal id within the length of a file name.
const LONGEST_ENCODED_NAME: usize = 180;
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-').remove(b'@');

/// Returns the id of a new journal. It includes the initiator and the key, so that a list of the ids shows them.
///
/// Operations are ordered by id, so the new one sorts after `older` even if the clock has stepped back.
pub(crate) fn new_journal_id(order: &Start, began: Timestamp, by: &str, older: &[String]) -> String {
    let time = older.iter().filter_map(|id| time_just_after(id)).fold(began, Timestamp::max);
    let time = time.strftime("%Y%m%dT%H%M%S.%3fZ");
    let key = key_in_id(order).unwrap_or_default();
    let kind = if order.plan.is_empty() { "cure-of-rows".to_owned() } else { order.plan.kind().to_string() };
    format!("{time}-{kind}{key}-{}-{}", order.plan.id, encode_name(by))
}

/// Returns the part of an id that stands for the key of a start. No name can imitate it, because `~` is encoded there.
pub(crate) fn key_in_id(order: &Start) -> Option<String> {
    const DIGITS: usize = 16;

    let mut digest = sha256_hex(format!("{} {}", order.plan.cluster_id, order.key.as_ref()?));
    digest.truncate(DIGITS);
    Some(format!("~{digest}"))
}

/// Returns the id of the plan, which is the first part of a journal's id that has 16 hex digits.
pub(crate) fn plan_in_id(id: &str) -> Option<&str> {
    id.split('-').find(|part| part.len() == 16 && part.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns the earliest time that sorts after the one in a journal id.
fn time_just_after(id: &str) -> Option<Timestamp> {
    let prefix = id.split('-').next()?;
    let civil = DateTime::strptime("%Y%m%dT%H%M%S%.fZ", prefix).ok()?;
    let time = TimeZone::UTC.to_timestamp(civil).ok()?;
    time.checked_add(SignedDuration::from_millis(1)).ok()
}

pub(crate) fn truncate_name(by: &str) -> String {
    by.chars().take(LONGEST_NAME).collect()
}

/// Percent-encodes the name of whoever starts an operation, and cuts it to fit into the journal's id. Ids
/// stay in ASCII, which every file system and database can hold.
fn encode_name(by: &str) -> String {
    let mut name = truncate_name(by);
    loop {
        let encoded = utf8_percent_encode(&name, ENCODED).to_string();
        if encoded.len() <= LONGEST_ENCODED_NAME {
            return encoded;
        }
        name.pop();
    }
}

/// Returns the name that follows the plan's id in a journal id. Older ids have none.
pub(super) fn initiator_in_id(id: &str, plan: &Plan) -> Option<String> {
    let (_, encoded) = id.split_once(&format!("{}-", plan.id))?;
    (!encoded.is_empty()).then(|| truncate_name(&percent_decode_str(encoded).decode_utf8_lossy()))
}
