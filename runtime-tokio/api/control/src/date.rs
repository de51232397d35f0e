//! Wall-clock time: reading the clock, and formatting and parsing timestamps.

use chrono::{DateTime, NaiveDate, NaiveTime, Timelike, Utc};
use quorate_units::parse_millis;

/// Returns the current time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since = quorate_platform::sys::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since the Unix epoch as a UTC date and time.
pub fn utc(ms: u64) -> String {
    date_time(ms).format("%Y-%m-%d %H:%M:%S%.3fZ").to_string()
}

/// Saturates, because a peer's clock may show any time.
fn date_time(ms: u64) -> DateTime<Utc> {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC)
}

/// Parses a time into milliseconds since the Unix epoch. Accepts a UTC date and time (`2026-12-21
/// 14:30`, seconds optional), one with an offset (RFC 3339), a time of day (`14:30`, meaning its most recent occurrence), or a
/// duration (`10m`, meaning that long ago).
pub fn read(text: &str, now_ms: u64) -> Option<u64> {
    if let Ok(at) = DateTime::parse_from_rfc3339(text.trim()) {
        return at.timestamp_millis().try_into().ok();
    }
    let text = text.trim().trim_end_matches('Z').trim_end_matches("UTC").trim_end();
    if let Ok(ago_ms) = parse_millis(text) {
        return now_ms.checked_sub(ago_ms);
    }
    let at = match text.split_once([' ', 'T']) {
        Some((date, time)) => calendar_date(date)?.and_time(time_of_day(time)?),
        None => {
            let now = date_time(now_ms).naive_utc();
            let time = time_of_day(text)?;
            let date = if time <= now.time() { now.date() } else { now.date().pred_opt()? };
            date.and_time(time)
        }
    };
    at.and_utc().timestamp_millis().try_into().ok()
}

/// Accepts only the zero-padded form, which is also the name of a day's audit file.
fn calendar_date(text: &str) -> Option<NaiveDate> {
    text.parse().ok().filter(|date: &NaiveDate| date.to_string() == text)
}

fn time_of_day(text: &str) -> Option<NaiveTime> {
    let time: NaiveTime = text.strip_suffix('.').unwrap_or(text).parse().ok()?;
    // Unix time has no leap seconds.
    (time.nanosecond() < 1_000_000_000).then_some(time)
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
        for wrong in
            ["", "2001-02-29 00:00", "2026-13-01 00:00", "2026-01-01", "24:00", "1:2:3:4", "x"]
        {
            assert_eq!(same(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn dates_match_the_calendar() {
        assert_eq!(utc(0), "1970-01-01 00:00:00.000Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00.000Z");
        assert_eq!(utc(1_767_225_599_999), "2025-12-31 23:59:59.999Z");
    }
}
