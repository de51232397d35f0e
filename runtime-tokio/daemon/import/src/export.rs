//! Parses the lines that `quorate export` prints, even after they have been edited.
//!
//! An edited line is either read like the original, or rejected with the reason. Storing it as
//! text, like any other object, would silently turn a counter or a set into a register.

use quorate_control::protocol::{Blob, ValueDoc};
use serde_json::value::RawValue;

use crate::error::ExportError;
use crate::fields::Fields;

const FIELDS: [&str; 4] = ["conflict", "key", "type", "value"];
/// Each value type, with a description of its JSON form.
const TYPES: [(&str, &str); 3] = [
    ("register", "a string or {\"hex\": \"…\"}"),
    ("counter", "a whole number of 64 bits, without quotes"),
    ("set", "a list of strings"),
];

/// Rows that were imported, but perhaps not as intended: the count and the first line of each kind.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// Exported lines with an ignored field: their count, the first line, and that line's field.
    ignored: Option<(u64, u64, String)>,
    /// Objects with only `key` and `value`: their count, and the first line.
    bare: Option<(u64, u64)>,
}

impl Warnings {
    pub(crate) fn messages(&self) -> Vec<String> {
        let ignored = self.ignored.iter().map(|(rows, line, field)| {
            let field = field.escape_debug();
            format!("warning: fields that an export does not have were ignored in {rows} of the rows, first `{field}` in line {line}")
        });
        let bare = self.bare.iter().map(|(rows, line)| {
            format!(
                "warning: {rows} of the rows, first line {line}, have `key` and `value` but no `type`, and were stored \
                 whole as JSON text; `--value value` stores the value alone"
            )
        });
        ignored.chain(bare).collect()
    }
}

/// Returns whether `text` names a value type.
pub(crate) fn is_type(text: &str) -> bool {
    type_named(text).is_some()
}

fn type_named(text: &str) -> Option<(&'static str, &'static str)> {
    TYPES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text.trim()))
}

/// Returns the key and value of an exported line, `None` for any other object, or an error for an
/// invalid exported line.
pub(crate) fn read(
    fields: &Fields<'_>,
    line: u64,
    notes: &mut Warnings,
) -> Result<Option<(Blob, ValueDoc)>, ExportError> {
    let (mut has, mut extra) = ([false; 4], None);
    for name in fields.names() {
        match FIELDS.iter().position(|field| *field == name) {
            Some(at) => has[at] = true,
            None => extra = extra.or(Some(name)),
        }
    }
    let [has_conflict, has_key, has_type, has_value] = has;
    if !has_key || !(has_type || has_value) {
        return Ok(None);
    }
    let field = |has: bool, name| if has { fields.get(name).ok().map(RawValue::get) } else { None };
    let kind = field(has_type, "type")
        .and_then(|text| type_named(text.strip_prefix('"')?.strip_suffix('"')?));
    let is_flagged = matches!(field(has_conflict, "conflict"), Some("true" | "false"));
    let is_complete = has == [true; 4];
    let is_export = is_flagged || (kind.is_some() && has_value) || (is_complete && extra.is_none());
    if !is_export {
        if has_value && !has_type && extra.is_none() {
            notes.bare.get_or_insert((0, line)).0 += 1;
        }
        return Ok(None);
    }

    if let Some(extra) = extra.filter(|_| !is_complete) {
        let lacking =
            FIELDS[has.iter().position(|has| !has).expect("an incomplete line is missing a field")];
        return Err(ExportError::OtherField(extra.escape_debug().to_string(), lacking));
    }
    let item = item(fields, has_type, kind)?;
    if let Some(extra) = extra {
        notes.ignored.get_or_insert_with(|| (0, line, extra.to_owned())).0 += 1;
    }
    Ok(Some(item))
}

/// Parses the key and value of an exported line. Without a `type`, the value's JSON form determines
/// it.
fn item(
    fields: &Fields<'_>,
    has_type: bool,
    kind: Option<(&'static str, &'static str)>,
) -> Result<(Blob, ValueDoc), ExportError> {
    let key = serde_json::from_str(fields.get("key")?.get()).map_err(|_| ExportError::Key)?;
    if has_type && kind.is_none() {
        fields.get("type")?;
        return Err(ExportError::Type);
    }
    let value = serde_json::from_str::<ValueDoc>(fields.get("value")?.get()).ok();
    let fits = |value: &ValueDoc| {
        let found = match value {
            ValueDoc::Register(_) => "register",
            ValueDoc::Counter(_) => "counter",
            ValueDoc::Set(_) => "set",
        };
        kind.is_none_or(|(name, _)| name == found)
    };
    match (value.filter(fits), kind) {
        (Some(value), _) => Ok((key, value)),
        (None, Some((name, form))) => Err(ExportError::ValueOfType(name, form)),
        (None, None) => Err(ExportError::Value),
    }
}

/// Counts the exported lines that contain a blob reference instead of the value.
#[must_use]
pub fn count_references(lines: &[u8]) -> usize {
    // The pattern cannot match inside a string, where its quotes would be escaped.
    memchr::memmem::find_iter(lines, br#""value":"quorate-content-1:"#).count()
}

#[cfg(test)]
mod tests {
    use quorate_core::hash::Hash;
    use quorate_core::reference::Reference;

    use super::*;

    fn value(line: &str, notes: &mut Warnings) -> Result<Option<ValueDoc>, ExportError> {
        Ok(read(&serde_json::from_str(line).unwrap(), 7, notes)?.map(|(_, value)| value))
    }

    #[test]
    fn harmless_edits_give_the_original_value() {
        for (line, notes_expected) in [
            (r#"{"conflict":false,"key":"k","type":"counter","value":15}"#, 0),
            (
                "{\n \"value\": 15,\n \"type\": \"Counter\", \"key\": \"k\", \"conflict\": \"no\"}",
                0,
            ),
            (r#"{"key":"k","type":"counter","value":15}"#, 0),
            (r#"{"conflict":true,"key":"k","value":15}"#, 0),
            (r#"{"conflict":false,"key":"k","type":"counter","value":15,"note":"checked"}"#, 1),
        ] {
            let mut notes = Warnings::default();
            assert_eq!(value(line, &mut notes).unwrap(), Some(ValueDoc::Counter(15)), "{line}");
            assert_eq!(notes.messages().len(), notes_expected, "{line}");
        }
    }

    #[test]
    fn other_edits_are_refused_with_the_cause() {
        for (line, cause) in [
            (r#"{"conflict":false,"key":"k","type":"counter","value":"15"}"#, "without quotes"),
            (r#"{"conflict":false,"key":"k","type":"counter","value":1e17}"#, "whole number"),
            (r#"{"key":"k","type":"register","value":{"a":1}}"#, "must be a string"),
            (r#"{"conflict":false,"key":"k","type":"countr","value":15}"#, "none of"),
            (r#"{"conflict":false,"key":"k","type":"set"}"#, "no field `value`"),
            (r#"{"conflict":false,"key":"k","type":"set","Value":[]}"#, "a field `Value`"),
            (r#"{"key":"k","type":"counter","value":15,"unit":"m"}"#, "a field `unit`"),
            (
                r#"{"conflict":false,"key":"k","type":"counter","value":1,"value":2}"#,
                "more than once",
            ),
            (r#"{"conflict":false,"key":7,"type":"counter","value":1}"#, "`key`"),
        ] {
            let why = value(line, &mut Warnings::default()).unwrap_err().to_string();
            assert!(why.contains(cause), "{line}: {why}");
        }
    }

    #[test]
    fn other_objects_are_left_alone() {
        let mut notes = Warnings::default();
        for line in [
            r#"{"key":"k","type":"book","value":15}"#,
            r#"{"key":"k","type":"set","pieces":500}"#,
            r#"{"key":"k","conflict":"civil","type":"war"}"#,
        ] {
            assert_eq!(value(line, &mut notes).unwrap(), None, "{line}");
        }
        assert!(notes.messages().is_empty());
        assert_eq!(value(r#"{"key":"k","value":15}"#, &mut notes).unwrap(), None);
        assert!(notes.messages()[0].contains("--value value"));
    }

    #[test]
    fn references_are_counted_but_not_mentions_of_them() {
        let reference = Reference { content: Hash::of(b"x"), bytes: 9, key: None }.text();
        let line = serde_json::json!({ "key": "k", "value": reference }).to_string();
        let quoted = serde_json::json!({ "key": "k", "value": line }).to_string();
        assert_eq!(count_references(format!("{line}\n{quoted}\n{line}\n").as_bytes()), 2);
    }
}
