//! The messages of the PostgreSQL protocol, version 3, that the simulator needs, encoded as KWDB encodes
//! them.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum size of an incoming message. No client of the simulator needs more.
const MAX_MESSAGE: usize = 1 << 20;

// The codes with which a connection can begin.
const PROTOCOL_3: u32 = 196_608;
const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;

/// The first bytes of the messages that a client sends.
pub(super) mod client_tag {
    pub(crate) const BIND: u8 = b'B';
    pub(crate) const CLOSE: u8 = b'C';
    pub(crate) const DESCRIBE: u8 = b'D';
    pub(crate) const EXECUTE: u8 = b'E';
    pub(crate) const FUNCTION_CALL: u8 = b'F';
    pub(crate) const PARSE: u8 = b'P';
    pub(crate) const PASSWORD: u8 = b'p';
    pub(crate) const QUERY: u8 = b'Q';
    pub(crate) const SYNC: u8 = b'S';
    pub(crate) const TERMINATE: u8 = b'X';
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TransactionStatus {
    Idle,
    Open,
    Failed,
}

/// An error as it goes over the wire. KWDB leaves out the field `V`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SqlError {
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl SqlError {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Reply {
    /// A result set in the text format; `None` is NULL.
    Rows {
        columns: Vec<String>,
        rows: Vec<Vec<Option<String>>>,
    },
    /// Only a command tag.
    Done(&'static str),
    Inserted(u64),
    Empty,
}

impl Reply {
    pub(crate) fn value(column: &str, value: impl Into<String>) -> Self {
        Self::Rows { columns: vec![column.to_owned()], rows: vec![vec![Some(value.into())]] }
    }
}

/// The first message of a connection.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Startup {
    Ssl,
    Gss,
    Cancel,
    Session(Vec<(String, String)>),
    Unknown(u32),
}

pub(crate) async fn read_startup<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Startup> {
    let body = read_body(stream).await?;
    let (code, rest) = body.split_first_chunk::<4>().ok_or(io::ErrorKind::InvalidData)?;
    Ok(match u32::from_be_bytes(*code) {
        SSL_REQUEST => Startup::Ssl,
        GSS_REQUEST => Startup::Gss,
        CANCEL_REQUEST => Startup::Cancel,
        PROTOCOL_3 => Startup::Session(parse_parameters(rest)),
        other => Startup::Unknown(other),
    })
}

/// Parses names and values that each end with a NUL. An empty name ends the list.
fn parse_parameters(bytes: &[u8]) -> Vec<(String, String)> {
    let mut texts = bytes.split(|byte| *byte == 0).map(|text| String::from_utf8_lossy(text).into_owned());
    let mut parameters = Vec::new();
    while let Some(name) = texts.next()
        && !name.is_empty()
        && let Some(value) = texts.next()
    {
        parameters.push((name, value));
    }
    parameters
}

pub(crate) fn body_text(body: &[u8]) -> String {
    String::from_utf8_lossy(body.strip_suffix(b"\0").unwrap_or(body)).into_owned()
}

pub(crate) async fn read_message<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<(u8, Vec<u8>)> {
    let tag = stream.read_u8().await?;
    Ok((tag, read_body(stream).await?))
}

/// Reads a length, which counts its own four bytes, and then the body.
async fn read_body<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Vec<u8>> {
    let len = usize::try_from(stream.read_u32().await?).unwrap_or(usize::MAX);
    let len = len.checked_sub(4).filter(|len| *len <= MAX_MESSAGE).ok_or(io::ErrorKind::InvalidData)?;
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Messages gathered for one write.
#[derive(Debug, Default)]
pub(crate) struct Out(Vec<u8>);

impl Out {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn authentication_ok(&mut self) {
        self.message(b'R', &0u32.to_be_bytes());
    }

    /// Appends `AuthenticationCleartextPassword`.
    pub(crate) fn ask_password(&mut self) {
        self.message(b'R', &3u32.to_be_bytes());
    }

    pub(crate) fn parameter(&mut self, name: &str, value: &str) {
        self.message(b'S', &[name.as_bytes(), b"\0", value.as_bytes(), b"\0"].concat());
    }

    pub(crate) fn ready(&mut self, status: TransactionStatus) {
        let indicator = match status {
            TransactionStatus::Idle => b'I',
            TransactionStatus::Open => b'T',
            TransactionStatus::Failed => b'E',
        };
        self.message(b'Z', &[indicator]);
    }

    pub(crate) fn error(&mut self, error: &SqlError) {
        let mut body = b"SERROR\0C".to_vec();
        body.extend_from_slice(error.code.as_bytes());
        body.extend_from_slice(b"\0M");
        // A NUL would end the field.
        body.extend(error.message.bytes().filter(|byte| *byte != 0));
        body.extend_from_slice(b"\0\0");
        self.message(b'E', &body);
    }

    /// Appends the messages of a statement's result. `I` is `EmptyQueryResponse`.
    pub(crate) fn reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Empty => self.message(b'I', &[]),
            Reply::Done(tag) => self.complete(tag),
            Reply::Inserted(rows) => self.complete(&format!("INSERT 0 {rows}")),
            Reply::Rows { columns, rows } => {
                self.row_description(columns);
                for row in rows {
                    self.data_row(row);
                }
                self.complete(&format!("SELECT {}", rows.len()));
            }
        }
    }

    fn row_description(&mut self, columns: &[String]) {
        let mut body = encode_count(columns.len()).to_vec();
        for column in columns {
            body.extend_from_slice(column.as_bytes());
            body.push(0); // The end of the name.
            body.extend_from_slice(&0_u32.to_be_bytes()); // No table.
            body.extend_from_slice(&0_u16.to_be_bytes()); // No column of a table.
            body.extend_from_slice(&25_u32.to_be_bytes()); // The type `text`.
            body.extend_from_slice(&(-1_i16).to_be_bytes()); // A variable length.
            body.extend_from_slice(&(-1_i32).to_be_bytes()); // No type modifier.
            body.extend_from_slice(&0_u16.to_be_bytes()); // The text format.
        }
        self.message(b'T', &body);
    }

    /// Appends `DataRow`, in which a length of -1 means NULL.
    fn data_row(&mut self, row: &[Option<String>]) {
        let mut body = encode_count(row.len()).to_vec();
        for value in row {
            match value {
                None => body.extend_from_slice(&(-1i32).to_be_bytes()),
                Some(text) => {
                    body.extend_from_slice(&encode_length(text.len()));
                    body.extend_from_slice(text.as_bytes());
                }
            }
        }
        self.message(b'D', &body);
    }

    fn complete(&mut self, tag: &str) {
        self.message(b'C', &[tag.as_bytes(), b"\0"].concat());
    }

    /// Appends a message. Its length counts its own four bytes, but not the tag.
    fn message(&mut self, tag: u8, body: &[u8]) {
        self.0.push(tag);
        self.0.extend_from_slice(&encode_length(body.len() + 4));
        self.0.extend_from_slice(body);
    }
}

fn encode_count(count: usize) -> [u8; 2] {
    u16::try_from(count).unwrap_or(u16::MAX).to_be_bytes()
}

fn encode_length(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()
}

/// Splits a simple query into its statements, at semicolons outside quotes.
pub(crate) fn split_statements(text: &str) -> Vec<&str> {
    let mut statements = Vec::new();
    let mut start = 0;
    let mut open_quote = None;
    for (index, character) in text.char_indices() {
        match (open_quote, character) {
            (None, '\'' | '"') => open_quote = Some(character),
            (Some(open), character) if open == character => open_quote = None,
            (None, ';') => {
                statements.push(text.get(start..index).unwrap_or_default());
                start = index + 1;
            }
            _ => {}
        }
    }
    statements.push(text.get(start..).unwrap_or_default());
    statements.into_iter().map(str::trim).filter(|statement| !statement.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_an_error_like_kwdb() {
        // Recorded from KWDB V3.2.1, without the fields F, L and R, which give the location in its source.
        let mut out = Out::default();
        out.error(&SqlError::new("57P01", "server is not accepting clients"));
        // The type E and the length come first, and then the fields: severity (S), code (C) and message (M).
        assert_eq!(out.bytes(), b"E\0\0\0\x34SERROR\0C57P01\0Mserver is not accepting clients\0\0");
    }

    #[test]
    fn encodes_a_row_like_kwdb() {
        let mut out = Out::default();
        out.reply(&Reply::value("version", "KaiwuDB"));

        // Each message begins with a letter for its type, and four bytes of length.
        let text_column_named_version: &[u8] =
            b"T\0\0\0\x20\0\x01version\0\0\0\0\0\0\0\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0";
        let data_row = b"D\0\0\0\x11\0\x01\0\0\0\x07KaiwuDB";
        let command_complete = b"C\0\0\0\x0dSELECT 1\0";
        assert_eq!(out.bytes(), [text_column_named_version, data_row, command_complete].concat());
    }

    #[test]
    fn splits_statements_only_outside_quotes() {
        assert_eq!(split_statements(r#"SET a = 'x;y'; SELECT ";";;  "#), ["SET a = 'x;y'", r#"SELECT ";""#]);
        assert!(split_statements(" ; ").is_empty());
    }

    #[tokio::test]
    async fn parses_startup_messages() {
        // A message begins with four bytes of length and four of a code, here `SSL_REQUEST`.
        let mut ssl: &[u8] = &[0, 0, 0, 8, 4, 0xd2, 0x16, 0x2f];
        assert_eq!(read_startup(&mut ssl).await.unwrap(), Startup::Ssl);

        // The code is protocol 3.0, and names and values follow it.
        let mut session: &[u8] = b"\0\0\0\x17\0\x03\0\0user\0root\0a\0b\0\0\0";
        let Startup::Session(parameters) = read_startup(&mut session).await.unwrap() else { panic!() };
        assert_eq!(parameters, [("user".into(), "root".into()), ("a".into(), "b".into())]);
    }

    #[tokio::test]
    async fn rejects_malformed_startup_messages() {
        // A message must begin with four bytes of length and four of a code.
        let length_below_four: &[u8] = &[0, 0, 0, 3, 0];
        let huge_length: &[u8] = &[0xff; 12];
        let code_cut_short: &[u8] = &[0, 0, 0, 5, 0];
        for mut malformed in [length_below_four, huge_length, code_cut_short] {
            assert!(read_startup(&mut malformed).await.is_err());
        }
    }
}
