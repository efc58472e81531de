//! Decodes text files in the encodings and line endings that editors produce.

use std::io;

/// Decodes UTF-8, with or without a byte-order mark, or UTF-16 with its mark.
///
/// # Errors
/// Fails for any other encoding. The error has none of the content.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);

    // NUL characters indicate UTF-32, or UTF-16 without a byte-order mark.
    if is_malformed || text.contains('\0') {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8; save it as UTF-8"));
    }
    Ok(normalize_lines(&text))
}

/// Repairs line endings that are a doubled or a lone carriage return, and drops byte-order marks at the start
/// of later lines.
fn normalize_lines(text: &str) -> String {
    let text = if text.contains('\n') { text.replace("\r\r\n", "\r\n") } else { text.replace('\r', "\n") };
    text.replace("\n\u{feff}", "\n")
}
