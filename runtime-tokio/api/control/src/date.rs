//! Wall-clock time: reading the clock, and formatting and parsing timestamps.

use quorate_core::apps::words::Span;

/// Returns the current time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(since.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since the Unix epoch as a UTC date and time, using the days-to-civil
/// algorithm from Howard Hinnant's *chrono-Compatible Low-Level Date Algorithms*.
pub fn utc(ms: u64) -> String {
    let (days, rest) = (ms / 86_400_000, ms % 86_400_000);
    let shifted = days + 719_468;
    let (era, of_era) = (shifted / 146_097, shifted % 146_097);
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    let (hour, minute, second) = (rest / 3_600_000, rest / 60_000 % 60, rest / 1_000 % 60);
    let ms = rest % 1_000;
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Parses a time into milliseconds since the Unix epoch. Accepts a UTC date and time (`2026-12-21
/// 14:30`, seconds optional), a time of day (`14:30`, meaning its most recent occurrence), or a
/// duration (`10m`, meaning that long ago).
pub fn read(text: &str, now_ms: u64) -> Option<u64> {
    const DAY_MS: u64 = 86_400_000;
    let text = text.trim().trim_end_matches('Z').trim_end_matches("UTC").trim_end();
    if let Ok(ago) = text.parse::<Span>() {
        return now_ms.checked_sub(ago.0);
    }
    let Some((date, time)) = text.split_once([' ', 'T']) else {
        let today = now_ms / DAY_MS * DAY_MS + time_of_day(text)?;
        return if today <= now_ms { Some(today) } else { today.checked_sub(DAY_MS) };
    };
    let mut numbers = date.split('-').map(|part| number(part, 4));
    let (year, month, day) = (numbers.next()??, numbers.next()??, numbers.next()??);
    let is_day =
        (1970..=9999).contains(&year) && (1..=12).contains(&month) && numbers.next().is_none();
    if !is_day || !(1..=31).contains(&day) {
        return None;
    }
    // The inverse of the algorithm in `utc`, from the same paper.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let of_era = year % 400 * 365 + year % 400 / 4 - year % 400 / 100;
    let days = year / 400 * 146_097 + of_era + (153 * month + 2) / 5 + day - 1 - 719_468;
    let at_ms = days * DAY_MS + time_of_day(time)?;
    // Reject dates that do not exist, such as 31 June.
    utc(at_ms).starts_with(date).then_some(at_ms)
}

fn time_of_day(text: &str) -> Option<u64> {
    let mut parts = text.splitn(3, ':');
    let (hour, minute) = (number(parts.next()?, 2)?, number(parts.next()?, 2)?);
    let (second, rest) = match parts.next().map(|part| part.split_once('.').unwrap_or((part, ""))) {
        Some((second, rest)) => (number(second, 2)?, rest),
        None => (0, ""),
    };
    let ms = if rest.is_empty() { 0 } else { number(&format!("{rest:0<3}"), 3)? };
    let fits = hour < 24 && minute < 60 && second < 60;
    fits.then_some(hour * 3_600_000 + minute * 60_000 + second * 1_000 + ms)
}

/// Parses a decimal number of at most `most` digits.
fn number(text: &str, most: usize) -> Option<u64> {
    let digits = (1..=most).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits)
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
