//! Decimal numbers, without floating point.

use crate::error::Cause;

/// An unsigned decimal number. Either part may be empty, as in `.5` and `5.`, but not both.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decimal<'a> {
    whole: &'a str,
    fraction: &'a str,
}

/// A product that is rounded down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Product {
    pub(crate) value: u128,
    pub(crate) is_exact: bool,
}

/// Returns whether a character can be part of a number.
pub(crate) fn is_numeric(char: char) -> bool {
    char.is_ascii_digit() || char == '.'
}

impl Decimal<'_> {
    /// Splits a text into its leading number and the remainder.
    pub(crate) fn split(text: &str) -> Result<(Decimal<'_>, &str), Cause> {
        let end = text.find(|char| !is_numeric(char)).unwrap_or(text.len());
        let (number, remainder) = text.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
            return Err(Cause::Syntax);
        }
        Ok((Decimal { whole, fraction }, remainder))
    }

    /// Multiplies the number by `unit`.
    pub(crate) fn times(self, unit: u64) -> Result<Product, Cause> {
        let unit = u128::from(unit);
        let whole: u64 = match self.whole {
            "" => 0,
            digits => digits.parse().map_err(|_| Cause::TooLarge)?,
        };
        // Long multiplication from the last digit, so that no number of digits overflows.
        let mut carry = 0;
        let mut is_exact = true;
        for digit in self.fraction.bytes().rev() {
            let sum = u128::from(digit - b'0') * unit + carry;
            is_exact &= sum.is_multiple_of(10);
            carry = sum / 10;
        }
        Ok(Product { value: u128::from(whole) * unit + carry, is_exact })
    }
}
