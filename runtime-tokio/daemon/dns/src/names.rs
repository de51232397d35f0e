//! The DNS names, under the zone `quorate` and, for Consul clients, under `consul`:
//!
//! | name | resolves to |
//! |---|---|
//! | `web.service` | all healthy instances of `web` |
//! | `TAG.web.service` | the healthy instances with this tag |
//! | `_web._tcp.service` | the same as `web.service`, for SRV queries only (RFC 2782) |
//! | `_web._TAG.service` | the healthy instances with this tag |
//! | `_web._tcp` | the same as `_web._tcp.service` |
//! | `alpha.node` | the node with this name |
//! | `c0000207.addr` | the address with these hexadecimal digits, 192.0.2.7; used as the target of SRV records |
//!
//! Names are case-insensitive. A tag may contain dots. A datacenter may precede the zone, as in
//! `web.service.dc1.consul`. A name that has names below it exists, without records (RFC 8020).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_core::apps::service::Instance;
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::values::Name;

/// The DNS zones for which this server is authoritative.
const ZONES: [&str; 2] = ["quorate", "consul"];
/// The datacenter that the Consul listener reports, and Consul's default.
const DATACENTERS: [&str; 2] = ["quorate", "dc1"];

/// The address or host name of each node, by its name in lower case.
pub type Nodes = BTreeMap<String, String>;

/// The result of looking up a name.
#[derive(Debug)]
pub(crate) enum Lookup<'a> {
    /// The name is outside this server's zones.
    Elsewhere,
    /// The name does not exist.
    Nowhere,
    /// The name has no records, but other names can exist below it.
    Empty,
    /// The name is the zone's apex.
    Zone,
    /// The healthy instances of a service. Empty if all of its instances are unhealthy.
    Instances {
        all: Vec<&'a Instance>,
        /// Whether the name has only SRV records.
        only_srv: bool,
    },
    Address(IpAddr),
    /// A node that has a host name instead of an address.
    Alias(&'a str),
}

/// Looks up the name with these lower-case labels. Returns its zone and the result.
pub(crate) fn look_up<'a>(
    labels: &[String],
    catalog: &'a Catalog,
    nodes: &'a Nodes,
) -> (&'static str, Lookup<'a>) {
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let zone = labels.last().and_then(|last| ZONES.iter().find(|zone| *zone == last));
    let Some(&zone) = zone else { return ("", Lookup::Elsewhere) };
    let below = match &labels[..labels.len() - 1] {
        [] => return (zone, Lookup::Zone),
        ["dc"] => &[][..],
        [below @ .., datacenter] | [below @ .., datacenter, "dc"]
            if DATACENTERS.contains(datacenter) =>
        {
            below
        }
        below => below,
    };
    let lookup = match below {
        [] | ["service" | "addr" | "node"] => Lookup::Empty,
        [digits, "addr"] => address(digits).map_or(Lookup::Nowhere, Lookup::Address),
        [name @ .., "node"] => node(&name.join("."), nodes),
        [name @ .., "service"] => service(name, catalog),
        [.., last] if last.starts_with('_') => service(below, catalog),
        _ => Lookup::Nowhere,
    };
    (zone, lookup)
}

fn node<'a>(name: &str, nodes: &'a Nodes) -> Lookup<'a> {
    match nodes.get(name) {
        Some(host) => host.parse().map_or(Lookup::Alias(host), Lookup::Address),
        None if nodes.keys().any(|other| is_below(other, name)) => Lookup::Empty,
        None => Lookup::Nowhere,
    }
}

/// Looks up a name under `service`.
#[allow(
    clippy::match_same_arms,
    reason = "the order of the arms decides between overlapping forms"
)]
fn service<'a>(labels: &[&str], catalog: &'a Catalog) -> Lookup<'a> {
    match labels {
        ["_tcp" | "_udp"] => Lookup::Empty,
        [tag] if tag.starts_with('_') => {
            let all = Filter::default();
            let is_used = catalog.find(&all).any(|found| has_tag(found.instance, &tag[1..]));
            if is_used { Lookup::Empty } else { Lookup::Nowhere }
        }
        [name, tag] if name.starts_with('_') && tag.starts_with('_') => {
            let tag = Some(&tag[1..]).filter(|tag| !matches!(*tag, "tcp" | "udp"));
            instances(&name[1..], tag, true, catalog)
        }
        [name] => instances(name, None, false, catalog),
        [tags @ .., name] => instances(name, Some(&tags.join(".")), false, catalog),
        [] => Lookup::Empty,
    }
}

fn instances<'a>(
    name: &str,
    tag: Option<&str>,
    only_srv: bool,
    catalog: &'a Catalog,
) -> Lookup<'a> {
    let Ok(name) = name.parse::<Name>() else { return Lookup::Nowhere };
    let filter = Filter::of(name);
    let instances = || catalog.find(&filter).map(|found| found.instance);
    let found: Vec<&Instance> = catalog
        .find_where(&filter, |it| tag.is_none_or(|tag| has_tag(it, tag)))
        .map(|found| found.instance)
        .collect();
    if found.is_empty() {
        // `2.web` is an ancestor of `v1.2.web`, so it must exist.
        let mut tags = instances().flat_map(|instance| &instance.service.tags);
        let is_above = !only_srv && tag.is_some_and(|tag| tags.any(|other| is_below(other, tag)));
        return if is_above { Lookup::Empty } else { Lookup::Nowhere };
    }
    let all = found.into_iter().filter(|instance| instance.state.is_well()).collect();
    Lookup::Instances { all, only_srv }
}

fn has_tag(instance: &Instance, tag: &str) -> bool {
    instance.service.tags.iter().any(|other| other.eq_ignore_ascii_case(tag))
}

fn is_below(name: &str, parent: &str) -> bool {
    name.to_ascii_lowercase().strip_suffix(parent).is_some_and(|rest| rest.ends_with('.'))
}

/// Returns the label under `addr` that encodes an address.
pub(crate) fn digits(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn address(digits: &str) -> Option<IpAddr> {
    let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let bits = u128::from_str_radix(digits, 16).ok().filter(|_| is_hex)?;
    match digits.len() {
        8 => u32::try_from(bits).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 => Some(Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_found_by_its_digits() {
        for text in ["192.0.2.7", "0.0.0.1", "2001:db8::7", "::1"] {
            let is: IpAddr = text.parse().unwrap();
            assert_eq!(address(&digits(is)), Some(is));
        }
        for bad in ["", "c000020", "+0000207", "c000020g", "é0000207"] {
            assert_eq!(address(bad), None, "{bad}");
        }
    }
}
