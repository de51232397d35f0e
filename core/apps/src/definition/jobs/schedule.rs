//! Schedules in cron's syntax.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::ops::RangeInclusive;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::values::{ValidationError, as_text};

const SHORTHANDS: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const DAYS_IN_MONTH: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
const MINUTES_PER_DAY: i64 = 24 * 60;
/// The largest change of a time zone's offset that counts as daylight saving, in minutes.
const MAX_SHIFT: i64 = 180;

/// A schedule of five fields: minute, hour, day of the month, month and day of the week.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule {
    text: String,
    /// For each field, one bit per value.
    fields: [u64; 5],
    /// Whether either field of days suffices. As in cron, that is so if neither begins with `*`.
    either_day: bool,
    /// Whether it runs in every hour, or its minute or hour begins with `*`.
    follows_clock: bool,
}

as_text! { Schedule }

impl Schedule {
    /// Returns whether an occurrence falls on `minute`, counted from the Unix epoch. `offset` returns the
    /// minutes by which local time is ahead at a given minute.
    ///
    /// As in cron, a time that a change of the clocks skips occurs right after it, and a time that it
    /// repeats occurs once. A schedule with `*` for its minute or hour just follows the clock.
    #[must_use]
    pub fn occurs_at(&self, minute: i64, offset: &dyn Fn(i64) -> i64) -> bool {
        let local = minute + offset(minute);
        if self.follows_clock {
            return self.matches(local);
        }
        let set_back = offset(minute - MAX_SHIFT) - offset(minute);
        let is_repeated = set_back > 0 && offset(minute - set_back) != offset(minute);
        let skipped = (offset(minute) - offset(minute - 1)).max(0);
        !is_repeated && (local - skipped..=local).any(|local| self.matches(local))
    }

    fn matches(&self, local: i64) -> bool {
        let days = local.div_euclid(MINUTES_PER_DAY);
        let minute = local.rem_euclid(MINUTES_PER_DAY);
        let (month, day) = month_and_day(days);
        let has = |field: usize, value: i64| self.fields[field] >> value & 1 == 1;
        // The epoch was a Thursday.
        let by_weekday = has(4, (days + 4).rem_euclid(7));
        let is_day =
            if self.either_day { has(2, day) || by_weekday } else { has(2, day) && by_weekday };
        has(0, minute % 60) && has(1, minute / 60) && has(3, month) && is_day
    }
}

/// Converts days since the epoch. Years are counted from March, so that a leap day comes last.
fn month_and_day(days: i64) -> (i64, i64) {
    let of_era = (days + 719_468).rem_euclid(146_097);
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    ((month + 2) % 12 + 1, of_year - (153 * month + 2) / 5 + 1)
}

fn parse_field(text: &str, range: RangeInclusive<u32>, names: &[&str]) -> Option<u64> {
    let value = |text: &str| {
        let named = range.clone().zip(names).find(|(_, name)| name.eq_ignore_ascii_case(text));
        named.map(|(value, _)| value).or(text.parse().ok()).filter(|value| range.contains(value))
    };
    let mut bits = 0;
    for part in text.split(',') {
        let (span, step) = part.split_once('/').unwrap_or((part, "1"));
        let step = step.parse::<u32>().ok().filter(|step| (1..=range.end() + 1).contains(step))?;
        let values = match span.split_once('-') {
            Some((first, last)) if last.eq_ignore_ascii_case("sun") && value(first)? > 0 => {
                value(first)?..=value("7")?
            }
            Some((first, last)) => value(first)?..=value(last)?,
            None if span == "*" => range.clone(),
            None if span != part => value(span)?..=*range.end(),
            None => value(span)?..=value(span)?,
        };
        bits |= values.step_by(step as usize).map(|value| 1 << value).reduce(|a: u64, b| a | b)?;
    }
    Some(bits)
}

impl FromStr for Schedule {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Schedule, ValidationError> {
        let wrong = |why: &str| {
            ValidationError(format!("`{}` is not a valid schedule: {why}", text.escape_debug()))
        };
        let shorthand = SHORTHANDS.iter().find(|(name, _)| *name == text.trim());
        let words: Vec<&str> =
            shorthand.map_or(text, |(_, long)| long).split_whitespace().collect();
        let [minute, hour, day, month, weekday] = words[..] else {
            return Err(wrong(
                "give the minute, hour, day, month and day of the week, as in \"30 3 * * *\"",
            ));
        };
        let field = |name: &str, text: &str, range: RangeInclusive<u32>, names: &[&str]| {
            let is_known = |word: &str| {
                word.bytes().all(|byte| byte.is_ascii_digit())
                    || names.iter().any(|name| name.eq_ignore_ascii_case(word))
            };
            let why = match text.split(['*', ',', '-', '/']).find(|word| !is_known(word)) {
                Some(word) => format!(
                    "`{}` is not supported for the {name}: use `*` or numbers{}",
                    word.escape_debug(),
                    names.get(1).map_or_default(|it| format!(", or three letters as in `{it}`"))
                ),
                None => format!(
                    "the {name} and its step must be in {} to {}, and a range must ascend",
                    range.start(),
                    range.end()
                ),
            };
            parse_field(text, range, names).ok_or_else(|| wrong(&why))
        };
        let mut fields = [
            field("minute", minute, 0..=59, &[])?,
            field("hour", hour, 0..=23, &[])?,
            field("day", day, 1..=31, &[])?,
            field("month", month, 1..=12, &MONTHS)?,
            field("day of the week", weekday, 0..=7, &WEEKDAYS)?,
        ];
        // Sunday is both 0 and 7.
        fields[4] |= fields[4] >> 7;
        let either_day = !day.starts_with('*') && !weekday.starts_with('*');
        let mut months = (1..).zip(DAYS_IN_MONTH).filter(|(month, _)| fields[3] >> month & 1 == 1);
        if !either_day && !months.any(|(_, days): (u32, _)| fields[2].trailing_zeros() <= days) {
            return Err(wrong("that month has no such day"));
        }
        let follows_clock =
            fields[1].count_ones() == 24 || minute.starts_with('*') || hour.starts_with('*');
        Ok(Schedule { text: text.trim().into(), fields, either_day, follows_clock })
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 2024-01-01 00:00 UTC. That year has a leap day.
    const NEW_YEAR: i64 = 19_723 * MINUTES_PER_DAY;

    fn occurrences(text: &str, days: i64, offset: &dyn Fn(i64) -> i64) -> Vec<i64> {
        let schedule: Schedule = text.parse().unwrap();
        let minutes = 0..days * MINUTES_PER_DAY;
        minutes.filter(|minute| schedule.occurs_at(NEW_YEAR + minute, offset)).collect()
    }

    #[test]
    fn schedules_occur_as_in_cron() {
        let days = |text| {
            let all = occurrences(text, 62, &|_| 0);
            all.iter().map(|minute| minute / MINUTES_PER_DAY).collect::<Vec<_>>()
        };
        assert_eq!(days("@monthly"), [0, 31, 60]);
        assert_eq!(days("0 12 29 FEB *"), [59]);
        assert_eq!(days("0 0 * 1 sat-sun")[..3], [5, 6, 12]);
        assert_eq!(days("0 0 * * 7"), days("@weekly"));
        assert_eq!(days("0 0 * * SUN-sun"), days("@weekly"));
        assert_eq!(days("0 0 2 1 fri"), [1, 4, 11, 18, 25]);
        assert_eq!(occurrences("5/20 1-3/2 * * *", 1, &|_| 0), [65, 85, 105, 185, 205, 225]);
    }

    #[test]
    fn a_change_of_the_clocks_neither_skips_nor_repeats_a_daily_job() {
        let forward = |minute| if minute < NEW_YEAR + 60 { 60 } else { 120 };
        assert_eq!(occurrences("30 2 * * *", 1, &forward), [60]);
        let back = |minute| if minute < NEW_YEAR + 60 { 120 } else { 60 };
        assert_eq!(occurrences("30 2 * * *", 1, &back), [30]);
        assert_eq!(occurrences("30 * * * *", 1, &back).len(), 24);
        assert_eq!(occurrences("*/30 2 * * *", 1, &back), [0, 30, 60, 90]);
    }

    #[test]
    fn a_word_of_another_dialect_is_named() {
        for (text, word) in
            [("0 0 ? * *", "`?`"), ("0 0 L * *", "`L`"), ("0 0 * * friday", "`mon`")]
        {
            assert!(text.parse::<Schedule>().unwrap_err().0.contains(word), "{text}");
        }
    }

    #[test]
    fn a_schedule_that_would_never_occur_is_refused() {
        for text in [
            "",
            "* * * *",
            "* * * * * *",
            "60 * * * *",
            "*/0 * * * *",
            "*/90 * * * *",
            "5-1 * * * *",
            "0 0 30 2 *",
            "@reboot",
        ] {
            assert!(text.parse::<Schedule>().is_err(), "{text}");
        }
    }
}
