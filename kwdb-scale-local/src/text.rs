//! Reads text files in the encodings and line endings that editors produce.

use std::fs::File;
use std::io;
use std::path::Path;

use kwdb_scale_core::util::encoding::decode;
use kwdb_scale_core::util::file::read_up_to;

/// The limit for plans and journals, in MiB.
pub(crate) const LARGEST_MIB: u64 = 256;

/// Reads a text file of up to 256 MiB: UTF-8, with or without a byte-order mark, or UTF-16 with its mark.
///
/// Repairs line ends of CR alone or CR CR LF, and removes a byte-order mark at the start of a later line.
///
/// # Errors
/// Returns the system's error, or [`InvalidData`](io::ErrorKind::InvalidData) for another encoding or a
/// larger file.
pub fn read_text(file: &Path) -> io::Result<String> {
    read_text_up_to(file, LARGEST_MIB)
}

/// Like [`read_text`], but with a limit of `mib` MiB.
///
/// # Errors
/// See [`read_text`].
pub fn read_text_up_to(file: &Path, mib: u64) -> io::Result<String> {
    decode(read_up_to(&File::open(file)?, mib)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_exactly_at_the_limit_is_read() {
        const MIB: usize = 1 << 20;
        let limit_in_mib = 1;

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, vec![b'x'; MIB]).unwrap();
        assert_eq!(read_text_up_to(file.path(), limit_in_mib).unwrap().len(), MIB);
    }

    #[test]
    fn an_endless_file_is_refused_at_the_limit() {
        let limit_in_mib = 1;
        let error = read_text_up_to(Path::new("/dev/zero"), limit_in_mib).unwrap_err();
        assert!(error.to_string().contains("larger than the limit"));
    }

    #[test]
    fn a_huge_file_is_refused_by_default() {
        const GIB: u64 = 1 << 30;
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4 * GIB).unwrap();

        assert!(read_text(file.path()).unwrap_err().to_string().contains("larger than the limit"));
    }

    const TEXT: &str = "[cluster]\r\nlabel = \"北\"\r\n";

    fn utf16_with_mark(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let byte_order_mark = 0xfeff;
        [byte_order_mark].into_iter().chain(text.encode_utf16()).flat_map(to_bytes).collect()
    }

    #[test]
    fn utf8_and_utf16_are_decoded() {
        let utf16_le = utf16_with_mark(TEXT, u16::to_le_bytes);
        let utf16_be = utf16_with_mark(TEXT, u16::to_be_bytes);
        let utf8 = TEXT.as_bytes().to_vec();
        let utf8_with_mark = format!("\u{feff}{TEXT}").into_bytes();
        for bytes in [utf8, utf8_with_mark, utf16_le, utf16_be] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
    }

    #[test]
    fn unusual_line_endings_and_repeated_byte_order_marks_are_tolerated() {
        for odd in ["a\rb\r", "a\r\r\nb\r\r\n", "\u{feff}a\n\u{feff}b"] {
            assert_eq!(decode(odd.into()).unwrap().lines().collect::<Vec<_>>(), ["a", "b"], "{odd:?}");
        }
    }

    #[test]
    fn undecodable_text_is_rejected_with_the_advice_to_use_utf8() {
        let gbk = b"label = \"\xb1\xb1\"".to_vec();
        let latin1 = b"caf\xe9".to_vec();
        let utf16_without_mark = b"l\0a\0".to_vec();
        let utf32 = b"\xff\xfe\0\0l\0\0\0".to_vec();
        let mut truncated_utf16 = utf16_with_mark(TEXT, u16::to_le_bytes);
        truncated_utf16.pop();

        for bytes in [gbk, latin1, utf16_without_mark, utf32, truncated_utf16] {
            assert!(decode(bytes).unwrap_err().to_string().contains("save it as UTF-8"));
        }
    }
}
