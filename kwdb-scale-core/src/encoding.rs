//! Decodes text files in the encodings and line endings that editors produce.

use std::io;

/// Decodes UTF-8, with or without a byte-order mark, or UTF-16 with its mark.
///
/// # Errors
/// Fails for any other encoding. The error has none of the content.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };

    // NUL characters indicate UTF-32, or UTF-16 without a byte-order mark.
    let text = text.filter(|text| !text.contains('\0'));
    text.map(normalize_lines)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8; save it as UTF-8"))
}

/// Repairs line endings that are a doubled or a lone carriage return, and drops byte-order marks at the start
/// of later lines.
fn normalize_lines(text: String) -> String {
    let text = if text.contains('\n') { text.replace("\r\r\n", "\r\n") } else { text.replace('\r', "\n") };
    text.replace("\n\u{feff}", "\n")
}

fn decode_utf16(bytes: &[u8], read: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return None;
    }

    let units: Vec<u16> = pairs.iter().map(|pair| read(*pair)).collect();
    String::from_utf16(&units).ok()
}
