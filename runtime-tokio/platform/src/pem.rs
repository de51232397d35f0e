//! PEM text as people save it. Parsers silently skip a block that does not begin a line, as after a
//! byte order mark, or after `cat` of a file without a final line break.

use std::io;
use std::path::Path;

/// Returns `text` with each block on a line of its own.
#[must_use]
pub fn normalize(text: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(text);
    let separate = |line: &str| match line.starts_with('#') {
        true => line.to_owned(),
        false => line.replace("-----BEGIN ", "\n-----BEGIN "),
    };
    text.split_inclusive('\n').map(separate).collect::<String>().into_bytes()
}

/// Reads a file, and [normalizes](normalize) it.
///
/// # Errors
///
/// The file cannot be read.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    Ok(normalize(&std::fs::read(path)?))
}
