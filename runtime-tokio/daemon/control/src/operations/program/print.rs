//! The text of a program's output.

use std::io::{self, Write};

use crate::client::output::{Output, Show};
use crate::client::text::{self, utc};
use crate::protocol::Blob;
use crate::protocol::app::SaidDoc;

impl Show for SaidDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        print_logs(&self.text.0, &self.times_ms, out)?;
        self.note.iter().try_for_each(|note| out.print_note(note))
    }

    fn messages(&mut self) -> Vec<&mut String> {
        self.note.iter_mut().collect()
    }
}

/// Prints a program's output: verbatim to a pipe or file, and with control characters escaped at a
/// terminal.
fn print_logs(text: &[u8], times_ms: &[u64], out: &mut Output) -> io::Result<()> {
    let (times, is_terminal) = (out.has_times(), out.is_terminal());
    if !times && !is_terminal {
        return out.write_all(text);
    }
    for (at, line) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
        if let Some(time_ms) = times_ms.get(at).filter(|time_ms| times && **time_ms > 0) {
            write!(out, "{}  ", utc(*time_ms))?;
        }
        match is_terminal {
            true => writeln!(out, "{}", sanitize_line(line.strip_suffix(b"\n").unwrap_or(line)))?,
            false => out.write_all(line)?,
        }
    }
    Ok(())
}

/// Strips ANSI colour codes from a line and escapes all other control characters.
fn sanitize_line(line: &[u8]) -> String {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let mut plain = Vec::with_capacity(line.len());
    let mut rest = line;
    while let Some((first, after)) = rest.split_first() {
        let colour = rest.strip_prefix(b"\x1b[").and_then(|rest| {
            let end = rest.iter().position(|byte| !byte.is_ascii_digit() && *byte != b';')?;
            (rest[end] == b'm').then_some(&rest[end + 1..])
        });
        rest = colour.unwrap_or(after);
        match (colour, first) {
            (Some(_), _) => {}
            (None, b'\t') => plain.extend_from_slice(b"    "),
            (None, first) => plain.push(*first),
        }
    }
    text::line(&Blob(plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_sequences_in_logs_are_escaped() {
        assert_eq!(sanitize_line(b"\x1b[1;32mwell\x1b[0m\tdone\r"), "well    done");
        assert_eq!(sanitize_line(b"\x1b]0;title\x07\x1b[2J"), "\\u{1b}]0;title\\u{7}\\u{1b}[2J");
    }
}
