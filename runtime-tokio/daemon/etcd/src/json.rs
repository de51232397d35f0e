//! The JSON form of protobuf messages, as etcd's gateway has it. Numbers of 64 bits are written as
//! strings, bytes in base64 and enums by name. Default values are left out, and unknown fields ignored.

use std::fmt::Write;

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use serde_json::Value;

const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const BASE64: GeneralPurpose = GeneralPurpose::new(&STANDARD, LENIENT);
const BASE64_URL: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, LENIENT);

/// The names of an enum's values, in order. Empty for other fields.
pub(crate) type Names = &'static [&'static str];

/// A message, or the value of a field.
pub(crate) trait Json: Default + PartialEq {
    fn write(&self, names: Names, out: &mut String);

    /// Returns `None` if `value` has the wrong type.
    fn read(value: Value, names: Names) -> Option<Self>;
}

/// Appends a field to an open object, unless it has its default value.
pub(crate) fn write_field<T: Json>(name: &str, value: &T, names: Names, out: &mut String) {
    if *value != T::default() {
        let _ = write!(out, "{}\"{name}\":", if out.ends_with('{') { "" } else { "," });
        value.write(names, out);
    }
}

/// Returns whether `given` names a field. Clients write both `range_end` and `rangeEnd`.
pub(crate) fn is_field(given: &str, field: &str) -> bool {
    let letters = |name: &'_ str| {
        name.bytes().filter(|it| *it != b'_').map(|it| it.to_ascii_lowercase()).collect::<Vec<_>>()
    };
    given == field || letters(given) == letters(field)
}

/// Reads an integer, which may be in a string, and may be written like `4.0` or `1e3`.
fn integer<T: TryFrom<i128>>(value: &Value) -> Option<T> {
    /// From here on, a float may have been rounded.
    const INEXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let whole = |it: f64| (it.fract() == 0.0 && it.abs() < INEXACT).then_some(it as i128);
    let integer = match value {
        Value::Number(number) => number.as_i128().or_else(|| whole(number.as_f64()?)),
        Value::String(text) => text.parse().ok().or_else(|| whole(text.parse().ok()?)),
        _ => None,
    };
    integer?.try_into().ok()
}

impl Json for bool {
    fn write(&self, _: Names, out: &mut String) {
        let _ = write!(out, "{self}");
    }

    fn read(value: Value, _: Names) -> Option<bool> {
        value.as_bool()
    }
}

impl Json for i64 {
    fn write(&self, _: Names, out: &mut String) {
        let _ = write!(out, "\"{self}\"");
    }

    fn read(value: Value, _: Names) -> Option<i64> {
        integer(&value)
    }
}

impl Json for u64 {
    fn write(&self, _: Names, out: &mut String) {
        let _ = write!(out, "\"{self}\"");
    }

    fn read(value: Value, _: Names) -> Option<u64> {
        integer(&value)
    }
}

impl Json for u32 {
    fn write(&self, _: Names, out: &mut String) {
        let _ = write!(out, "{self}");
    }

    fn read(value: Value, names: Names) -> Option<u32> {
        u64::read(value, names)?.try_into().ok()
    }
}

/// An enum.
impl Json for i32 {
    fn write(&self, names: Names, out: &mut String) {
        let _ = match usize::try_from(*self).ok().and_then(|at| names.get(at)) {
            Some(name) => write!(out, "\"{name}\""),
            None => write!(out, "{self}"),
        };
    }

    fn read(value: Value, names: Names) -> Option<i32> {
        match names.iter().position(|name| value == *name) {
            Some(at) => at.try_into().ok(),
            None => integer(&value),
        }
    }
}

impl Json for String {
    fn write(&self, _: Names, out: &mut String) {
        let _ = write!(out, "{}", Value::from(self.as_str()));
    }

    fn read(value: Value, _: Names) -> Option<String> {
        value.as_str().map(String::from)
    }
}

impl Json for Bytes {
    fn write(&self, _: Names, out: &mut String) {
        out.push('"');
        BASE64.encode_string(self, out);
        out.push('"');
    }

    fn read(value: Value, _: Names) -> Option<Bytes> {
        let text = value.as_str()?.replace(['\r', '\n'], "");
        BASE64.decode(&text).or_else(|_| BASE64_URL.decode(&text)).ok().map(Bytes::from)
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, names: Names, out: &mut String) {
        self.iter().for_each(|value| value.write(names, out));
    }

    fn read(value: Value, names: Names) -> Option<Option<T>> {
        T::read(value, names).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, names: Names, out: &mut String) {
        out.push('[');
        for (at, value) in self.iter().enumerate() {
            out.push_str(if at == 0 { "" } else { "," });
            value.write(names, out);
        }
        out.push(']');
    }

    fn read(value: Value, names: Names) -> Option<Vec<T>> {
        let Value::Array(values) = value else { return None };
        values.into_iter().map(|value| T::read(value, names)).collect()
    }
}
