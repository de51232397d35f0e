//! Why a text was refused.

use alloc::string::{String, ToString};
use core::fmt;

/// A text that is not a size or a duration. Its message lists the accepted forms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    text: String,
    quantity: Quantity,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quantity {
    Duration,
    Size,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Syntax,
    TooLarge,
    /// The amount is not a whole number of milliseconds or bytes.
    Fraction,
}

impl ParseError {
    pub(crate) fn new(text: &str, quantity: Quantity, cause: Cause) -> ParseError {
        ParseError { text: text.into(), quantity, cause }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, smallest_unit, forms) = match self.quantity {
            Quantity::Duration => ("duration", "milliseconds", "500ms, 1.5s, 10m, 1h30m or 7d"),
            Quantity::Size => ("size", "bytes", "500kB, 25GB, 512MiB, 1.5GiB or 2G"),
        };
        write!(f, "`{}` is not a valid {name}: ", self.text.escape_debug())?;
        match self.cause {
            Cause::Syntax => {}
            Cause::TooLarge => f.write_str("it is too large; ")?,
            Cause::Fraction => write!(f, "it is not a whole number of {smallest_unit}; ")?,
        }
        write!(f, "expected a number and a unit, as in {forms}")
    }
}

impl core::error::Error for ParseError {}

/// For the validators of settings, whose errors are messages.
impl From<ParseError> for String {
    fn from(error: ParseError) -> String {
        error.to_string()
    }
}
