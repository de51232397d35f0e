//! Durations.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use crate::decimal::{Decimal, Product, is_numeric};
use crate::error::{Cause, ParseError, Quantity};

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
const NANOS_PER_MS: u64 = 1_000_000;

/// Parses a duration such as `500ms`, `1.5s` or `1h30m` into milliseconds. It also reads what
/// [`format_millis`] writes.
///
/// # Errors
///
/// Fails if the text is malformed, or is not a whole number of milliseconds that fits a `u64`.
pub fn parse_millis(text: &str) -> Result<u64, ParseError> {
    sum_of_terms(text).and_then(whole_millis).map_err(|cause| error(text, cause))
}

/// Like [`parse_millis`], but a number without a unit means seconds.
///
/// # Errors
///
/// Fails as [`parse_millis`] does.
pub fn parse_millis_or_seconds(text: &str) -> Result<u64, ParseError> {
    let nanos = match Decimal::split(text) {
        Ok((seconds, "")) => seconds.times(SECOND_MS * NANOS_PER_MS),
        _ => sum_of_terms(text),
    };
    nanos.and_then(whole_millis).map_err(|cause| error(text, cause))
}

/// Like [`parse_millis`], but as lenient as Go: `0` needs no unit, and the result is rounded down
/// to nanoseconds.
///
/// # Errors
///
/// Fails if the text is malformed or too large.
pub fn parse_go_duration(text: &str) -> Result<Duration, ParseError> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let nanos = sum_of_terms(text).map_err(|cause| error(text, cause))?.value;
    if nanos > Duration::MAX.as_nanos() {
        return Err(error(text, Cause::TooLarge));
    }
    Ok(Duration::from_nanos_u128(nanos))
}

fn error(text: &str, cause: Cause) -> ParseError {
    ParseError::new(text, Quantity::Duration, cause)
}

/// Adds up one or more numbers with their units, in nanoseconds.
fn sum_of_terms(mut text: &str) -> Result<Product, Cause> {
    let mut sum = Product { value: 0, is_exact: true };
    loop {
        let (number, remainder) = Decimal::split(text)?;
        let unit_end = remainder.find(is_numeric).unwrap_or(remainder.len());
        let term = number.times(unit_nanos(remainder[..unit_end].trim_matches(' '))?)?;
        sum.value = sum.value.checked_add(term.value).ok_or(Cause::TooLarge)?;
        sum.is_exact &= term.is_exact;
        text = &remainder[unit_end..];
        if text.is_empty() {
            return Ok(sum);
        }
    }
}

fn unit_nanos(unit: &str) -> Result<u64, Cause> {
    match unit {
        "ns" => Ok(1),
        // Go accepts both the micro sign and the Greek letter.
        "us" | "\u{b5}s" | "\u{3bc}s" => Ok(1_000),
        "ms" => Ok(NANOS_PER_MS),
        "s" => Ok(SECOND_MS * NANOS_PER_MS),
        "m" | "min" => Ok(MINUTE_MS * NANOS_PER_MS),
        "h" => Ok(HOUR_MS * NANOS_PER_MS),
        "d" | "day" | "days" => Ok(DAY_MS * NANOS_PER_MS),
        "w" => Ok(7 * DAY_MS * NANOS_PER_MS),
        _ => Err(Cause::Syntax),
    }
}

fn whole_millis(nanos: Product) -> Result<u64, Cause> {
    let unit = u128::from(NANOS_PER_MS);
    if !nanos.is_exact || !nanos.value.is_multiple_of(unit) {
        return Err(Cause::Fraction);
    }
    u64::try_from(nanos.value / unit).map_err(|_| Cause::TooLarge)
}

/// Formats milliseconds without loss, for values that are stored or typed again. The result is a
/// whole number of `h`, `m`, `s` or `ms`, because every released version reads that.
#[must_use]
pub fn format_millis_exact(ms: u64) -> String {
    let units = [("h", HOUR_MS), ("m", MINUTE_MS), ("s", SECOND_MS)];
    match units.into_iter().find(|(_, unit)| ms > 0 && ms.is_multiple_of(*unit)) {
        Some((name, unit)) => format!("{}{name}", ms / unit),
        None => format!("{ms}ms"),
    }
}

/// Formats milliseconds for people, rounded down to at most two units: `2.5 s`, `3 h 20 min`.
#[must_use]
pub fn format_millis(ms: u64) -> String {
    let two_units = |(major_name, major): (&str, u64), (minor_name, minor): (&str, u64)| match ms
        % major
        / minor
    {
        0 => format!("{} {major_name}", ms / major),
        remainder => format!("{} {major_name} {remainder} {minor_name}", ms / major),
    };
    match ms {
        1..SECOND_MS => format!("{ms} ms"),
        0 | SECOND_MS..MINUTE_MS => match ms % SECOND_MS / 100 {
            0 => format!("{} s", ms / SECOND_MS),
            tenths => format!("{}.{tenths} s", ms / SECOND_MS),
        },
        MINUTE_MS..HOUR_MS => two_units(("min", MINUTE_MS), ("s", SECOND_MS)),
        _ if ms < 2 * DAY_MS => two_units(("h", HOUR_MS), ("min", MINUTE_MS)),
        _ => two_units(("days", DAY_MS), ("h", HOUR_MS)),
    }
}
