//! Failure reports: the violated property first, then the expected and the actual outcome.

use core::fmt::{Debug, Display};

/// Label of the line that follows the property.
const EXPECTED: &str = "expected: ";
/// Label of the line with the actual outcome, padded to the width of [`EXPECTED`].
const ACTUAL: &str = "actual:   ";
/// Starts the last line of a report, if the run had small limits.
pub(crate) const LIMITS: &str = "\nlimits:   ";
/// Maximum number of characters shown of each value.
const WIDTH_MAX: usize = 100;
/// Number of characters shown before the first difference when the values are truncated.
const CONTEXT: usize = 40;

/// Returns a failure report for two values that should have been equal.
///
/// The first line is the violated `property`. It is followed by the `Debug` text of both values,
/// and by a line that marks their first difference with `^`. Values of more than 100 characters are
/// truncated to the text around that difference, with `…` for the omitted parts.
///
/// A list of two or more bytes is shown as a string if it is printable ASCII that starts with a
/// letter. `Debug` text has no types, so this also applies to other integers in that range. String
/// contents are not changed.
///
/// Only the property is part of a failure's [`Fingerprint`](crate::Fingerprint), so the values may
/// change while a run is shrunk. Give each check its own property.
///
/// ```
/// let report = quorate_sim::mismatch("a read must return the latest write", b"v2", b"v1");
/// let lines: Vec<&str> = report.lines().collect();
/// assert_eq!(lines, [
///     r#"a read must return the latest write"#,
///     r#"expected: "v2""#,
///     r#"actual:   "v1""#,
///     r#"            ^ first difference"#,
/// ]);
/// ```
#[must_use]
pub fn mismatch(
    property: impl Display,
    expected: &(impl Debug + ?Sized),
    actual: &(impl Debug + ?Sized),
) -> String {
    compare(&property, &format!("{expected:?}"), &format!("{actual:?}"))
}

/// Returns a failure report from the violated `property`, and descriptions of what was `expected`
/// and what happened.
///
/// ```
/// let report = quorate_sim::violated("a lock has one holder", "node 1 waits", "it holds the lock");
/// assert_eq!(report, "a lock has one holder\nexpected: node 1 waits\nactual:   it holds the lock");
/// ```
#[must_use]
pub fn violated(property: impl Display, expected: impl Display, actual: impl Display) -> String {
    report(&property, &expected.to_string(), &actual.to_string())
}

/// Checks that two values are equal.
///
/// # Errors
/// The [`mismatch`] of the values.
pub fn require<T: PartialEq + Debug + ?Sized>(
    property: &str,
    expected: &T,
    actual: &T,
) -> Result<(), String> {
    if expected == actual { Ok(()) } else { Err(mismatch(property, expected, actual)) }
}

/// Checks that `holds` is true. `actual` describes the violation otherwise.
///
/// # Errors
/// The report of the [`violated`] property.
pub fn ensure(
    holds: bool,
    property: &str,
    expected: impl Display,
    actual: impl Display,
) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violated(property, expected, actual)) }
}

/// The non-generic part of [`mismatch`], which takes the `Debug` text of both values.
pub(crate) fn compare(property: &dyn Display, expected: &str, actual: &str) -> String {
    let expected: Vec<char> = readable(expected).chars().collect();
    let actual: Vec<char> = readable(actual).chars().collect();
    let common = expected.iter().zip(&actual).take_while(|(a, b)| a == b).count();
    let longest = expected.len().max(actual.len());
    let differs = common < longest;
    let start = if differs && longest > WIDTH_MAX { common.saturating_sub(CONTEXT) } else { 0 };
    let text = report(property, &excerpt(&expected, start), &excerpt(&actual, start));
    if !differs {
        return format!("{text}\n(both values print identically)");
    }
    let indent = " ".repeat(EXPECTED.len() + usize::from(start > 0) + common - start);
    format!("{text}\n{indent}^ first difference")
}

/// Returns a failure report whose expected and actual outcomes are descriptions, not values.
pub(crate) fn report(property: &dyn Display, expected: &str, actual: &str) -> String {
    format!("{property}\n{EXPECTED}{expected}\n{ACTUAL}{actual}")
}

/// Returns the text before the `expected:` line, or `None` if `reason` has no such line.
pub(crate) fn property_of(reason: &str) -> Option<&str> {
    let mut ends = reason.match_indices('\n').map(|(end, _)| end);
    ends.find(|&end| reason[end + 1..].starts_with(EXPECTED)).map(|end| &reason[..end])
}

/// Returns the `Debug` text of `value` on one line, with textual byte lists shown as strings.
pub(crate) fn show(value: &dyn Debug) -> String {
    readable(&format!("{value:?}"))
}

/// Returns at most [`WIDTH_MAX`] characters from index `start`, with `…` where text is omitted.
fn excerpt(text: &[char], start: usize) -> String {
    let end = text.len().min(start + WIDTH_MAX);
    let before = if start > 0 { "…" } else { "" };
    let after = if end < text.len() { "…" } else { "" };
    let excerpt: String = text[start..end].iter().collect();
    format!("{before}{excerpt}{after}")
}

/// Rewrites textual byte lists in `Debug` text as strings, and escapes control characters so that
/// the result is one line.
fn readable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let (mut rest, mut in_string, mut escaped) = (text, false, false);
    while let Some(first) = rest.chars().next() {
        if !in_string {
            if let Some((string, after)) = byte_list(rest) {
                out.push_str(&format!("{string:?}"));
                rest = after;
                continue;
            }
            // A double quote in a character literal does not start a string.
            if let Some(after) = rest.strip_prefix("'\"'") {
                out.push_str("'\"'");
                rest = after;
                continue;
            }
        }
        if first == '"' && !escaped {
            in_string = !in_string;
        }
        escaped = in_string && !escaped && first == '\\';
        if first.is_control() {
            out.extend(first.escape_debug());
        } else {
            out.push(first);
        }
        rest = &rest[first.len_utf8()..];
    }
    out
}

/// Parses a list such as `[107, 49]` at the start of `text`. If the list is two or more printable
/// ASCII bytes and starts with a letter, returns it as a string, with the text that follows it.
fn byte_list(text: &str) -> Option<(String, &str)> {
    let inner = text.strip_prefix('[')?;
    let end = inner.find(|c: char| !matches!(c, '0'..='9' | ',' | ' '))?;
    let after = inner[end..].strip_prefix(']')?;
    let mut string = String::new();
    for number in inner[..end].split(", ") {
        let byte = number.parse::<u8>().ok().filter(|byte| (b' '..=b'~').contains(byte))?;
        string.push(char::from(byte));
    }
    let is_text = string.len() >= 2 && string.starts_with(|c: char| c.is_ascii_alphabetic());
    is_text.then_some((string, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the characters above the `^` in the expected and the actual line.
    fn marked(text: &str) -> [Option<char>; 2] {
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        let column = lines[3].find('^').expect("the last line has a marker");
        [lines[1].chars().nth(column), lines[2].chars().nth(column)]
    }

    #[test]
    fn a_report_has_the_property_both_values_and_a_marker() {
        let text = mismatch("counts must match", &Some(12), &Some(13));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[..3], ["counts must match", "expected: Some(12)", "actual:   Some(13)"]);
        assert_eq!(marked(&text), [Some('2'), Some('3')]);
    }

    #[test]
    fn the_marker_counts_characters_and_can_follow_the_shorter_value() {
        assert_eq!(marked(&mismatch("p", "äöü1", "äöü2")), [Some('1'), Some('2')]);
        assert_eq!(marked(&mismatch("p", &12, &123)), [None, Some('3')]);
    }

    #[test]
    fn long_values_are_truncated_around_the_difference() {
        let padding = "é".repeat(500);
        let text = mismatch("p", &format!("{padding}1{padding}"), &format!("{padding}2{padding}"));
        assert_eq!(marked(&text), [Some('1'), Some('2')]);
        for line in text.lines().skip(1).take(2) {
            let value = &line[EXPECTED.len()..];
            assert!(value.starts_with('…') && value.ends_with('…'), "{text}");
            assert_eq!(value.chars().count(), WIDTH_MAX + 2);
        }
        let text = mismatch("p", "1", &format!("2{padding}"));
        assert_eq!(marked(&text), [Some('1'), Some('2')]);
        assert_eq!(text.matches('…').count(), 1, "{text}");
    }

    #[test]
    fn values_with_the_same_text_get_no_marker() {
        let text = mismatch("p", &1, &1);
        assert_eq!(text, "p\nexpected: 1\nactual:   1\n(both values print identically)");
    }

    #[test]
    fn byte_lists_that_are_text_are_shown_as_strings() {
        assert_eq!(show(&Some(b"k1")), r#"Some("k1")"#);
        assert_eq!(show(&[b"a/b", b"c\"d"]), r#"["a/b", "c\"d"]"#);
        assert_eq!(show(&('"', b"k1")), r#"('"', "k1")"#);
        assert_eq!(show(&("\\", b"k1")), r#"("\\", "k1")"#);
    }

    #[test]
    fn other_lists_and_strings_are_not_changed() {
        for text in ["[]", "[107]", "[1, 2]", "[49, 107]", "[107, 0]", "[107, 300]", "[107, 49"] {
            assert_eq!(readable(text), text);
        }
        for string in ["[107, 49]", "a \" and [107, 49]"] {
            assert_eq!(show(&string), format!("{string:?}"));
        }
    }

    #[test]
    fn a_value_stays_on_one_line() {
        let text = mismatch("p", &format_args!("a\nb"), &format_args!("a\nc"));
        assert_eq!(marked(&text), [Some('b'), Some('c')]);
    }

    #[test]
    fn the_property_is_the_text_before_the_expected_line() {
        assert_eq!(property_of(&mismatch("one\ntwo", &1, &2)), Some("one\ntwo"));
        assert_eq!(property_of("expected: 1\nanother line\n"), None);
    }
}
