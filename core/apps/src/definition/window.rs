//! Maintenance windows: the times at which optional moves may happen.
//!
//! A singleton is unavailable while it moves, and a moved pool instance starts cold. Required moves
//! happen at once at any time: when a machine has died, or an operator drains a node or moves an
//! application. A move that only improves the placement can wait for quiet hours. A window belongs
//! to an application, or to a node, where it covers moves both to and from that node.
//!
//! Times are in UTC, so all machines agree on them and daylight saving time does not repeat an
//! hour.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use quorate_machine::WallTime;
use serde::{Deserialize, Serialize};

use crate::values::ValidationError;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
const WEEK_MS: u64 = 7 * DAY_MS;
/// The weekday of 1 January 1970, a Thursday, counting from Monday as 0.
const THURSDAY: u64 = 3;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// A maintenance window, such as `02:00-04:00` or `sat,sun 22:00-06:00`. A window that extends past
/// midnight belongs to the day on which it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Window {
    /// The weekdays on which the window opens, starting with Monday.
    days: [bool; 7],
    /// The opening time, in milliseconds after midnight.
    begins_ms: u64,
    lasts_ms: u64,
}

impl Window {
    /// Returns the milliseconds until the window opens, or 0 if it is open.
    #[must_use]
    pub fn opens_in_ms(&self, now: WallTime) -> u64 {
        let now = (now.0 + THURSDAY * DAY_MS) % WEEK_MS;
        let wait = |(day, _): (usize, &bool)| {
            let begins = day as u64 * DAY_MS + self.begins_ms;
            let since = (now + WEEK_MS - begins) % WEEK_MS;
            if since < self.lasts_ms { 0 } else { WEEK_MS - since }
        };
        let days = self.days.iter().enumerate().filter(|(_, counts)| **counts);
        days.map(wait).min().unwrap_or(0)
    }
}

fn time(text: &str) -> Option<u64> {
    let (hour, minute) = text.split_once(':')?;
    let number = |text: &str| {
        let digits = text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u64>().ok().filter(|_| digits)
    };
    let (hour, minute) = (number(hour)?, number(minute)?);
    let fits = minute < 60 && (hour < 24 || (hour, minute) == (24, 0));
    fits.then_some((hour * 60 + minute) * MINUTE_MS)
}

fn read(text: &str) -> Option<Window> {
    let (named, hours) = text.trim().rsplit_once(' ').unwrap_or(("", text.trim()));
    let (begins, ends) = hours.split_once('-')?;
    let (begins_ms, ends_ms) = (time(begins)? % DAY_MS, time(ends)?);
    let lasts_ms = (ends_ms + DAY_MS - begins_ms - 1) % DAY_MS + 1;
    let mut days = [named.is_empty(); 7];
    for name in named.split([',', ' ']).filter(|name| !name.is_empty()) {
        days[DAYS.iter().position(|day| *day == name)?] = true;
    }
    Some(Window { days, begins_ms, lasts_ms })
}

impl FromStr for Window {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Window, ValidationError> {
        read(text).ok_or_else(|| {
            ValidationError(format!(
                "`{}` is not a valid window: a window looks like `02:00-04:00` or `sat,sun 22:00-06:00`, in UTC",
                text.escape_debug()
            ))
        })
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.days != [true; 7] {
            let days = DAYS.iter().zip(self.days).filter(|(_, counts)| *counts);
            let days: Vec<&str> = days.map(|(day, _)| *day).collect();
            write!(f, "{} ", days.join(","))?;
        }
        let time = |ms: u64| (ms / MINUTE_MS / 60, ms / MINUTE_MS % 60);
        let ends_ms = self.begins_ms + self.lasts_ms;
        let (begins, ends) = (time(self.begins_ms), time((ends_ms - 1) % DAY_MS + 1));
        write!(f, "{:02}:{:02}-{:02}:{:02}", begins.0, begins.1, ends.0, ends.1)
    }
}

impl TryFrom<String> for Window {
    type Error = ValidationError;
    fn try_from(text: String) -> Result<Window, ValidationError> {
        text.parse()
    }
}

impl From<Window> for String {
    fn from(window: Window) -> String {
        format!("{window}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thursday, 1 January 2026, in milliseconds since the Unix epoch.
    const THURSDAY_MS: u64 = 1_767_225_600_000;

    #[test]
    fn it_opens_on_its_days_and_closes_after_midnight() {
        let hour = 60 * MINUTE_MS;
        let opens = |window: &str, hours: u64| {
            let window: Window = window.parse().unwrap();
            window.opens_in_ms(WallTime(THURSDAY_MS + hours * hour)) / hour
        };
        assert_eq!([0, 2, 3, 4, 23].map(|at| opens("02:00-04:00", at)), [2, 0, 0, 22, 3]);
        assert_eq!([0, 22, 24, 29, 30].map(|at| opens("thu 22:00-06:00", at)), [22, 0, 0, 0, 160]);
        assert_eq!([0, 46, 72].map(|at| opens("sat,sun 22:00-06:00", at)), [70, 24, 0]);
        assert_eq!([0, 13].map(|at| opens("00:00-24:00", at)), [0, 0]);
    }

    #[test]
    fn windows_round_trip_through_text() {
        for text in ["02:00-04:00", "sat,sun 22:00-06:00", "mon 00:00-24:00", "23:00-00:30"] {
            assert_eq!(format!("{}", text.parse::<Window>().unwrap()), text);
        }
        for wrong in
            ["", "2-4", "02:00", "02:00-25:00", "so 02:00-04:00", "02:60-04:00", "+2:00-04:00"]
        {
            assert!(
                wrong.parse::<Window>().unwrap_err().0.contains("not a valid window"),
                "{wrong}"
            );
        }
    }
}
