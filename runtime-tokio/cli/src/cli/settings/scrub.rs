//! The settings of background scrubbing.

use quorate_control::protocol::Failure;
use quorate_core::content::scrub::{MIN_STEP_BYTES, Pace};
use quorate_units::parse_size;

use super::flags::{OFF, Up};
use super::{File, Resolver, Setting, in_file, parse_duration};

const RATE: Setting = Setting {
    name: "scrub_rate",
    variable: "QUORATE_SCRUB_RATE",
    flag: "--scrub-rate",
    default: Some("4MB"),
    check: |text| rate(text).map(|_| text.to_owned()),
};
const EVERY: Setting = Setting {
    name: "scrub_every",
    variable: "QUORATE_SCRUB_EVERY",
    flag: "--scrub-every",
    default: Some("1d"),
    check: |text| match parse_duration(text)?.as_secs() {
        0 => Err("expected at least 1s".to_owned()),
        _ => Ok(text.to_owned()),
    },
};

/// Parses a rate in bytes per second, or `off`.
fn rate(text: &str) -> Result<Option<u64>, String> {
    if text == OFF {
        return Ok(None);
    }
    match parse_size(text.trim_end_matches("/s"))? {
        ..MIN_STEP_BYTES => Err(format!("expected `off`, or at least {}KiB", MIN_STEP_BYTES >> 10)),
        bytes => Ok(Some(bytes)),
    }
}

/// Returns the pace of background passes, unless they are off.
pub(super) fn pace(
    found: &mut Resolver<'_>,
    up: &Up,
    file: &File,
) -> Result<Option<Pace>, Failure> {
    let bytes = found.one(&RATE, up.scrub_rate.clone(), in_file(&file.scrub_rate))?;
    let every = found.one(&EVERY, up.scrub_every.clone(), in_file(&file.scrub_every))?;
    let bytes_per_s = bytes.and_then(|text| rate(&text).ok()?);
    let every = every.and_then(|text| parse_duration(&text).ok()).unwrap_or_default();
    let every_ms = u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
    Ok(bytes_per_s.map(|bytes_per_s| Pace::new(bytes_per_s, every_ms)))
}
