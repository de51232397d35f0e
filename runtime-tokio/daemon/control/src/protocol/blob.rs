//! Encodes bytes in JSON: as a string if they are valid UTF-8, and in hexadecimal otherwise.

use std::borrow::Cow;
use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error as _, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A byte string that is serialized as a JSON string, or as `{"hex": "…"}` if it is not valid
/// UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Blob(pub Vec<u8>);

impl From<&[u8]> for Blob {
    fn from(bytes: &[u8]) -> Blob {
        Blob(bytes.to_vec())
    }
}

/// Lets a command take any bytes as an argument.
impl From<OsString> for Blob {
    fn from(text: OsString) -> Blob {
        Blob(text.into_vec())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => {
                let hex = data_encoding::HEXLOWER.encode(&self.0);
                let mut map = serializer.serialize_map(Some(1))?;
                map.serialize_entry("hex", &hex)?;
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        deserializer.deserialize_any(BlobVisitor)
    }
}

impl JsonSchema for Blob {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Bytes".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        /// Bytes that are not valid UTF-8.
        #[derive(JsonSchema)]
        #[schemars(deny_unknown_fields)]
        #[expect(dead_code, reason = "it only describes a schema")]
        struct Hex {
            #[schemars(regex(pattern = "^([0-9a-fA-F]{2})*$"))]
            hex: String,
        }
        json_schema!({ "anyOf": [{ "type": "string" }, generator.subschema_for::<Hex>()] })
    }
}

/// The serde visitor that deserializes a `Blob`.
pub(super) struct BlobVisitor;

impl<'de> Visitor<'de> for BlobVisitor {
    type Value = Blob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, or {\"hex\": \"…\"}")
    }

    fn visit_str<E>(self, text: &str) -> Result<Blob, E> {
        Ok(Blob(text.as_bytes().to_vec()))
    }

    fn visit_string<E>(self, text: String) -> Result<Blob, E> {
        Ok(Blob(text.into_bytes()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Blob, A::Error> {
        let entry: Option<(String, String)> = map.next_entry()?;
        let hex = entry.filter(|(name, _)| name == "hex").map(|(_, hex)| hex);
        let bytes = hex.and_then(|hex| unhex(&hex)).map(Blob);
        bytes.ok_or_else(|| A::Error::custom("expected {\"hex\": \"…\"}"))
    }
}

/// Decodes hexadecimal text. Returns `None` for an odd length or an invalid digit.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_strings_where_they_can_be() {
        for (bytes, json) in
            [(&b"caf\xc3\xa9"[..], r#""café""#), (b"\xff\x00", r#"{"hex":"ff00"}"#)]
        {
            let blob = Blob::from(bytes);
            assert_eq!(serde_json::to_string(&blob).unwrap(), json);
            assert_eq!(serde_json::from_str::<Blob>(json).unwrap(), blob);
        }
        for json in ["7", r#"{"hex":"f"}"#, r#"{"hex":"é1"}"#, r#"{"other":"ff"}"#, "{}"] {
            assert!(serde_json::from_str::<Blob>(json).is_err(), "{json}");
        }
    }
}
