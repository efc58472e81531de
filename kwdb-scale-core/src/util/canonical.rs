//! JSON with sorted keys and no white space: the same value gives the same bytes, whatever features other
//! crates turn on in `serde_json`.

use serde::Serialize;
use sha2::{Digest, Sha256};

/// Serializes a value as canonical JSON.
pub fn to_string<T: Serialize + ?Sized>(value: &T) -> Result<String, serde_json::Error> {
    sort_and_serialize(&mut serde_json::to_value(value)?)
}

/// Like [`to_string`], without a copy of the value.
pub(crate) fn sort_and_serialize(value: &mut serde_json::Value) -> Result<String, serde_json::Error> {
    value.sort_all_objects();
    serde_json::to_string(value)
}

/// Returns the SHA-256 of `content` as 64 lower-case hex digits.
pub fn sha256_hex(content: impl AsRef<[u8]>) -> String {
    base16ct::lower::encode_string(&Sha256::digest(content))
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_are_sorted() {
        let v = serde_json::json!({"b": [1, {"z": 1, "a": null}], "a": "x"});
        assert_eq!(super::to_string(&v).unwrap(), r#"{"a":"x","b":[1,{"a":null,"z":1}]}"#);
    }
}
