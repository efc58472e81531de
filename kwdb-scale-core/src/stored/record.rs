//! The stored form of a journal's record, which keeps a warning about short replicas in the place of a setting.

use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::journal::Record;

/// No setting of KWDB can have this name.
const SHORT_REPLICA: &str = "kwdb-scale:short-replica";

pub(crate) fn serialize<S: Serializer>(record: &Record, serializer: S) -> Result<S::Ok, S::Error> {
    let Record::RowsShort { warning } = record else { return record.serialize(serializer) };

    let stored = serde_json::to_string(warning).map_err(S::Error::custom)?;
    Record::SettingFound { name: SHORT_REPLICA.to_owned(), stored: Some(stored) }.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
    match Record::deserialize(deserializer)? {
        Record::SettingFound { name, stored: Some(stored) } if name == SHORT_REPLICA => {
            let warning = serde_json::from_str(&stored).map_err(D::Error::custom)?;
            Ok(Record::RowsShort { warning })
        }
        record => Ok(record),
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
        let record = Record::RowsShort { warning };

        let stored = serialize(&record, serde_json::value::Serializer).unwrap();

        assert_eq!(stored, json!({ "setting_found": { "name": SHORT_REPLICA, "stored": text } }));
        assert_eq!(deserialize(stored).unwrap(), record);
    }

    #[test]
    fn real_setting_stays_a_setting() {
        let stored =
            json!({ "setting_found": { "name": "kv.snapshot_recovery.max_rate", "stored": "8388608" } });

        assert!(matches!(deserialize(stored).unwrap(), Record::SettingFound { .. }));
    }
}
