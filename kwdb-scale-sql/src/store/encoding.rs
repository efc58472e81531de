//! Support for databases whose encoding lacks some characters, such as LATIN1 and EUC_CN.

use kwdb_scale_core::ports::PortError;

use super::PostgresStore;

impl PostgresStore {
    /// Returns the database's encoding if it lacks some characters. Asks the server only once.
    async fn limited_encoding(&self) -> Result<Option<&str>, PortError> {
        let read = async || self.query_strings("SHOW server_encoding", &[]).await.map(|rows| rows.concat());
        match self.0.encoding.get_or_try_init(read).await?.as_str() {
            // SQL_ASCII stores any bytes.
            "UTF8" | "SQL_ASCII" => Ok(None),
            encoding => Ok(Some(encoding)),
        }
    }

    /// Returns the text in a form that the database can hold. JSON keeps its value.
    pub(super) async fn storable(&self, text: &str) -> Result<String, PortError> {
        if self.limited_encoding().await?.is_some() {
            Ok(escape_non_ascii(text))
        } else {
            Ok(text.to_owned())
        }
    }

    pub(super) async fn encoding_warning(&self) -> Result<Option<String>, PortError> {
        let Some(encoding) = self.limited_encoding().await? else {
            return Ok(None);
        };
        Ok(Some(format!(
            "the store's database has the encoding {encoding}, so characters outside ASCII are written as JSON \
             escapes; prefer a database in UTF8"
        )))
    }
}

fn escape_non_ascii(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for unit in text.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => escaped.push(char::from(byte)),
            _ => escaped.push_str(&format!("\\u{unit:04x}")),
        }
    }
    escaped
}
