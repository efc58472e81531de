//! The stored form of a journal's record, which keeps a warning about short replicas in the place of a setting.

use std::borrow::Cow;

use jiff::Timestamp;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::journal::{JournalRecord, Record};

/// No setting of KWDB can have this name.
const SHORT_REPLICA: &str = "kwdb-scale:short-replica";

#[derive(Deserialize, Serialize)]
struct StoredRecord<'a> {
    seq: u64,
    at: Timestamp,
    record: Cow<'a, Record>,
}

impl Serialize for JournalRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let record = match &self.record {
            Record::RowsShort { warning } => {
                let stored = serde_json::to_string(warning).map_err(S::Error::custom)?;
                Cow::Owned(Record::SettingFound { name: SHORT_REPLICA.to_owned(), stored: Some(stored) })
            }
            record => Cow::Borrowed(record),
        };
        StoredRecord { seq: self.seq, at: self.at, record }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JournalRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredRecord { seq, at, record } = StoredRecord::deserialize(deserializer)?;
        let record = match record.into_owned() {
            Record::SettingFound { name, stored: Some(stored) } if name == SHORT_REPLICA => {
                Record::RowsShort { warning: serde_json::from_str(&stored).map_err(D::Error::custom)? }
            }
            record => record,
        };
        Ok(Self { seq, at, record })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::topology::NodeId;
    use crate::warning::{Warning, WarningKind};

    #[test]
    fn warning_is_stored_in_the_place_of_a_setting() {
        let warning = Warning::new(WarningKind::ShortReplica, "node 3 lacks rows").with_node(NodeId(3));
        let text = serde_json::to_string(&warning).unwrap();
        let record =
            JournalRecord { seq: 2, at: Timestamp::UNIX_EPOCH, record: Record::RowsShort { warning } };

        let stored = serde_json::to_value(&record).unwrap();

        assert_eq!(stored["record"], json!({ "setting_found": { "name": SHORT_REPLICA, "stored": text } }));
        assert_eq!(serde_json::from_value::<JournalRecord>(stored).unwrap(), record);
    }
}
