//! The format of a page of rows, in which an import sends many keys at once.
//!
//! ```text
//! row    kind u8 | key length u32 | value length u32 | key | value
//! ```
//!
//! Integers are little-endian. A register's value is its bytes, a counter's is eight bytes, and a
//! set's is its members, each prefixed with its length.

use bytes::{Buf, Bytes};
use quorate_runtime_tokio::node::read::Value;

/// A key and the value to import for it.
pub type Row = (Bytes, Value);

const REGISTER: u8 = 0;
const COUNTER: u8 = 1;
const SET: u8 = 2;

/// Adds a row with a register.
pub fn add_register(page: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    add(page, REGISTER, key, value.len());
    page.extend_from_slice(value);
}

/// Adds a row with a counter.
pub fn add_counter(page: &mut Vec<u8>, key: &[u8], value: i64) {
    add(page, COUNTER, key, size_of::<i64>());
    page.extend_from_slice(&value.to_le_bytes());
}

/// Adds a row with a set, or with some of its members.
pub fn add_set<'a>(
    page: &mut Vec<u8>,
    key: &[u8],
    members: impl Iterator<Item = &'a [u8]> + Clone,
) {
    add(page, SET, key, members.clone().map(|member| size_of::<u32>() + member.len()).sum());
    for member in members {
        page.extend_from_slice(&length(member.len()));
        page.extend_from_slice(member);
    }
}

fn add(page: &mut Vec<u8>, kind: u8, key: &[u8], value_bytes: usize) {
    page.push(kind);
    page.extend_from_slice(&length(key.len()));
    page.extend_from_slice(&length(value_bytes));
    page.extend_from_slice(key);
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("lengths in a page fit in 32 bits").to_le_bytes()
}

/// Returns the total length of the complete rows at the start of `bytes`. Backups store rows in
/// this format, split at arbitrary bytes.
#[must_use]
pub fn whole_rows(bytes: &[u8]) -> usize {
    let mut whole = 0;
    loop {
        let mut header = bytes.get(whole + 1..).unwrap_or_default();
        let (Ok(key), Ok(value)) = (header.try_get_u32_le(), header.try_get_u32_le()) else {
            return whole;
        };
        let length = key as usize + value as usize;
        if length > header.len() {
            return whole;
        }
        whole = bytes.len() - header.len() + length;
    }
}

/// Parses a page into rows that share its memory. Returns `None` if the page is malformed.
#[must_use]
pub fn read(mut page: Bytes) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    while !page.is_empty() {
        let (kind, key, value) =
            (page.try_get_u8().ok()?, page.try_get_u32_le().ok()?, page.try_get_u32_le().ok()?);
        let (key, value) = (part(&mut page, key)?, part(&mut page, value)?);
        let value = match kind {
            REGISTER => Value::Register(value),
            COUNTER => Value::Counter(i64::from_le_bytes(value[..].try_into().ok()?)),
            SET => Value::Set(members(value)?),
            _ => return None,
        };
        rows.push((key, value));
    }
    Some(rows)
}

fn members(mut of: Bytes) -> Option<Vec<Vec<u8>>> {
    let mut members = Vec::new();
    while !of.is_empty() {
        let length = of.try_get_u32_le().ok()?;
        members.push(part(&mut of, length)?.to_vec());
    }
    Some(members)
}

fn part(of: &mut Bytes, length: u32) -> Option<Bytes> {
    let length = usize::try_from(length).ok().filter(|length| *length <= of.len())?;
    Some(of.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_round_trips_and_malformed_pages_are_rejected() {
        let mut page = Vec::new();
        add_register(&mut page, b"r", b"value");
        add_counter(&mut page, b"c", -3);
        let members = [&b"a"[..], b"", b"\xff"];
        add_set(&mut page, b"s", members.iter().copied());
        let rows = read(page.clone().into()).unwrap();
        let wanted = [
            ("r", Value::Register(Bytes::from_static(b"value"))),
            ("c", Value::Counter(-3)),
            ("s", Value::Set(members.map(<[u8]>::to_vec).to_vec())),
        ];
        assert!(
            rows.iter()
                .map(|(key, value)| (&key[..], value))
                .eq(wanted.iter().map(|(key, value)| (key.as_bytes(), value)))
        );
        let whole: Vec<usize> = (0..page.len())
            .filter(|cut| read(Bytes::copy_from_slice(&page[..*cut])).is_some())
            .collect();
        assert_eq!(whole.len(), 3, "only prefixes that end at a row boundary are valid: {whole:?}");
        page[0] = 9;
        assert_eq!(read(page.into()), None);
    }
}
