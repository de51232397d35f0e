//! The bounds within which the election timeout follows the network.

use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::node::cluster::TimingBounds;

use super::flags::Up;
use super::{File, Resolver, Setting, in_file, parse_duration};

const MIN: Setting = Setting {
    name: "min_election_timeout",
    variable: "QUORATE_MIN_ELECTION_TIMEOUT",
    flag: "--min-election-timeout",
    default: Some("240ms"),
    check: |text| micros(text).map(|_| text.to_owned()),
};
const MAX: Setting = Setting {
    name: "max_election_timeout",
    variable: "QUORATE_MAX_ELECTION_TIMEOUT",
    flag: "--max-election-timeout",
    default: Some("3s"),
    check: |text| micros(text).map(|_| text.to_owned()),
};

fn micros(text: &str) -> Result<u64, String> {
    let (least, most) = (TimingBounds::MIN_US, TimingBounds::MAX_US);
    let time_us = u64::try_from(parse_duration(text)?.as_micros()).ok();
    let expected = || format!("expected {}ms to {}s", least / 1_000, most / 1_000_000);
    time_us.filter(|time_us| (least..=most).contains(time_us)).ok_or_else(expected)
}

pub(super) fn bounds(
    found: &mut Resolver<'_>,
    up: &Up,
    file: &File,
) -> Result<TimingBounds, Failure> {
    let min =
        found.one(&MIN, up.min_election_timeout.clone(), in_file(&file.min_election_timeout))?;
    let max =
        found.one(&MAX, up.max_election_timeout.clone(), in_file(&file.max_election_timeout))?;
    let [min, max] = [min, max].map(Option::unwrap_or_default);
    let bounds = micros(&min).ok().zip(micros(&max).ok());
    bounds.and_then(|(min_us, max_us)| TimingBounds::new(min_us, max_us)).ok_or_else(|| {
        Failure::new(Code::Usage, format!("{} `{min}` is above {} `{max}`", MIN.name, MAX.name))
    })
}
