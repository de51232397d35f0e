//! Sizes in bytes.

use alloc::format;
use alloc::string::String;

use crate::decimal::Decimal;
use crate::error::{Cause, ParseError, Quantity};

/// The largest size. It leaves room for sums of sizes.
const MAX_BYTES: u64 = 1 << 60;

const DECIMAL_UNITS: [(&str, u64); 4] =
    [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000)];
const BINARY_UNITS: [(&str, u64); 4] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
/// Single letters are binary, as in systemd and Docker.
const SHORT_UNITS: [(&str, u64); 6] =
    [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10), ("B", 1), ("", 1)];

/// Parses a size such as `25GB`, `1.5GiB` or `512M`, rounded down to bytes.
///
/// # Errors
///
/// Fails if the text is malformed, exceeds 2^60 bytes, or has a fraction but no unit above bytes.
pub fn parse_size(text: &str) -> Result<u64, ParseError> {
    bytes_of(text).map_err(|cause| ParseError::new(text, Quantity::Size, cause))
}

fn bytes_of(text: &str) -> Result<u64, Cause> {
    // Released versions accept a plus sign in memory limits.
    let (number, suffix) = Decimal::split(text.strip_prefix('+').unwrap_or(text))?;
    let mut units = DECIMAL_UNITS.iter().chain(&BINARY_UNITS).chain(&SHORT_UNITS);
    let found = units.find(|(name, _)| name.eq_ignore_ascii_case(suffix.trim()));
    let (_, unit) = *found.ok_or(Cause::Syntax)?;
    let bytes = number.times(unit)?;
    // `1.2GiB` is a reasonable request, whereas `1.2` has lost its unit.
    if unit == 1 && !bytes.is_exact {
        return Err(Cause::Fraction);
    }
    u64::try_from(bytes.value).ok().filter(|bytes| *bytes <= MAX_BYTES).ok_or(Cause::TooLarge)
}

/// Formats a size for people, with one decimal. Units are decimal, except that a whole number of
/// MiB, such as a limit of `4GiB`, has a binary unit.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    let units = if bytes.is_multiple_of(1 << 20) { BINARY_UNITS } else { DECIMAL_UNITS };
    // The margin makes 999,950 bytes `1.0 MB` rather than `1000.0 kB`.
    let is_reached = |(_, unit): &(&str, u64)| bytes >= unit - unit / 20_000;
    let Some((name, unit)) = units.into_iter().find(is_reached) else {
        return format!("{bytes} B");
    };
    let unit = u128::from(unit);
    let tenths = (10 * u128::from(bytes) + unit / 2) / unit;
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}
