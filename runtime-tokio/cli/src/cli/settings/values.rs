//! The parsers of settings' values.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(super) use quorate_control::mirror::parse_quota as quota;
use quorate_control::names;
use quorate_control::protocol::Failure;
use quorate_core::audit::MAX_RETENTION_DAYS;
use quorate_core::content::scrub::MIN_STEP_BYTES;
use quorate_core::mux::upload::MIN_BYTES_PER_S;
use quorate_core::providers::LIFE_RANGE_MS;
use quorate_http::Origins;
use quorate_runtime_tokio::node::cluster::TimingBounds;
use quorate_runtime_tokio::rollout::settings::parse_duration;

pub(super) use crate::cli::backup::retention;
use crate::cli::etcd::EtcdUrl;
use crate::cli::log::Format;

/// The value that disables a listener or a task.
pub(in crate::cli) const OFF: &str = "off";
/// Minimum size of the flight recorder, in bytes.
const MIN_RECORDER_BYTES: u64 = 100_000;
/// Maximum number of voters that `--bootstrap` starts with.
const MAX_BOOTSTRAP: usize = 7;

#[expect(clippy::unnecessary_wraps, reason = "it is one of the parsers")]
pub(super) fn text(text: &str) -> Result<String, Failure> {
    Ok(text.to_owned())
}

pub(super) fn size(text: &str) -> Result<u64, Failure> {
    quorate_units::parse_size(text).map_err(Failure::usage)
}

pub(super) fn duration(text: &str) -> Result<Duration, Failure> {
    parse_duration(text).map_err(Failure::usage)
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn interval(text: &str) -> Result<Duration, Failure> {
    let every = duration(text)?;
    if every < Duration::from_secs(1) {
        Err(Failure::usage("the minimum is one second"))
    } else {
        Ok(every)
    }
}

pub(super) fn audit_retention(text: &str) -> Result<Duration, Failure> {
    let time = duration(text)?;
    match time.as_secs() / 86_400 {
        1..=MAX_RETENTION_DAYS => Ok(time),
        _ => Err(Failure::usage(format!("expected 1d to {MAX_RETENTION_DAYS}d"))),
    }
}

pub(super) fn provider_ttl(text: &str) -> Result<Duration, Failure> {
    let ttl = Some(duration(text)?).filter(|ttl| LIFE_RANGE_MS.contains(&millis(*ttl)));
    ttl.ok_or_else(|| Failure::usage(format!("`{text}` is not between 1m and 24h")))
}

pub(super) fn election_timeout_us(text: &str) -> Result<u64, Failure> {
    let bounds = TimingBounds::MIN_US..=TimingBounds::MAX_US;
    let time_us = u64::try_from(duration(text)?.as_micros()).ok();
    let expected =
        format!("expected {}ms to {}s", bounds.start() / 1_000, bounds.end() / 1_000_000);
    time_us.filter(|time_us| bounds.contains(time_us)).ok_or_else(|| Failure::usage(expected))
}

/// Parses a rate in bytes per second.
pub(super) fn upload_rate(text: &str) -> Result<u64, Failure> {
    match size(text.trim_end_matches("/s"))? {
        ..MIN_BYTES_PER_S => Err(Failure::usage(format!(
            "the minimum is {} kB per second; below that, heartbeats would not reach peers in time",
            MIN_BYTES_PER_S / 1_000
        ))),
        bytes => Ok(bytes),
    }
}

/// Parses a rate in bytes per second, or `off`.
pub(super) fn scrub_rate(text: &str) -> Result<Option<u64>, Failure> {
    match (text != OFF).then(|| size(text.trim_end_matches("/s"))).transpose()? {
        Some(..MIN_STEP_BYTES) => {
            Err(Failure::usage(format!("expected `off`, or at least {}KiB", MIN_STEP_BYTES >> 10)))
        }
        bytes => Ok(bytes),
    }
}

/// Parses the flight recorder's size, or `off`.
pub(super) fn recorder_limit(text: &str) -> Result<Option<u64>, Failure> {
    match (text != OFF).then(|| size(text)).transpose()? {
        Some(..MIN_RECORDER_BYTES) => Err(Failure::usage(format!(
            "expected `off`, or at least {}kB",
            MIN_RECORDER_BYTES / 1_000
        ))),
        bytes => Ok(bytes),
    }
}

pub(super) fn voter_count(text: &str) -> Result<usize, Failure> {
    let count = text.parse().ok().filter(|count| (1..=MAX_BOOTSTRAP).contains(count));
    count.ok_or_else(|| {
        Failure::usage(format!("it must be a number of hosts from 1 to {MAX_BOOTSTRAP}"))
    })
}

pub(super) fn priority(text: &str) -> Result<u8, Failure> {
    text.parse().map_err(|_| Failure::usage("it must be a priority from 0 to 255"))
}

pub(super) fn node_name(name: &str) -> Result<String, Failure> {
    names::validate(name).map(|()| name.to_owned())
}

pub(super) fn only_token(text: &str) -> Result<(), Failure> {
    match text {
        "token" => Ok(()),
        _ => Err(Failure::usage(
            "every HTTP client needs a token: remove this setting, and give the clients that had \
             none a token from `quorate token create`",
        )),
    }
}

pub(super) fn needs_tokens(text: &str) -> Result<bool, Failure> {
    match text {
        "token" | "none" => Ok(text == "token"),
        _ => Err(Failure::usage("expected `token` or `none`")),
    }
}

pub(super) fn log_format(text: &str) -> Result<Format, Failure> {
    text.parse()
}

pub(super) fn origin(text: &str) -> Result<String, Failure> {
    Origins::parse(&[text.to_owned()]).map(|_| text.to_owned()).map_err(Failure::usage)
}

pub(super) fn bucket(url: &str) -> Result<String, Failure> {
    crate::cli::bucket::check(url).map(|()| url.to_owned())
}

pub(super) fn registry_url(text: &str) -> Result<(String, EtcdUrl), Failure> {
    Ok((text.to_owned(), EtcdUrl::parse(text)?))
}

pub(super) fn client_url(text: &str) -> Result<String, Failure> {
    let address = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let address = address
        .ok_or_else(|| Failure::usage("expected a URL such as https://db1.example.org:2379"))?;
    host_and_port(address).map(|_| text.to_owned())
}

pub(super) fn hosts(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|host| !host.is_empty())
}

pub(super) fn host_list(list: &str) -> Result<String, Failure> {
    hosts(list).try_for_each(|host| host_and_optional_port(host).map(drop))?;
    Ok(list.to_owned())
}

pub(super) fn host_and_port_or_off(text: &str) -> Result<String, Failure> {
    if text == OFF { Ok(text.to_owned()) } else { host_and_port(text) }
}

/// Validates the syntax of `HOST:PORT`. Does not resolve the host, because a name may start to
/// resolve only while the node is running.
pub(super) fn host_and_port(text: &str) -> Result<String, Failure> {
    let fits = text.rsplit_once(':').is_some_and(|(host, port)| {
        let bracketed = host.starts_with('[') && host.ends_with(']');
        let host_fits = if bracketed {
            text.parse::<SocketAddr>().is_ok()
        } else {
            !host.is_empty() && !host.contains([':', ' ', '/', '@'])
        };
        host_fits && port.parse::<u16>().is_ok()
    });
    if fits {
        return Ok(text.to_owned());
    }
    Err(Failure::usage(
        "expected a host and a port, such as 192.0.2.7:4470, [2001:db8::7]:4470 or \
         db1.example:4470",
    ))
}

/// Validates `HOST:PORT`, or a host without a port.
pub(super) fn host_and_optional_port(text: &str) -> Result<String, Failure> {
    let alone = text.parse::<IpAddr>().is_ok() || host_and_port(&format!("{text}:0")).is_ok();
    if alone { Ok(text.to_owned()) } else { host_and_port(text) }
}

pub(super) fn network(text: &str) -> Result<ipnet::IpNet, Failure> {
    let single = text.parse::<std::net::IpAddr>().map(ipnet::IpNet::from);
    single
        .or(text.parse())
        .map_err(|_| Failure::usage("expected an address or a network, such as 10.0.0.0/24"))
}

pub(super) fn header_name(text: &str) -> Result<String, Failure> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(Failure::usage("expected the name of a header, such as X-Forwarded-User"));
    }
    Ok(text.to_ascii_lowercase())
}

pub(super) fn https_url(text: &str) -> Result<String, Failure> {
    if text.contains('@') {
        return Err(Failure::usage(
            "the URL is visible to every reader, so it cannot contain a login",
        ));
    }
    let is_valid = text.strip_prefix("https://").is_some_and(|rest| !rest.is_empty());
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| Failure::usage("expected a URL that begins with https://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_url_has_no_login() {
        assert!(https_url("https://ca.example/directory").is_ok());
        assert!(https_url("https://user:secret@ca.example/directory").is_err());
        assert!(client_url("https://secret@db1.example:2379").is_err());
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in ["127.0.0.1:0", "db1.example:4470", "[::1]:4470", "0.0.0.0:65535"] {
            assert_eq!(host_and_port(good).unwrap(), good);
        }
        for bad in ["foo", "foo:", ":4470", "::1:4470", "[::1]", "a:65536", "http://a:80", "[a]:1"]
        {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
    }
}
