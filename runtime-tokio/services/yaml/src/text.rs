//! Decodes text files as editors and shells save them.

use crate::error::{Error, Problem};

/// Maximum size of a file, in bytes.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// Returns a file's text without a byte order mark, and with `\n` as the line ending.
///
/// # Errors
///
/// Fails if the file is too large, or neither UTF-8 nor UTF-16 with a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    if bytes.len() > MAX_FILE_BYTES {
        return Err(Error::too_large(1, MAX_FILE_BYTES, "bytes"));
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
    let text = text.map_err(|line| Error { line, problem: Problem::Encoding })?;
    // A parser may take a zero byte for the end of the file.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(Error { line: 1 + before.matches('\n').count(), problem: Problem::Encoding });
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}
