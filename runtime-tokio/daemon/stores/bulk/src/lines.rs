//! Formats the lines of a key listing, as JSON for `--json` or as human-readable text.

use std::borrow::Cow;

use quorate_runtime_tokio::node::values::{Row, RowValue};
use quorate_store::reference::Reference;
pub use quorate_units::format_size as size;

/// Minimum width of the key column in human-readable output.
pub const KEY_COLUMN: usize = 24;

/// The output format of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One JSON document per line.
    Json,
    /// Human-readable text.
    Plain,
}

/// Appends the line for one key to `out`.
pub fn add(out: &mut Vec<u8>, row: &Row<'_>, form: Form) {
    match form {
        Form::Json => add_json(out, row),
        Form::Plain => add_plain(out, row),
    }
    out.push(b'\n');
}

/// Appends a row as JSON, with the fields in the same order as in all other JSON output.
fn add_json(out: &mut Vec<u8>, Row { key, value, conflict }: &Row<'_>) {
    out.extend_from_slice(match conflict {
        true => b"{\"conflict\":true,\"key\":",
        false => b"{\"conflict\":false,\"key\":",
    });
    add_text(out, key);
    match value {
        RowValue::Register(value) => {
            out.extend_from_slice(b",\"type\":\"register\",\"value\":");
            add_text(out, value);
        }
        RowValue::Counter(value) => {
            out.extend_from_slice(b",\"type\":\"counter\",\"value\":");
            out.extend_from_slice(value.to_string().as_bytes());
        }
        RowValue::Set(members) => {
            out.extend_from_slice(b",\"type\":\"set\",\"value\":[");
            for (n, member) in members.iter().enumerate() {
                if n > 0 {
                    out.push(b',');
                }
                add_text(out, member);
            }
            out.push(b']');
        }
    }
    out.push(b'}');
}

/// Appends bytes as in all JSON output: as a string if they are valid UTF-8, and otherwise in
/// hexadecimal.
fn add_text(out: &mut Vec<u8>, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) if !has_control(bytes) => add_printable(out, text),
        Ok(text) => {
            serde_json::to_writer(out, text).expect("writing to a vector cannot fail");
        }
        Err(_) => {
            const DIGITS: &[u8; 16] = b"0123456789abcdef";
            out.extend_from_slice(b"{\"hex\":\"");
            for byte in bytes {
                out.extend([DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
            }
            out.extend_from_slice(b"\"}");
        }
    }
}

/// Appends a JSON string for text without control characters, which only needs its quotes and
/// backslashes escaped. The loop is branchless, because JSON values have a quote every few bytes.
fn add_printable(out: &mut Vec<u8>, text: &str) {
    let start = out.len();
    out.resize(start + 2 * text.len() + 3, b'"');
    let (room, mut at) = (&mut out[start..], 1);
    for byte in text.bytes() {
        room[at] = b'\\';
        at += usize::from(byte == b'"' || byte == b'\\');
        room[at] = byte;
        at += 1;
    }
    room[at] = b'"';
    out.truncate(start + at + 1);
}

/// Returns whether any byte is a control character. Scanning all bytes is faster than stopping at
/// the first match.
fn has_control(bytes: &[u8]) -> bool {
    bytes.iter().fold(false, |found, byte| found | (*byte < b' '))
}

fn add_plain(out: &mut Vec<u8>, Row { key, value, conflict }: &Row<'_>) {
    let key = line(key);
    out.extend_from_slice(key.as_bytes());
    let width = if key.is_ascii() { key.len() } else { key.chars().count() };
    out.resize(out.len() + KEY_COLUMN.saturating_sub(width) + 1, b' ');
    match value {
        RowValue::Register(value) => out.extend_from_slice(register(value).as_bytes()),
        RowValue::Counter(value) => out.extend_from_slice(value.to_string().as_bytes()),
        RowValue::Set(members) => {
            out.push(b'{');
            for (n, member) in members.iter().enumerate() {
                out.extend_from_slice(if n > 0 { b", " } else { b"" });
                out.extend_from_slice(line(member).as_bytes());
            }
            out.push(b'}');
        }
    }
    if *conflict {
        out.extend_from_slice(b"  (conflict)");
    }
}

/// Maximum length of a binary value that is printed in full, in bytes.
const BINARY_BYTES: usize = 1_000;

/// Formats a register's value as one line. For a blob or a long binary value, shows only the size.
#[must_use]
pub fn register(value: &[u8]) -> Cow<'_, str> {
    match Reference::read(value) {
        Some(Reference { bytes, .. }) => format!("({})", size(bytes)).into(),
        None if value.len() > BINARY_BYTES && std::str::from_utf8(value).is_err() => {
            format!("({})", size(value.len() as u64)).into()
        }
        None => line(value),
    }
}

/// Formats bytes as one line that is safe to print to a terminal.
#[must_use]
pub fn line(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        // Fast path for printable ASCII, the usual case.
        Ok(text) if bytes.is_ascii() && !has_control(bytes) && !bytes.contains(&0x7f) => {
            text.into()
        }
        Ok(text) if text.chars().any(is_terminal_control) => text.escape_debug().to_string().into(),
        Ok(text) => text.into(),
        Err(_) => bytes.escape_ascii().to_string().into(),
    }
}

/// Returns whether a terminal would interpret the character instead of showing it: control
/// characters and bidirectional overrides.
fn is_terminal_control(char: char) -> bool {
    char.is_control() || matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(row: Row<'_>, form: Form) -> String {
        let mut out = Vec::new();
        add(&mut out, &row, form);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_line_holds_no_control_characters() {
        assert_eq!(line("grün".as_bytes()), "grün");
        assert_eq!(line(b"a\n\x1b[2Jb"), "a\\n\\u{1b}[2Jb");
        assert_eq!(line(b"\xff\n"), "\\xff\\n");
        assert_eq!(register(&[0xff; 2]), "\\xff\\xff");
        assert_eq!(register(&[0xff; 200_000]), "(200.0 kB)");
        assert_eq!(register(&[b'a'; 2_000]).len(), 2_000);
    }

    #[test]
    fn rows_are_formatted_as_json_and_plain_text() {
        let members = [b"a".to_vec(), b"\xff".to_vec()];
        for (value, json, plain) in [
            (
                RowValue::Register(b"say \"b\""),
                r#""register","value":"say \"b\""}"#,
                "say \"b\"  (conflict)",
            ),
            (RowValue::Counter(-7), r#""counter","value":-7}"#, "-7  (conflict)"),
            (
                RowValue::Set(&members),
                r#""set","value":["a",{"hex":"ff"}]}"#,
                "{a, \\xff}  (conflict)",
            ),
        ] {
            let row = Row { key: "grün".as_bytes(), value, conflict: true };
            let wanted = format!("{{\"conflict\":true,\"key\":\"grün\",\"type\":{json}\n");
            assert_eq!(shown(row, Form::Json), wanted);
            assert_eq!(shown(row, Form::Plain), format!("{:<KEY_COLUMN$} {plain}\n", "grün"));
        }
    }
}
