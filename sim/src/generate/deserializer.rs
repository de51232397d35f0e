//! The deserializer that invents its input.

use quorate_machine::sorted::{SortedMap, SortedSet};
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, Visitor};

use super::{Error, Vocabulary};
use crate::prng::Rng;

/// Maximum number of nested values.
const MAX_DEPTH: u32 = 32;
/// After this many refusals of one choice, an earlier choice in its field is probably at fault.
const PATIENCE: u64 = 100;

/// What the attempts at one value have in common.
pub(super) struct Search<'a> {
    vocabulary: &'a mut dyn Vocabulary,
    /// After an error, this still leads to the value that was refused.
    path: Vec<&'static str>,
    /// The place of the latest choice, which an error is blamed on.
    last: u64,
    /// The place of the innermost field that is being generated.
    field: u64,
    /// How often the choice at each place has been refused.
    refusals: SortedMap<u64, u64>,
    /// The fields that were missed. Names suffice: generating a field is never wrong.
    required: SortedSet<&'static str>,
}

impl<'a> Search<'a> {
    pub(super) fn new(vocabulary: &'a mut dyn Vocabulary) -> Search<'a> {
        let (refusals, required) = Default::default();
        Search { vocabulary, path: Vec::new(), last: 0, field: 0, refusals, required }
    }

    /// Prepares an attempt that differs only in what caused `error`.
    pub(super) fn retry(&mut self, error: &Error) {
        self.path.clear();
        if matches!(error, Error::MissingField(field) if self.required.insert(field)) {
            return;
        }
        let refusals = self.refusals.entry(self.last).or_default();
        *refusals += 1;
        if refusals.is_multiple_of(PATIENCE) {
            *self.refusals.entry(self.field).or_default() += 1;
        }
    }

    pub(super) fn locate(&self, error: Error) -> Error {
        match error {
            Error::Refused(why) => Error::Refused(format!("`{}`: {why}", self.path.join("."))),
            other => other,
        }
    }
}

/// Generates one value. Its choices depend only on its place, so they survive a retry elsewhere.
pub(super) struct Generator<'s, 'a> {
    search: &'s mut Search<'a>,
    place: u64,
    depth: u32,
}

impl<'s, 'a> Generator<'s, 'a> {
    pub(super) fn new(search: &'s mut Search<'a>, seed: u64) -> Self {
        Generator { search, place: seed, depth: 0 }
    }

    fn choose<T>(&mut self, choice: fn(&mut dyn Vocabulary, &[&'static str], &mut Rng) -> T) -> T {
        let mut rng = self.rng();
        choice(self.search.vocabulary, &self.search.path, &mut rng)
    }

    fn rng(&mut self) -> Rng {
        self.search.last = self.place;
        Rng::stream(self.seed(), "choice", 0)
    }

    fn seed(&self) -> u64 {
        self.place.wrapping_add(self.search.refusals.get(&self.place).copied().unwrap_or(0))
    }

    fn child(&mut self, index: u64) -> Result<Generator<'_, 'a>, Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::TooDeep);
        }
        let place = Rng::stream(self.seed(), "child", index).next_u64();
        Ok(Generator { search: self.search, place, depth: self.depth + 1 })
    }

    fn number(&mut self) -> u64 {
        self.choose(|it, path, rng| it.number(path, rng))
    }

    fn text(&mut self) -> Vec<u8> {
        self.choose(|it, path, rng| it.text(path, rng))
    }

    fn length(&mut self) -> u64 {
        self.choose(|it, path, rng| it.length(path, rng))
    }

    fn parts(self, count: u64, fields: &'static [&'static str]) -> Parts<'s, 'a> {
        Parts { parent: self, next: 0, count, fields }
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty;)*) => {$(
        fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.number() as $type)
        }
    )*};
}

macro_rules! aliases {
    ($($method:ident => $other:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Generator<'_, '_> {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
        deserialize_i8 visit_i8 i8;
        deserialize_i16 visit_i16 i16;
        deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64;
    }

    aliases! {
        deserialize_f32 => deserialize_i16;
        deserialize_f64 => deserialize_i32;
        deserialize_char => deserialize_string;
        deserialize_str => deserialize_string;
        deserialize_identifier => deserialize_string;
        deserialize_bytes => deserialize_byte_buf;
        deserialize_ignored_any => deserialize_unit;
    }

    /// A self-describing type is given a string, a number or a list.
    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        match self.rng().next_u64() % 3 {
            0 => self.deserialize_string(visitor),
            1 => self.deserialize_u64(visitor),
            _ => self.deserialize_seq(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.rng().below(2) == 0)
    }

    fn deserialize_string<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(&String::from_utf8_lossy(&self.text()))
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_byte_buf(self.text())
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        match self.choose(|it, path, rng| it.is_some(path, rng)) {
            true => visitor.visit_some(self.child(0)?),
            false => visitor.visit_none(),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let count = self.length();
        visitor.visit_seq(self.parts(count, &[]))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.parts(len as u64, &[]))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let count = 2 * self.length();
        visitor.visit_map(self.parts(count, &[]))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(self.parts(fields.len() as u64, fields))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut rng = self.rng();
        let name = variants[self.search.vocabulary.variant(variants, &mut rng)];
        self.search.path.push(name);
        let value = visitor.visit_enum(Variant { content: self.child(0)?, name })?;
        self.search.path.pop();
        Ok(value)
    }
}

/// The elements of a list, the keys and values of a map, or the `fields` of a struct.
struct Parts<'s, 'a> {
    parent: Generator<'s, 'a>,
    next: u64,
    count: u64,
    fields: &'static [&'static str],
}

impl<'a> Parts<'_, 'a> {
    fn advance(&mut self) -> Result<Generator<'_, 'a>, Error> {
        self.next += 1;
        self.parent.child(self.next)
    }

    /// Skips the omitted fields, and enters the next one.
    fn next_field(&mut self) -> Option<&'static str> {
        while let Some(&field) = self.fields.get(self.next as usize) {
            let mut rng = Rng::stream(self.parent.place, field, 0);
            let Search { vocabulary, path, required, .. } = &mut *self.parent.search;
            path.push(field);
            if required.contains(&field) || !vocabulary.omits(path, &mut rng) {
                return Some(field);
            }
            path.pop();
            self.next += 1;
        }
        None
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        if self.next == self.count {
            return Ok(None);
        }
        seed.deserialize(self.advance()?).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        if self.fields.is_empty() {
            return de::SeqAccess::next_element_seed(self, seed);
        }
        self.next_field().map(|field| seed.deserialize(StrDeserializer::new(field))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        if self.fields.is_empty() {
            return seed.deserialize(self.advance()?);
        }
        let field = self.advance()?;
        let outer = core::mem::replace(&mut field.search.field, field.place);
        let value = seed.deserialize(field)?;
        self.parent.search.field = outer;
        self.parent.search.path.pop();
        Ok(value)
    }
}

struct Variant<'s, 'a> {
    content: Generator<'s, 'a>,
    name: &'static str,
}

impl<'de, 's, 'a> de::EnumAccess<'de> for Variant<'s, 'a> {
    type Error = Error;
    type Variant = Generator<'s, 'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self::Variant), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self.content))
    }
}

impl<'de> de::VariantAccess<'de> for Generator<'_, '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_struct(self, "", fields, visitor)
    }
}
