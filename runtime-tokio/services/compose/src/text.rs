//! Reads text files as editors and shells save them.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::error::{Error, Located, Problem};

/// Maximum size of a file, and of a value after substitution, in bytes.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// Returns a file's text without a byte order mark, and with `\n` as the line ending.
pub(crate) fn read(path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|source| Error::Read { path: path.to_owned(), source })?;
    decode(&bytes).map_err(|it| it.in_file(path))
}

fn decode(bytes: &[u8]) -> Result<String, Located> {
    if bytes.len() > MAX_BYTES {
        return Err(Located(1, Problem::TooLarge(MAX_BYTES, "bytes")));
    }
    // Windows PowerShell redirects output as UTF-16.
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = rest.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| odd.is_empty()).ok_or(1)
    };
    let line_at = |at: usize| 1 + bytes[..at].iter().filter(|byte| **byte == b'\n').count();
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => str::from_utf8(bytes).map(str::to_owned).map_err(|it| line_at(it.valid_up_to())),
    };
    let text = text.map_err(|line| Located(line, Problem::Encoding))?;
    // The YAML parser would take a zero byte for the end of the file.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(Located(1 + before.matches('\n').count(), Problem::Encoding));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_line_endings_are_removed() {
        for bytes in [&b"\xef\xbb\xbfa\r\nb"[..], b"\xff\xfea\0\r\0\n\0b\0", b"a\rb"] {
            assert_eq!(decode(bytes), Ok("a\nb".to_owned()));
        }
        for bytes in [b"a\n\xe9", b"a\n\0"] {
            assert_eq!(decode(bytes), Err(Located(2, Problem::Encoding)));
        }
    }
}
