//! Wall-clock time: reading the clock, and formatting and parsing timestamps.

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::Offset;
use quorate_units::parse_millis;

/// Returns the current time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since = quorate_platform::sys::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since the Unix epoch as a UTC date and time.
pub fn utc(ms: u64) -> String {
    timestamp(ms).strftime("%Y-%m-%d %H:%M:%S%.3fZ").to_string()
}

/// Saturates, because a peer's clock may show any time.
fn timestamp(ms: u64) -> Timestamp {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX)
}

/// Why a text is not a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimeError {
    /// It has none of the accepted forms.
    #[error(
        "expected a time such as \"2026-12-21 14:30\" or 14:30:05, in UTC or with a date and an \
         offset such as +02:00, or an age such as 10m"
    )]
    Syntax,
    /// A part of it is too large.
    #[error("the calendar has no such date or time of day")]
    OutOfRange,
    /// It precedes the Unix epoch.
    #[error("it is before 1970")]
    TooEarly,
}

impl From<jiff::Error> for TimeError {
    fn from(error: jiff::Error) -> TimeError {
        if error.is_range() { TimeError::OutOfRange } else { TimeError::Syntax }
    }
}

/// Parses a time into milliseconds since the Unix epoch. Accepts a date with an optional time and
/// offset (`2026-12-21 14:30`, UTC by default), a time of day (`14:30`, meaning its most recent
/// occurrence), or a duration (`10m`, meaning that long ago).
pub fn read(text: &str, now_ms: u64) -> Option<u64> {
    parse(text, now_ms).ok()
}

/// Like [`read`], with the cause of a failure.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, TimeError> {
    let text = text.trim().trim_end_matches(['Z', 'z']).trim_end_matches("UTC").trim_end();
    if let Ok(ago_ms) = parse_millis(text) {
        return now_ms.checked_sub(ago_ms).ok_or(TimeError::TooEarly);
    }

    let (local, offset) = match text.split_once([' ', 'T', 't']) {
        Some((date, time)) => {
            let (time, offset) = time.split_at(time.find(['+', '-']).unwrap_or(time.len()));
            (calendar_date(date)?.to_datetime(time_of_day(time.trim_end())?), offset)
        }
        None if text.contains('-') => (calendar_date(text)?.to_datetime(Time::midnight()), ""),
        None => {
            let now = Offset::UTC.to_datetime(timestamp(now_ms));
            let time = time_of_day(text)?;
            let date = if time <= now.time() { now.date() } else { now.date().yesterday()? };
            (date.to_datetime(time), "")
        }
    };

    let offset = if offset.is_empty() { "Z" } else { offset };
    let at: Timestamp = format!("{local}{offset}").parse()?;
    at.as_millisecond().try_into().map_err(|_| TimeError::TooEarly)
}

/// Accepts only the zero-padded form, which is also the name of a day's audit file.
fn calendar_date(text: &str) -> Result<Date, TimeError> {
    let date = Date::strptime("%Y-%m-%d", text)?;
    if date.to_string() == text { Ok(date) } else { Err(TimeError::Syntax) }
}

fn time_of_day(text: &str) -> Result<Time, TimeError> {
    let has_seconds = text.matches(':').count() > 1;
    let format = if has_seconds { "%H:%M:%S%.f" } else { "%H:%M" };
    Ok(Time::strptime(format, text.strip_suffix('.').unwrap_or(text))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_in_all_formats() {
        let now = 1_767_225_599_999;
        let same = |text: &str| read(text, now);
        assert_eq!(same(&utc(now)), Some(now));
        assert_eq!(same("2000-02-29 00:00"), Some(951_782_400_000));
        assert_eq!(same("2000-02-29T00:00:01Z"), Some(951_782_401_000));
        assert_eq!(same("2000-02-29T02:00:01+02:00"), Some(951_782_401_000));
        assert_eq!(same("1970-01-01 00:00:00 UTC"), Some(0));
        assert_eq!((same("23:59"), read("00:01", 30_000)), (Some(now - 59_999), None));
        assert_eq!(read("00:01", 86_400_000 + 30_000), Some(60_000));
        assert_eq!(same("10m"), Some(now - 600_000));
        assert_eq!(same("2000-02-29"), Some(951_782_400_000));
        for offset in ["T02:00:00+0200", " 02:00:00 +02:00", " 02:00+02", " 05:30:00.000+05:30"] {
            assert_eq!(same(&format!("2000-02-29{offset}")), Some(951_782_400_000), "{offset}");
        }
        assert_eq!(same("2000-02-28 19:00 -05"), Some(951_782_400_000));
    }

    #[test]
    fn a_refused_time_has_its_cause() {
        for (cause, texts) in [
            (TimeError::Syntax, &["", "x", "1:2:3:4", "14:30+02", "2026-01-01 00:00 CET"][..]),
            (TimeError::OutOfRange, &["2001-02-29 00:00", "2026-13-01", "24:00"]),
            (TimeError::TooEarly, &["99999d", "1969-12-31", "1970-01-01 00:00+01"]),
        ] {
            for text in texts {
                assert_eq!(parse(text, 1_767_225_599_999), Err(cause), "{text}");
            }
        }
    }

    #[test]
    fn dates_match_the_calendar() {
        assert_eq!(utc(0), "1970-01-01 00:00:00.000Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00.000Z");
        assert_eq!(utc(1_767_225_599_999), "2025-12-31 23:59:59.999Z");
    }
}
