//! Extracts from a row the key and value to write, preserving their original text.

use quorate_core::entry::{MAX_BODY_BYTES, MAX_KEY_BYTES};
use serde_json::error::Category;
use serde_json::value::RawValue;

use crate::error::RowError;
use crate::export::{self, Warnings};
use crate::fields::Fields;
use quorate_control::protocol::{Blob, ValueDoc};

/// Maximum size of a row's value in bytes, because it is sent to the node in one piece.
pub const MAX_VALUE_BYTES: usize = 8 << 20;
/// Number of set members per entry, chosen so that members of the maximum size fit.
const SET_PIECE: usize = MAX_BODY_BYTES / (2 * MAX_KEY_BYTES + 16);

/// A key and the value to write to it.
pub type Item = (Blob, ValueDoc);

/// The fields that hold the key and the value, if the user has specified them.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// The field with the key.
    pub key: Option<String>,
    /// The field with the value. If none is named, the value is the whole row.
    pub value: Option<String>,
}

impl Wanted {
    /// Returns whether no field was named, in which case the rows may be those of an export.
    pub(crate) fn is_default(&self) -> bool {
        self.key.is_none() && self.value.is_none()
    }

    /// Returns the name of the field that holds the key.
    pub(crate) fn key(&self) -> &str {
        self.key.as_deref().unwrap_or("key")
    }
}

/// Returns the items of the JSON object `text`, which starts in line `first`.
pub(crate) fn of_object(
    text: &[u8],
    first: u64,
    wanted: &Wanted,
    notes: &mut Warnings,
) -> Result<Vec<Item>, RowError> {
    let text = std::str::from_utf8(text).map_err(|_| RowError::NotUtf8)?;
    let fields: Fields<'_> =
        serde_json::from_str(text).map_err(|error| match error.classify() {
            Category::Data => RowError::NotAnObject,
            _ => RowError::NotJson(first, error),
        })?;
    if wanted.is_default()
        && let Some(item) = export::read(&fields, first, notes)?
    {
        return in_pieces(item);
    }
    let key = fields.get(wanted.key())?;
    let key = match bytes(key) {
        Some(key) => key,
        // Use a numeric key's digits verbatim, because parsing would change long numbers.
        None if key.get().starts_with(|c: char| c == '-' || c.is_ascii_digit()) => {
            verbatim(key.get())
        }
        None => return Err(RowError::KeyType(wanted.key().to_owned())),
    };
    let value = match &wanted.value {
        None => verbatim(text),
        Some(name) => {
            let value = fields.get(name)?;
            match bytes(value) {
                Some(value) => value,
                None if value.get().starts_with('"') => {
                    return Err(RowError::IncompleteCharacter(name.clone()));
                }
                None => verbatim(value.get()),
            }
        }
    };
    in_pieces((key, ValueDoc::Register(value)))
}

/// Returns a field's bytes, if it is a string or a `hex` object.
fn bytes(field: &RawValue) -> Option<Blob> {
    serde_json::from_str(field.get()).ok()
}

/// Returns the JSON text unchanged, except that multi-line JSON is joined into one line without its
/// layout whitespace.
fn verbatim(json: &str) -> Blob {
    if memchr::memchr2(b'\n', b'\r', json.as_bytes()).is_none() {
        return Blob(json.as_bytes().to_vec());
    }
    let (mut quoted, mut escaped) = (false, false);
    let is_said = |byte: &u8| {
        let is_space = !quoted && byte.is_ascii_whitespace();
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            _ => {}
        }
        !is_space
    };
    Blob(json.bytes().filter(is_said).collect())
}

/// Validates an item's sizes, and splits a set into pieces that each fit in an entry.
pub(crate) fn in_pieces((key, value): Item) -> Result<Vec<Item>, RowError> {
    if key.0.is_empty() || key.0.len() > MAX_KEY_BYTES {
        return Err(RowError::KeyLength(key.0.len()));
    }
    match value {
        ValueDoc::Register(value) if value.0.len() > MAX_VALUE_BYTES => {
            Err(RowError::ValueSize { max_mb: MAX_VALUE_BYTES >> 20 })
        }
        ValueDoc::Set(members) => {
            let piece = |members: &[Blob]| (key.clone(), ValueDoc::Set(members.to_vec()));
            Ok(members.chunks(SET_PIECE).map(piece).collect())
        }
        value => Ok(vec![(key, value)]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(
        text: &str,
        key: Option<&str>,
        value: Option<&str>,
    ) -> Result<(String, String), RowError> {
        let wanted = Wanted { key: key.map(str::to_owned), value: value.map(str::to_owned) };
        let items = of_object(text.as_bytes(), 7, &wanted, &mut Warnings::default())?;
        let [(key, ValueDoc::Register(value))] = &items[..] else {
            panic!("expected one register: {text}")
        };
        let text = |bytes: &Blob| String::from_utf8_lossy(&bytes.0).into_owned();
        Ok((text(key), text(value)))
    }

    #[test]
    fn json_text_is_preserved() {
        let line = r#"{"iccid":89490200001234567890, "b": {"z":1.90,"a":1e400,"z":2}, "key":"x"}"#;
        let (key, value) = item(line, Some("iccid"), None).unwrap();
        assert_eq!((&key[..], &value[..]), ("89490200001234567890", line));
        let (_, value) = item(line, None, Some("b")).unwrap();
        assert_eq!(value, r#"{"z":1.90,"a":1e400,"z":2}"#);
        let long = "{\n  \"key\": \"a b\",\n  \"t\": \"x \\\" y\"\n}";
        assert_eq!(item(long, None, None).unwrap().1, r#"{"key":"a b","t":"x \" y"}"#);
        let hex = r#"{"key": {"hex": "6b"}, "value": {"hex": "7600"}}"#;
        assert_eq!(item(hex, None, Some("value")).unwrap(), ("k".to_owned(), "v\0".to_owned()));
    }

    #[test]
    fn each_error_has_its_own_message() {
        let why = |line: &str| item(line, None, None).unwrap_err().to_string();
        assert!(why("hello").starts_with("not JSON"));
        assert!(why("{\n\"key\":\n}").contains("in line 9"));
        assert!(why("[1]").starts_with("not a JSON object"));
        assert!(why("{}").contains("no field `key`"));
        assert!(why(r#"{"key": "a", "key": "b"}"#).contains("more than once"));
        assert!(why(r#"{"key": []}"#).contains("neither"));
        assert!(why(r#"{"key": ""}"#).contains("1 to"));
        let long = format!(r#"{{"key": "k", "v": "{}"}}"#, "x".repeat(MAX_VALUE_BYTES + 1));
        assert!(why(&long).contains("at most"));
        assert!(
            of_object(b"{\"key\":\"\xf6\"}", 1, &Wanted::default(), &mut Warnings::default())
                .unwrap_err()
                .to_string()
                .contains("UTF-8")
        );
    }
}
