//! Takes the line that a message quotes from a program's output, without the program's secrets.
//!
//! All secrets are searched for at once, in the raw bytes, before anything is decoded, trimmed or cut. A
//! long secret is searched for in pieces, so that it is also found if the program has cut or escaped it.
//!
//! Redacting the finished message would miss a secret that was cut or decoded on the way. The cost
//! is that ordinary text is hidden too if it equals a piece of a secret.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

const REDACTED: &str = "[secret]";
/// A shorter secret would also match ordinary words and numbers.
const MIN_SECRET_BYTES: usize = 4;
/// Any part of a secret that is this long is redacted.
const PIECE_BYTES: usize = 12;
/// Maximum length of a quoted line, in characters.
const MAX_LINE_CHARS: usize = 300;
/// Number of bytes at the end of the output in which that line is looked for.
const MAX_TAIL_BYTES: usize = 4 * MAX_LINE_CHARS;

/// The end of a program's output. Only a [`Redactor`] can read it.
#[derive(Default)]
pub(crate) struct Tail(Vec<u8>);

impl Tail {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        // The surplus is never quoted. It shows whether the first bytes are the rest of a secret.
        self.0.drain(..self.0.len().saturating_sub(MAX_TAIL_BYTES + PIECE_BYTES));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The values of one program's secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Redactor(Vec<Vec<u8>>);

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl FromIterator<Vec<u8>> for Redactor {
    fn from_iter<I: IntoIterator<Item = Vec<u8>>>(secrets: I) -> Redactor {
        Redactor(secrets.into_iter().collect())
    }
}

impl Redactor {
    /// Returns the beginning of a message as one line.
    pub fn line(&self, message: &str) -> String {
        let mut tail = Tail::default();
        let bytes = message.replace('\n', " ").into_bytes();
        tail.push(&bytes[..bytes.len().min(MAX_TAIL_BYTES)]);
        self.last_line(&tail)
    }

    /// Returns the last line that is not blank, or an empty string.
    pub(crate) fn last_line(&self, Tail(raw): &Tail) -> String {
        let in_raw = self.find(raw);
        let mut text = String::new();
        let mut characters = Vec::new();
        for (at, length, character) in decode(raw) {
            let Some(character) = printable(character) else { continue };
            let is_quoted = raw.len() - at <= MAX_TAIL_BYTES;
            let is_secret = in_raw[at..at + length].contains(&true);
            characters.extend(is_quoted.then_some((text.len(), character, is_secret)));
            text.push(character);
        }
        // Dropping a control character may have joined the parts of a secret.
        let in_text = self.find(text.as_bytes());
        let mut redacted = String::new();
        let mut was_secret = false;
        for (at, character, is_secret) in characters {
            let is_secret = character != '\n' && (is_secret || in_text[at]);
            match (is_secret, was_secret) {
                (false, _) => redacted.push(character),
                (true, false) => redacted.push_str(REDACTED),
                (true, true) => {}
            }
            was_secret = is_secret;
        }
        let line = redacted.lines().map(str::trim).rfind(|line| !line.is_empty());
        line.unwrap_or_default().chars().take(MAX_LINE_CHARS).collect()
    }

    /// Returns for each byte of `output` whether it belongs to a secret.
    fn find(&self, output: &[u8]) -> Vec<bool> {
        let mut places = BTreeMap::<&[u8], Vec<usize>>::new();
        let mut lengths = Vec::new();
        let mut found = vec![false; output.len()];
        for secret in self.searched() {
            let length = secret.len().min(PIECE_BYTES);
            if !lengths.contains(&length) {
                lengths.push(length);
                for (at, piece) in output.windows(length).enumerate() {
                    places.entry(piece).or_default().push(at);
                }
            }
            for at in secret.windows(length).filter_map(|piece| places.remove(piece)).flatten() {
                found[at..at + length].fill(true);
            }
            // The program may have been killed while it was printing the secret.
            let cut = (MIN_SECRET_BYTES..length).rfind(|it| output.ends_with(&secret[..*it]));
            found[output.len() - cut.unwrap_or(0)..].fill(true);
        }
        found
    }

    /// Returns each secret, and each of its lines.
    fn searched(&self) -> impl Iterator<Item = &[u8]> {
        let whole = self.0.iter().map(|it| it.strip_prefix("\u{feff}".as_bytes()).unwrap_or(it));
        let lines = whole.clone().flat_map(|secret| secret.split(|byte| *byte == b'\n'));
        whole.chain(lines).map(<[u8]>::trim_ascii).filter(|it| it.len() >= MIN_SECRET_BYTES)
    }
}

/// Returns each character with its offset and its length in `raw`.
fn decode(raw: &[u8]) -> Vec<(usize, usize, char)> {
    let mut all = Vec::new();
    let mut at = 0;
    for chunk in raw.utf8_chunks() {
        let valid = chunk.valid().chars().map(|it| (it.len_utf8(), it));
        let invalid = (chunk.invalid().len(), char::REPLACEMENT_CHARACTER);
        for (length, character) in valid.chain([invalid]).filter(|(length, _)| *length > 0) {
            all.push((at, length, character));
            at += length;
        }
    }
    all
}

fn printable(character: char) -> Option<char> {
    match character {
        '\n' => Some('\n'),
        '\t' => Some(' '),
        _ if character.is_control() || crate::quoted::is_mark(character) => None,
        _ => Some(character),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quote(secrets: &[&[u8]], output: &[u8]) -> String {
        let mut tail = Tail::default();
        output.chunks(7).for_each(|piece| tail.push(piece));
        secrets.iter().map(|it| it.to_vec()).collect::<Redactor>().last_line(&tail)
    }

    #[test]
    fn secrets_that_contain_or_overlap_each_other_are_redacted_in_any_order() {
        let mut secrets: [&[u8]; 4] = [b"mail", b"smtp://mail:w7Kq@relay", b"abcdef", b"efghij"];
        for _ in 0..secrets.len() {
            secrets.rotate_left(1);
            let line = quote(&secrets, b"mail uses smtp://mail:w7Kq@relay and abcdefghij.\n");
            assert_eq!(line, "[secret] uses [secret] and [secret].");
        }
        assert_eq!(quote(&[b"abab"], b"<ababab>"), "<[secret]>");
        assert_eq!(quote(&[b"hunter2", b"secret"], b"hunter2"), "[secret]");
    }

    #[test]
    fn a_secret_need_not_be_one_line_of_text() {
        assert_eq!(quote(&[b"ke\xffy\0\xfe42"], b"bad ke\xffy\0\xfe42!"), "bad [secret]!");
        assert_eq!(quote(&[b"17\n42\n99\n"], b"the codes are 17\n42\n99\n"), "[secret]");
        assert_eq!(quote(&[b"user\r\n  pa55\r\n"], b"wrong: pa55"), "wrong: [secret]");
        assert_eq!(quote(&[b"pa\t55\x07x"], b"wrong: pa\t55\x07x"), "wrong: [secret]");
        assert_eq!(quote(&["\u{feff}pa55".as_bytes()], b"wrong: pa55"), "wrong: [secret]");
    }

    #[test]
    fn removing_characters_does_not_produce_a_secret() {
        assert_eq!(quote(&[b"pa55"], b"<p\0a\x005\x005\0>"), "<[secret]>");
        assert_eq!(quote(&[b"pa55"], "<pa\u{2069}55>".as_bytes()), "<[secret]>");
    }

    #[test]
    fn no_cut_leaves_a_part_of_a_secret() {
        let secret = b"0123456789ABCDEFGHIJ";
        let is_clean = |line: String| !line.contains(|it| secret.contains(&(it as u8)));
        for padding in (0..30).flat_map(|it| [MAX_LINE_CHARS - it, MAX_TAIL_BYTES - it]) {
            let padding = vec![b'.'; padding];
            assert!(is_clean(quote(&[secret], &[&secret[..], &padding].concat())));
            assert!(is_clean(quote(&[secret], &[&padding, &secret[..]].concat())));
        }
        assert_eq!(quote(&[secret], b"killed at 01234"), "killed at [secret]");
        assert_eq!(quote(&[secret], b"logged as 456789ABCDEF..."), "logged as [secret]...");
    }

    #[test]
    fn other_output_is_kept() {
        assert_eq!(
            quote(&[b"80", b""], b"first\n  port 80:\tbad \xff\r\n \n"),
            "port 80: bad \u{fffd}"
        );
        assert_eq!(quote(&[b"pa55"], b""), "");
    }
}
