use alloc::format;
use alloc::string::ToString;
use core::time::Duration;

use super::*;

const MALFORMED: &str = ": expected a number";
const TOO_LARGE: &str = "too large";
const FRACTION: &str = "not a whole number";

#[track_caller]
fn assert_refused(result: Result<u64, ParseError>, text: &str, cause: &str) {
    let message = result.expect_err(text).to_string();
    assert!(message.starts_with(&format!("`{text}` is not a valid")), "{message}");
    assert!(message.contains(cause) && message.contains("as in 500"), "{message}");
}

#[test]
fn durations_are_parsed() {
    for (text, ms) in [
        ("0s", 0),
        ("500ms", 500),
        ("007s", 7_000),
        ("2m", 120_000),
        ("1h", 3_600_000),
        ("7d", 604_800_000),
        ("1w", 604_800_000),
        ("1.5s", 1_500),
        (".25m", 15_000),
        ("0.001s", 1),
        ("1.5000000000000000000000000000000000000000000d", 129_600_000),
        ("1h30m", 5_400_000),
        ("1d1h1m1s1ms", 90_061_001),
        ("1 h 30 min", 5_400_000),
        ("1 day", 86_400_000),
        ("2000us", 2),
        ("18446744073709551615ms", u64::MAX),
    ] {
        assert_eq!(parse_millis(text), Ok(ms), "{text}");
        assert_eq!(parse_millis_or_seconds(text), Ok(ms), "{text}");
        assert_eq!(parse_go_duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
}

#[test]
fn invalid_durations_are_refused() {
    for (cause, texts) in [
        (MALFORMED, &["", "s", ".s", "-1s", "+1s", "3 0s", "1m30", "1..5s", "1.2.3s"][..]),
        (MALFORMED, &["NaN", "NaNs", "infs", "1e3s", "1M", "1S", "1y", "10 minutes", "٣s"]),
        (TOO_LARGE, &["99999999999999999999s", "9999999999999999h", "18446744073709551615ms1ms"]),
        (FRACTION, &["0.5ms", "1.0001s", "1us", "1.00000000000000000000001s"]),
    ] {
        for text in texts {
            assert_refused(parse_millis(text), text, cause);
            assert_refused(parse_millis_or_seconds(text), text, cause);
        }
    }
}

#[test]
fn a_duration_without_a_unit_is_accepted_only_on_request() {
    for (text, ms) in [("0", 0), ("7", 7_000), ("1.5", 1_500)] {
        assert_eq!(parse_millis_or_seconds(text), Ok(ms));
        assert_refused(parse_millis(text), text, MALFORMED);
    }
}

#[test]
fn go_durations_have_nanoseconds() {
    for (text, nanos) in
        [("0", 0), ("1ns", 1), ("1.5\u{b5}s", 1_500), ("1.0000000019s", 1_000_000_001)]
    {
        assert_eq!(parse_go_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
    }
    for text in ["", "5", "-1s", "18446744073709551615h"] {
        assert!(parse_go_duration(text).is_err(), "{text}");
    }
}

#[test]
fn durations_are_formatted() {
    for (ms, exact, readable) in [
        (0, "0ms", "0 s"),
        (999, "999ms", "999 ms"),
        (3_000, "3s", "3 s"),
        (3_250, "3250ms", "3.2 s"),
        (90_000, "90s", "1 min 30 s"),
        (900_000, "15m", "15 min"),
        (5_400_000, "90m", "1 h 30 min"),
        (86_400_000, "24h", "24 h"),
        (604_800_000, "168h", "7 days"),
        (u64::MAX, "18446744073709551615ms", "213503982334 days 14 h"),
    ] {
        assert_eq!(format_millis_exact(ms), exact);
        assert_eq!(parse_millis(exact), Ok(ms));
        assert_eq!(format_millis(ms), readable);
        assert_eq!(parse_millis(readable).map(format_millis).as_deref(), Ok(readable));
    }
}

#[test]
fn sizes_are_parsed() {
    for (text, bytes) in [
        ("0", 0),
        ("7", 7),
        ("7b", 7),
        ("1kib", 1_024),
        ("4k", 4_096),
        ("512MB", 512_000_000),
        ("512MiB", 512 << 20),
        ("512M", 512 << 20),
        ("+512M", 512 << 20),
        ("25 gb ", 25_000_000_000),
        ("2T", 2 << 40),
        ("1.5GB", 1_500_000_000),
        ("1.5GiB", 3 << 29),
        ("0.1KiB", 102),
        ("1048576TiB", 1 << 60),
    ] {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
}

#[test]
fn invalid_sizes_are_refused() {
    for (cause, texts) in [
        (
            MALFORMED,
            &["", "GB", ".GB", "-1GB", "NaN", "inf", "1e3", "1,5GB", "1 meter", "1G1M"][..],
        ),
        (
            TOO_LARGE,
            &["9999999TB", "1048576.1TiB", "18446744073709551615T", "99999999999999999999"],
        ),
        (FRACTION, &["1.5", "0.5B"]),
    ] {
        for text in texts {
            assert_refused(parse_size(text), text, cause);
        }
    }
}

#[test]
fn sizes_are_formatted() {
    for (bytes, text) in [
        (0, "0 B"),
        (999, "999 B"),
        (1_000, "1.0 kB"),
        (999_949, "999.9 kB"),
        (999_950, "1.0 MB"),
        (25_000_000_000, "25.0 GB"),
        (4_294_967_297, "4.3 GB"),
        (4 << 30, "4.0 GiB"),
        (3 << 29, "1.5 GiB"),
        (512 << 20, "512.0 MiB"),
        (u64::MAX, "18446744.1 TB"),
    ] {
        assert_eq!(format_size(bytes), text);
        assert!(parse_size(text).is_ok() || bytes > 1 << 60, "{text} can be typed");
    }
}
