//! Generates values of any type that implements `Deserialize`, from the type itself.
//!
//! The generator answers a type's requests for fields, variants and elements at random. A new field
//! or variant is therefore generated as soon as it exists. A [`Vocabulary`] supplies the numbers and
//! strings that make a value meaningful, such as keys that exist or sizes around a limit.
//!
//! If a type refuses a string or a number, only that one is drawn again. So one list of words can
//! serve all fields, whatever their syntax.
//!
//! ```
//! use quorate_sim::Rng;
//! use quorate_sim::generate::{Path, Vocabulary, generate};
//!
//! #[derive(Debug, PartialEq, serde::Deserialize)]
//! enum Request { Get(String), Delete { key: String }, Count }
//!
//! struct OneKey;
//!
//! impl Vocabulary for OneKey {
//!     fn number(&mut self, _: Path<'_>, rng: &mut Rng) -> u64 { rng.below(10) }
//!     fn text(&mut self, _: Path<'_>, _: &mut Rng) -> Vec<u8> { b"k".to_vec() }
//! }
//!
//! let mut rng = Rng::new(1);
//! let all: Vec<Request> = (0..50).map(|_| generate(&mut rng, &mut OneKey).unwrap()).collect();
//! assert!(all.contains(&Request::Delete { key: "k".into() }) && all.contains(&Request::Count));
//! ```

mod deserializer;
#[cfg(test)]
mod tests;

use core::fmt;

use serde::de::{self, DeserializeOwned};

use crate::prng::Rng;
use deserializer::{Generator, Search};

/// Number of attempts at one value, after which its type counts as impossible to generate. Each
/// self-describing field that has drawn the wrong shape takes a hundred.
const MAX_ATTEMPTS: u32 = 50_000;

/// The names of the fields and variants that lead to a value, outermost first.
pub type Path<'a> = &'a [&'static str];

/// The choices that a type leaves open.
pub trait Vocabulary {
    /// Returns a number. It is cast to the requested type, so `u64::MAX` is also `-1`.
    fn number(&mut self, path: Path<'_>, rng: &mut Rng) -> u64;

    /// Returns a string or a byte string.
    fn text(&mut self, path: Path<'_>, rng: &mut Rng) -> Vec<u8>;

    /// Returns the number of elements of a list or a map.
    fn length(&mut self, path: Path<'_>, rng: &mut Rng) -> u64 {
        let _ = path;
        rng.below(4)
    }

    /// Returns the index of one of an enum's variants.
    fn variant(&mut self, names: &[&'static str], rng: &mut Rng) -> usize {
        rng.below(names.len() as u64) as usize
    }

    /// Returns whether an `Option` has a value.
    fn is_some(&mut self, path: Path<'_>, rng: &mut Rng) -> bool {
        let _ = path;
        rng.below(2) == 0
    }

    /// Returns whether to leave out a field. One that its type requires is generated anyway.
    fn omits(&mut self, path: Path<'_>, rng: &mut Rng) -> bool {
        let _ = (path, rng);
        false
    }
}

/// The reason why no value was generated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The type refused what the vocabulary offered, with this message.
    Refused(String),
    /// The type requires this field.
    MissingField(&'static str),
    /// The value of a recursive type did not end.
    TooDeep,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(why) => write!(f, "the vocabulary has no valid value: {why}"),
            Error::MissingField(field) => write!(f, "the field `{field}` cannot be generated"),
            Error::TooDeep => f.write_str("the value is nested too deeply"),
        }
    }
}

impl core::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Error {
        Error::Refused(message.to_string())
    }

    fn missing_field(field: &'static str) -> Error {
        Error::MissingField(field)
    }
}

/// Generates a value.
///
/// # Errors
/// If the type accepts nothing that the vocabulary offers for one of its parts.
pub fn generate<T: DeserializeOwned>(
    rng: &mut Rng,
    vocabulary: &mut dyn Vocabulary,
) -> Result<T, Error> {
    let seed = rng.next_u64();
    let mut search = Search::new(vocabulary);
    let mut attempts = 1;
    loop {
        match T::deserialize(Generator::new(&mut search, seed)) {
            Err(error) if attempts < MAX_ATTEMPTS => search.retry(&error),
            Err(error) => return Err(search.locate(error)),
            Ok(value) => return Ok(value),
        }
        attempts += 1;
    }
}
