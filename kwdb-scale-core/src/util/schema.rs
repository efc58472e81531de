//! Parses JSON documents that carry a schema id. Another major version is rejected, and unknown fields are
//! ignored.

use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The error for a JSON document that cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The text is not JSON, or has the wrong structure.
    #[error("this is not a {schema}: {reason}")]
    Shape {
        /// The expected schema id.
        schema: &'static str,
        /// The parser's error.
        reason: serde_json::Error,
    },
    /// The document was written by another major version.
    #[error("the schema is '{found}', this library reads '{reads}': use a kwdb-scale of that version")]
    Schema {
        /// The document's schema id.
        found: String,
        /// The expected schema id.
        reads: &'static str,
    },
}

pub(crate) fn read<T: DeserializeOwned>(text: &str, schema: &'static str) -> Result<T, ReadError> {
    #[derive(Deserialize)]
    struct Head {
        schema: String,
    }

    let shape_error = |reason| ReadError::Shape { schema, reason };
    let head: Head = serde_json::from_str(text).map_err(shape_error)?;
    if head.schema != schema {
        return Err(ReadError::Schema { found: head.schema, reads: schema });
    }

    serde_json::from_str(text).map_err(shape_error)
}
