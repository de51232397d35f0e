//! Reads the numbered lines of a file, with any kind of line ending and a limit on their length.

use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind};

use quorate_control::protocol::{Code, Failure, MAX_LINE_BYTES};

/// The remaining lines of a file.
pub(crate) struct Lines {
    file: Box<dyn BufRead + Send>,
    /// Lines that were read and then put back.
    ahead: VecDeque<Vec<u8>>,
    number: u64,
}

impl Lines {
    pub(crate) fn of(file: Box<dyn BufRead + Send>) -> Lines {
        Lines { file, ahead: VecDeque::new(), number: 0 }
    }

    /// Returns the 1-based number of the last line read.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Puts back the lines that were read last.
    pub(crate) fn put_back(&mut self, lines: Vec<Vec<u8>>) {
        self.number -= lines.len() as u64;
        self.put_ahead(lines);
    }

    /// Inserts lines before all remaining ones, without changing the line number.
    pub(crate) fn put_ahead(&mut self, lines: Vec<Vec<u8>>) {
        lines.into_iter().rev().for_each(|line| self.ahead.push_front(line));
    }

    /// Returns the next line including its ending (`\n`, `\r\n` or `\r`), or `None` at the end of
    /// the file.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let line = match self.ahead.pop_front() {
            Some(line) => Some(line),
            None => self.read().map_err(|error| self.failed(&error))?,
        };
        self.number += u64::from(line.is_some());
        Ok(line)
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        loop {
            let bytes = self.file.fill_buf()?;
            if bytes.is_empty() {
                return Ok((!line.is_empty()).then_some(line));
            }
            let end = memchr::memchr2(b'\n', b'\r', bytes);
            let taken = end.map_or(bytes.len(), |end| end + 1);
            line.extend_from_slice(&bytes[..taken]);
            self.file.consume(taken);
            if line.len() > MAX_LINE_BYTES {
                let why = format!("it is longer than {MAX_LINE_BYTES} bytes");
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
            if end.is_some() {
                if line.ends_with(b"\r") && self.file.fill_buf()?.first() == Some(&b'\n') {
                    self.file.consume(1);
                    line.push(b'\n');
                }
                return Ok(Some(line));
            }
        }
    }

    fn failed(&self, error: &io::Error) -> Failure {
        let code = match error.kind() {
            ErrorKind::InvalidData | ErrorKind::InvalidInput => Code::Usage,
            _ => Code::Failed,
        };
        Failure::new(code, format!("line {}: {error}", self.number + 1))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn every_line_ending_is_recognized() {
        let mut lines = Lines::of(Box::new(Cursor::new(b"a\r\n\nb\rc")));
        let mut read = || lines.next().unwrap();
        assert_eq!(read(), Some(b"a\r\n".to_vec()));
        assert_eq!([read(), read()], [Some(b"\n".to_vec()), Some(b"b\r".to_vec())]);
        assert_eq!([read(), read()], [Some(b"c".to_vec()), None]);
        assert_eq!(lines.number(), 4);
        lines.put_back(vec![b"b\r".to_vec(), b"c".to_vec()]);
        assert_eq!(lines.next().unwrap(), Some(b"b\r".to_vec()));
        assert_eq!(lines.number(), 3);
    }
}
