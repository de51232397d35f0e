//! The virtual IPs in a definition, written as a single table or as a list.
//!
//! ```toml
//! address = { ip = "10.0.0.100/32", interface = "eth0" }
//! ```
//!
//! The [`virtual_ip`](crate::lifecycle::virtual_ip) module assigns and renews them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;
use core::str::FromStr;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::values::{Mode, Span, ValidationError};

/// Maximum number of virtual IPs per application.
pub const MAX_ADDRESSES: usize = 16;
/// Minimum `ttl` of an application with a virtual IP. The kernel counts address lifetimes in whole
/// seconds.
pub const MIN_TTL: Span = Span(3_000);
/// Maximum length of a network interface name on Linux, in bytes.
const MAX_INTERFACE_BYTES: usize = 15;

/// A virtual IP: an address that moves to the node that runs the program.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Address {
    /// The IP address and its prefix length.
    pub ip: Ip,
    /// The name of the network interface that gets the address, which is the same on every node.
    pub interface: String,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.ip.address, self.interface)
    }
}

/// An IP address with a network prefix length, such as `10.0.0.100/32`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Ip {
    /// The IP address.
    pub address: IpAddr,
    /// The prefix length in bits. Defaults to the full length of the address.
    pub prefix: u8,
}

impl fmt::Display for Ip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl FromStr for Ip {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Ip, ValidationError> {
        let (address, prefix) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let ip = address.parse::<IpAddr>().ok().and_then(|address| {
            let most = if address.is_ipv4() { 32 } else { 128 };
            let prefix = prefix.map_or(Some(most), |prefix| prefix.parse().ok())?;
            (1..=most).contains(&prefix).then_some(Ip { address, prefix })
        });
        let escaped = text.escape_debug();
        let Some(ip) = ip else {
            return Err(ValidationError(format!(
                "`{escaped}` is not a valid address: an address looks like `10.0.0.100/32` or `fd00::100/128`"
            )));
        };
        let all = IpAddr::from([255, 255, 255, 255]);
        let address = ip.address;
        if address.is_unspecified() || address.is_multicast() || address == all {
            return Err(ValidationError(format!(
                "`{escaped}` is not a unicast address, so it cannot be assigned to one machine"
            )));
        }
        if address.is_loopback() {
            return Err(ValidationError(format!(
                "`{escaped}` is a loopback address: choose an unused address on the clients' own network"
            )));
        }
        Ok(ip)
    }
}

impl TryFrom<String> for Ip {
    type Error = ValidationError;

    fn try_from(text: String) -> Result<Ip, ValidationError> {
        text.parse()
    }
}

impl From<Ip> for String {
    fn from(ip: Ip) -> String {
        ip.to_string()
    }
}

/// Validates an application's virtual IPs against its mode and `ttl`.
pub(crate) fn check(addresses: &[Address], mode: Mode, ttl: Span) -> Result<(), ValidationError> {
    let wrong = |why: String| Err(ValidationError(why));
    if addresses.is_empty() {
        return Ok(());
    }
    if mode != Mode::Singleton {
        return wrong(format!(
            "`address` requires a `singleton`, because a virtual IP is on one machine at a time: \
             reach the instances of a {mode} at their nodes' addresses"
        ));
    }
    if ttl < MIN_TTL {
        return wrong(format!(
            "with an `address`, `ttl` must be {MIN_TTL} or more, not {ttl}: the kernel counts \
             address lifetimes in whole seconds"
        ));
    }
    if addresses.len() > MAX_ADDRESSES {
        return wrong(format!("an application can have at most {MAX_ADDRESSES} addresses"));
    }
    for (at, Address { ip, interface }) in addresses.iter().enumerate() {
        let letter = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
        let is_name = !interface.is_empty()
            && interface.len() <= MAX_INTERFACE_BYTES
            && interface.bytes().all(letter);
        if !is_name {
            return wrong(format!(
                "`{}` is not a valid interface name, such as `eth0`: `ip link` lists the interfaces",
                interface.escape_debug()
            ));
        }
        if addresses[..at].iter().any(|other| other.ip.address == ip.address) {
            return wrong(format!("the address {} is listed twice", ip.address));
        }
    }
    Ok(())
}

/// Serializes a single address as a table, and any other number as a list.
pub(crate) fn write<S: Serializer>(addresses: &[Address], to: S) -> Result<S::Ok, S::Error> {
    match addresses {
        [one] => one.serialize(to),
        all => all.serialize(to),
    }
}

#[cfg(feature = "schema")]
pub(crate) fn schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let one = generator.subschema_for::<Address>();
    schemars::json_schema!({ "anyOf": [one, { "type": "array", "items": one }] })
}

/// Deserializes either a single address or a list of addresses.
pub(crate) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Address>, D::Error> {
    struct OneOrMore;

    impl<'de> Visitor<'de> for OneOrMore {
        type Value = Vec<Address>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an address, as in { ip = \"10.0.0.100/32\", interface = \"eth0\" }, or a list of them")
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<Address>, A::Error> {
            Address::deserialize(MapAccessDeserializer::new(map)).map(|one| vec![one])
        }

        fn visit_seq<A: SeqAccess<'de>>(self, all: A) -> Result<Vec<Address>, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(all))
        }
    }

    from.deserialize_any(OneOrMore)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_with_and_without_its_network() {
        for (text, whole) in [
            ("10.0.0.100", "10.0.0.100/32"),
            ("10.0.0.100/24", "10.0.0.100/24"),
            ("fd00::100", "fd00::100/128"),
        ] {
            assert_eq!(text.parse::<Ip>().unwrap().to_string(), whole);
        }
        for bad in ["", "10.0.0", "10.0.0.1/33", "10.0.0.1/0", "10.0.0.1/", "10.0.0.1/x", "eth0"] {
            assert!(bad.parse::<Ip>().unwrap_err().0.contains("looks like"), "{bad}");
        }
        for bad in ["0.0.0.0", "224.0.0.1", "255.255.255.255", "::", "ff02::1"] {
            assert!(bad.parse::<Ip>().unwrap_err().0.contains("one machine"), "{bad}");
        }
        assert!("127.0.0.1/8".parse::<Ip>().unwrap_err().0.contains("loopback"));
    }

    #[test]
    fn invalid_addresses_are_rejected_with_a_reason() {
        let one = |ip: &str, interface: &str| Address {
            ip: ip.parse().unwrap(),
            interface: interface.into(),
        };
        let refused = |addresses: &[Address], mode, ttl| check(addresses, mode, ttl).unwrap_err().0;
        let good = [one("10.0.0.1", "eth0"), one("fd00::1", "br-lan.7")];
        assert_eq!(check(&good, Mode::Singleton, MIN_TTL), Ok(()));
        assert!(refused(&good, Mode::Pool, MIN_TTL).contains("singleton"));
        assert!(refused(&good, Mode::Singleton, Span(2_999)).contains("3s or more"));
        let twice = [one("10.0.0.1/24", "eth0"), one("10.0.0.1", "eth1")];
        assert!(refused(&twice, Mode::Singleton, MIN_TTL).contains("twice"));
        for bad in ["", "eth 0", "a/b", "eth0:1", "sixteen-letters-"] {
            let error = refused(&[one("10.0.0.1", bad)], Mode::Singleton, MIN_TTL);
            assert!(error.contains("ip link"), "{bad}: {error}");
        }
    }
}
