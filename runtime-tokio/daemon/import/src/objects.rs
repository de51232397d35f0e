//! Reads the JSON objects in a file: one per line or in any other layout, optionally inside an
//! array.

use super::export::Warnings;
use super::item::{Wanted, of_object};
use super::lines::Lines;
use super::{Row, Rows};
use quorate_control::protocol::{Code, Failure, MAX_LINE_BYTES};

/// The remaining objects of a file.
pub(crate) struct Objects {
    lines: Lines,
    wanted: Wanted,
    /// Whether the file has one object per line, so that an error affects only its line.
    one_per_line: bool,
    /// The current line. `at` is the number of its bytes that have been consumed.
    line: Vec<u8>,
    at: usize,
    /// Whether the reader is inside a top-level array.
    in_array: bool,
    notes: Warnings,
}

impl Objects {
    /// Creates a reader. The next line, if there is one, must not be blank.
    pub(crate) fn begin(mut lines: Lines, wanted: Wanted) -> Result<Objects, Failure> {
        let first = lines.next()?;
        let text = first.as_deref().unwrap_or_default();
        let text = text.trim_ascii();
        let mut nesting = Nesting::default();
        let end = text.iter().position(|byte| nesting.ends_with(*byte));
        let one_a_line = text.starts_with(b"{") && end == Some(text.len() - 1);
        lines.put_back(first.into_iter().collect());
        Ok(Objects {
            lines,
            wanted,
            one_per_line: one_a_line,
            line: Vec::new(),
            at: 0,
            in_array: false,
            notes: Warnings::default(),
        })
    }

    /// Returns the number of the next object's first line, and its text.
    fn text(&mut self) -> Result<Option<(u64, Vec<u8>)>, Failure> {
        if !self.one_per_line {
            return self.nested();
        }
        while let Some(mut line) = self.lines.next()? {
            line.truncate(line.trim_ascii_end().len());
            if !line.is_empty() {
                return Ok(Some((self.lines.number(), line)));
            }
        }
        Ok(None)
    }

    /// Like `text`, for an object that may span lines and ends when its brackets are balanced.
    fn nested(&mut self) -> Result<Option<(u64, Vec<u8>)>, Failure> {
        let first = loop {
            match self.peek()? {
                None if self.in_array => {
                    let message = "the file ends inside its JSON array: it is truncated";
                    return Err(Failure::new(Code::Usage, message));
                }
                None => return Ok(None),
                Some(b'[') if !self.in_array => self.in_array = true,
                Some(b']') if self.in_array => self.in_array = false,
                Some(b' ' | b'\t' | b'\r' | b'\n' | b',') => {}
                Some(first) => break first,
            }
            self.at += 1;
        };
        let (number, mut text) = (self.lines.number(), Vec::new());
        let mut nesting = Nesting::default();
        while let Some(byte) = self.peek()? {
            let is_word = !matches!(first, b'{' | b'[' | b'"');
            if is_word && matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',' | b']') {
                break;
            }
            text.push(byte);
            self.at += 1;
            if nesting.ends_with(byte) && !is_word {
                break;
            }
            if text.len() > MAX_LINE_BYTES {
                let message = format!(
                    "line {number}: the value that starts there is longer than {MAX_LINE_BYTES} bytes, or never ends"
                );
                return Err(Failure::new(Code::Usage, message));
            }
        }
        Ok(Some((number, text)))
    }

    fn peek(&mut self) -> Result<Option<u8>, Failure> {
        while self.at == self.line.len() {
            let Some(line) = self.lines.next()? else { return Ok(None) };
            (self.line, self.at) = (line, 0);
        }
        Ok(Some(self.line[self.at]))
    }
}

impl Rows for Objects {
    fn next(&mut self) -> Result<Option<Row>, Failure> {
        let Some((number, text)) = self.text()? else { return Ok(None) };
        let items = of_object(&text, number, &self.wanted, &mut self.notes);
        Ok(Some((number, items.map_err(|error| error.to_string()))))
    }

    fn notes(&self) -> Vec<String> {
        self.notes.messages()
    }
}

/// Tracks the nesting depth and string state in JSON text.
#[derive(Debug, Default)]
struct Nesting {
    depth: usize,
    quoted: bool,
    escaped: bool,
}

impl Nesting {
    /// Consumes one byte. Returns whether all brackets and strings are closed after it.
    fn ends_with(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.escaped => self.escaped = false,
            b'\\' if self.quoted => self.escaped = true,
            b'"' => self.quoted = !self.quoted,
            _ if self.quoted => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.depth == 0 && !self.quoted
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn texts(file: &str) -> Result<Vec<(u64, String)>, Failure> {
        let lines = Lines::of(Box::new(Cursor::new(file.to_owned())));
        let mut objects = Objects::begin(lines, Wanted::default())?;
        let mut texts = Vec::new();
        while let Some((number, text)) = objects.text()? {
            texts.push((number, String::from_utf8(text).unwrap()));
        }
        Ok(texts)
    }

    #[test]
    fn objects_are_found_however_they_are_laid_out() {
        let (a, b) = (r#"{"k":"}\"{","l":[{}]}"#, r#"{"k":2}"#);
        let found =
            |numbers: [u64; 2]| vec![(numbers[0], a.to_owned()), (numbers[1], b.to_owned())];
        for (file, numbers) in [
            (format!("{a}\n\n{b}\n"), [1, 3]),
            (format!("{a}\r{b}"), [1, 2]),
            (format!("{a} {b}"), [1, 1]),
            (format!("[{a},{b}]\n"), [1, 1]),
            (format!("[\n  {a},\n  {b}\n]"), [2, 3]),
        ] {
            assert_eq!(texts(&file).unwrap(), found(numbers), "{file}");
        }
        assert_eq!(texts("{\n \"k\": 1\n}\n{\n\"k\":2}").unwrap()[1].0, 4);
        assert_eq!(texts("[1, \"a b\", nonsense]").unwrap().len(), 3);
        assert!(texts("[{\"k\":1},").is_err());
        assert!(texts("").unwrap().is_empty());
    }
}
