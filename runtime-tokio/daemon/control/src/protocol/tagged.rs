//! Internally tagged JSON enums, in which the variant name is a field next to the variant's own
//! fields: `{"reply": "joined", "store": "…"}`.
//!
//! Serde's derived code for such enums buffers the whole document to find the tag, and compiles a
//! second deserializer for the contents of every variant. That accounted for half of this package's
//! code and half of a command's run time. This module instead expects the tag first, which is where
//! it is written; [`read`] also accepts lines with the tag elsewhere.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, VariantAccess,
    Visitor,
};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Map, Value};

/// All tag names, outermost first. One JSON object may have several tags.
const TAGS: [&str; 2] = ["reply", "event"];

/// Defines an internally tagged enum whose deserializer expects the tag first. `, JsonSchema` after
/// the tag derives that too.
macro_rules! tagged {
    ($tag:literal $(, $derive:ident)? $(#[$meta:meta])* pub enum $name:ident { $($variants:tt)* }) => {
        #[derive(Clone, Debug, serde::Serialize $(, schemars::$derive)?)]
        #[serde(tag = $tag, rename_all = "snake_case")]
        $(#[$meta])*
        pub enum $name { $($variants)* }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<$name, D::Error> {
                type Read = $name;

                /// An externally tagged copy of the enum, which serde can deserialize without
                /// buffering.
                #[derive(serde::Deserialize)]
                #[serde(remote = "Read", rename_all = "snake_case")]
                $(#[$meta])*
                enum Shape { $($variants)* }

                Shape::deserialize($crate::protocol::tagged::TagFirst { tag: $tag, deserializer })
            }
        }
    };
}
pub(crate) use tagged;

/// Parses a JSON document, regardless of where its tags appear.
pub(crate) fn read<T: DeserializeOwned>(line: &[u8]) -> serde_json::Result<T> {
    match serde_json::from_slice(line) {
        Ok(document) => Ok(document),
        Err(error) => serde_json::from_slice(&with_tags_first(line).ok_or(error)?),
    }
}

fn with_tags_first(line: &[u8]) -> Option<Vec<u8>> {
    let mut document = serde_json::from_slice(line).ok()?;
    let mut ordered = Vec::with_capacity(line.len());
    write_tags_first(&mut document, &mut ordered).ok().map(|()| ordered)
}

/// Returns the value of an object's field `tag`, and the object without that field.
pub(crate) fn split_tag(object: &[u8], tag: &'static str) -> serde_json::Result<(String, Vec<u8>)> {
    if let Some(split) = split_leading_tag(object, tag) {
        return Ok(split);
    }

    // Someone else has written it, with spaces or in another order.
    let mut fields: Map<String, Value> = serde_json::from_slice(object)?;
    let name = fields.remove(tag).ok_or_else(|| serde_json::Error::missing_field(tag))?;
    Ok((serde_json::from_value(name)?, serde_json::to_vec(&fields)?))
}

fn split_leading_tag(object: &[u8], tag: &str) -> Option<(String, Vec<u8>)> {
    let rest = object.strip_prefix(b"{\"")?.strip_prefix(tag.as_bytes())?.strip_prefix(b"\":\"")?;
    let length = rest.iter().position(|byte| !byte.is_ascii_lowercase() && *byte != b'_')?;
    let (name, rest) = rest.split_at(length);

    let fields = rest.strip_prefix(b"\"")?;
    let fields = fields.strip_prefix(b",").unwrap_or(fields);
    Some((String::from_utf8(name.to_vec()).ok()?, [b"{", fields].concat()))
}

fn write_tags_first(value: &mut Value, out: &mut Vec<u8>) -> serde_json::Result<()> {
    let (open, close) = if value.is_array() { (b'[', b']') } else { (b'{', b'}') };
    let mut separator = open;
    match value {
        Value::Array(items) => {
            for item in items {
                out.push(std::mem::replace(&mut separator, b','));
                write_tags_first(item, out)?;
            }
        }
        Value::Object(fields) => {
            let tags = TAGS.iter().filter_map(|tag| fields.remove_entry(*tag)).collect::<Vec<_>>();
            for (name, mut field) in tags.into_iter().chain(std::mem::replace(fields, Map::new())) {
                out.push(std::mem::replace(&mut separator, b','));
                serde_json::to_writer(&mut *out, &name)?;
                out.push(b':');
                write_tags_first(&mut field, out)?;
            }
        }
        plain => return serde_json::to_writer(out, plain),
    }
    if separator == open {
        out.push(open);
    }
    out.push(close);
    Ok(())
}

/// A deserializer that reads a JSON object as an enum, taking the variant from the value of the
/// first field.
pub(crate) struct TagFirst<D> {
    pub(crate) tag: &'static str,
    pub(crate) deserializer: D,
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for TagFirst<D> {
    type Error = D::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.deserializer.deserialize_map(Object { tag: self.tag, visitor, of: PhantomData })
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom("only enums have tags"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

struct Object<'de, V> {
    tag: &'static str,
    visitor: V,
    of: PhantomData<&'de ()>,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Object<'de, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object that begins with `{}`", self.tag)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<V::Value, A::Error> {
        match fields.next_key::<String>()? {
            Some(first) if first == self.tag => {
                let variant = fields.next_value::<String>()?;
                self.visitor.visit_enum(Variant { variant, fields })
            }
            _ => Err(A::Error::missing_field(self.tag)),
        }
    }
}

/// An enum variant's name, and the fields that follow it.
struct Variant<A> {
    variant: String,
    fields: A,
}

impl<'de, A: MapAccess<'de>> EnumAccess<'de> for Variant<A> {
    type Error = A::Error;
    type Variant = Fields<A>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Fields<A>), A::Error> {
        let variant = seed.deserialize(StrDeserializer::new(&self.variant))?;
        Ok((variant, Fields(self.fields)))
    }
}

struct Fields<A>(A);

impl<'de, A: MapAccess<'de>> VariantAccess<'de> for Fields<A> {
    type Error = A::Error;

    /// Ignores any fields, which a later version may have added.
    fn unit_variant(mut self) -> Result<(), A::Error> {
        while self.0.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        seed.deserialize(MapAccessDeserializer::new(self.0))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        visitor.visit_map(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, A::Error> {
        Err(A::Error::custom("tuple variants are not supported"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reordering_tags_changes_nothing_else() {
        let text = r#"{"b":[],"a":{},"c":[1,{"a":null,"event":"y"}],"reply":"r"}"#;
        let (mut document, mut ordered) = (serde_json::from_str(text).unwrap(), Vec::new());
        write_tags_first(&mut document, &mut ordered).unwrap();
        let ordered = String::from_utf8(ordered).unwrap();
        assert_eq!(ordered, r#"{"reply":"r","a":{},"b":[],"c":[1,{"event":"y","a":null}]}"#);
    }
}
