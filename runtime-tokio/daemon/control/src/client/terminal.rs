//! Keeps text from controlling a terminal. Values, names and messages come from programs, peers and
//! other users.
//!
//! The escapes of characters are also valid in JSON, so a document decodes to the same values.

use std::io::{self, Write};

use quorate_platform::sys::{self, IsTerminal};

/// Returns whether a terminal would obey the character instead of showing it. Line breaks and tabs
/// are harmless. Direction marks could reorder the text around them.
fn is_command(char: char) -> bool {
    let is_mark = matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}');
    let is_embedding = matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_mark || is_embedding || (char.is_control() && !matches!(char, '\n' | '\t'))
}

/// Escapes the characters that a terminal would obey.
pub fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for char in text.chars() {
        match is_command(char) {
            true => safe.push_str(&format!("\\u{:04x}", u32::from(char))),
            false => safe.push(char),
        }
    }
    safe
}

/// Returns the standard output: escaped at a terminal, and byte for byte elsewhere.
pub fn stdout() -> Escaping<sys::Stdout> {
    Escaping { out: sys::stdout(), is_terminal: sys::stdout().is_terminal(), pending: Vec::new() }
}

/// A stream that escapes all that it writes to a terminal. Bytes that are not UTF-8 become `\xNN`.
#[derive(Debug)]
pub struct Escaping<W> {
    out: W,
    is_terminal: bool,
    /// The first bytes of a character, of which the next write may have the rest.
    pending: Vec<u8>,
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.out.write(bytes);
        }
        let all = [&self.pending, bytes].concat();
        let mut safe = String::new();
        let mut invalid: &[u8] = &[];
        for chunk in all.utf8_chunks() {
            safe.extend(invalid.escape_ascii().map(char::from));
            safe.push_str(&printable(chunk.valid()));
            invalid = chunk.invalid();
        }
        self.out.write_all(safe.as_bytes())?;
        self.pending = invalid.to_vec();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let rest = Vec::from_iter(std::mem::take(&mut self.pending).escape_ascii());
        self.out.write_all(&rest)?;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_does_not_depend_on_where_the_writes_are_cut() {
        let bytes = ["é\t\u{9b}2J\r\n\u{202e}😀".as_bytes(), b"\x9b\xffa\xe2\x80"].concat();
        for size in 1..=bytes.len() {
            let written = |is_terminal| {
                let mut stream = Escaping { out: Vec::new(), is_terminal, pending: Vec::new() };
                bytes.chunks(size).try_for_each(|chunk| stream.write_all(chunk)).unwrap();
                stream.flush().unwrap();
                stream.out
            };
            let expected = "é\t\\u009b2J\\u000d\n\\u202e😀\\x9b\\xffa\\xe2\\x80";
            assert_eq!(String::from_utf8(written(true)).unwrap(), expected);
            assert_eq!(written(false), bytes);
        }
    }
}
