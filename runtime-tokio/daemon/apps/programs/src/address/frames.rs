//! Packets that probe for and announce an address on a link: ARP (RFC 826, 5227) for IPv4,
//! neighbour discovery (RFC 4861) for IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A MAC address.
pub(super) type MacAddress = [u8; 6];

const BROADCAST: MacAddress = [0xff; 6];
const ARP: [u8; 2] = [0x08, 0x06];
const IPV6: [u8; 2] = [0x86, 0xdd];
const REQUEST: u8 = 1;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The Override flag of a neighbour advertisement: receivers replace their cached entry.
const OVERRIDE: u8 = 0x20;
/// Type of the Target Link-Layer Address option, and its length in units of eight bytes.
const TARGET: [u8; 2] = [2, 1];
const ICMPV6: u8 = 58;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Builds a broadcast frame which announces that `from` has the address `ip`.
pub(super) fn announcement(ip: IpAddr, from: MacAddress) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp(from, ip, ip),
        IpAddr::V6(ip) => {
            let mut message = vec![ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
            message.extend(ip.octets());
            message.extend(TARGET);
            message.extend(from);
            ipv6(from, ip, ALL_NODES, message)
        }
    }
}

/// Builds a probe for `ip`. Its sender address is unspecified, so receivers do not cache the
/// sender.
pub(super) fn probe(ip: IpAddr, from: MacAddress) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => arp(from, Ipv4Addr::UNSPECIFIED, ip),
        IpAddr::V6(ip) => {
            let mut message = vec![SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
            message.extend(ip.octets());
            // The solicited-node multicast group, derived from the last three bytes of the address.
            let mut group = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0, 0, 0];
            group[13..].copy_from_slice(&ip.octets()[13..]);
            ipv6(from, Ipv6Addr::UNSPECIFIED, group.into(), message)
        }
    }
}

/// Returns the sender's MAC address if this ARP frame claims `ip`.
pub(super) fn claimant_v4(frame: &[u8], ip: Ipv4Addr) -> Option<MacAddress> {
    let sender = frame.get(22..32).filter(|_| frame[12..14] == ARP)?;
    (sender[6..] == ip.octets()).then(|| sender[..6].try_into().ok())?
}

/// Returns the advertised MAC address if this ICMPv6 message claims `ip`.
pub(super) fn claimant_v6(message: &[u8], ip: Ipv6Addr) -> Option<MacAddress> {
    let (target, option) = message.get(8..32)?.split_at(16);
    let is_claim = message[0] == ADVERTISEMENT && target == ip.octets() && option[..2] == TARGET;
    is_claim.then(|| option[2..].try_into().ok())?
}

fn arp(from: MacAddress, sender: Ipv4Addr, wanted: Ipv4Addr) -> Vec<u8> {
    // Ethernet and IPv4, with address lengths of six and four bytes.
    let kind = [0, 1, 0x08, 0, 6, 4, 0, REQUEST];
    let (sender, wanted) = (sender.octets(), wanted.octets());
    [&BROADCAST[..], &from, &ARP, &kind, &from, &sender, &[0; 6], &wanted].concat()
}

/// Fills in the checksum of an ICMPv6 message and prepends the Ethernet and IPv6 headers.
fn ipv6(from: MacAddress, sender: Ipv6Addr, to: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let (sender, group) = (sender.octets(), to.octets());
    let length =
        u8::try_from(message.len()).expect("the message is short enough for its length field");
    let around = [&sender[..], &group, &[0, 0, 0, length, 0, 0, 0, ICMPV6], &message].concat();
    message[2..4].copy_from_slice(&checksum(&around));
    let hardware = [&[0x33, 0x33], &group[12..]].concat();
    // The hop limit must be 255: receivers ignore neighbour discovery packets that were forwarded.
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    [&hardware[..], &from, &IPV6, &header, &sender, &group, &message].concat()
}

/// Computes the Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    (!(sum as u16)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: MacAddress = [2, 0, 0, 0, 0, 7];

    #[test]
    fn an_announcement_identifies_the_claimant() {
        let (v4, v6) =
            (Ipv4Addr::new(10, 0, 0, 100), Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 1, 0x100));
        let frame = announcement(v4.into(), FROM);
        assert_eq!((frame.len(), claimant_v4(&frame, v4)), (42, Some(FROM)));
        assert_eq!(claimant_v4(&frame, Ipv4Addr::new(10, 0, 0, 1)), None);
        assert_eq!(
            claimant_v4(&probe(v4.into(), FROM), v4),
            None,
            "a probe does not claim the address"
        );
        let frame = announcement(v6.into(), FROM);
        assert_eq!(claimant_v6(&frame[54..], v6), Some(FROM));
        assert_eq!(claimant_v6(&probe(v6.into(), FROM)[54..], v6), None);
        for length in 0..32 {
            assert_eq!(claimant_v4(&[0; 32][..length], v4), None);
            assert_eq!(claimant_v6(&frame[54..54 + length], v6), None);
        }
    }

    #[test]
    fn icmpv6_checksums_verify() {
        let ip = "fd00::1:100".parse::<Ipv6Addr>().unwrap();
        for frame in [announcement(ip.into(), FROM), probe(ip.into(), FROM)] {
            let length = frame[19];
            assert_eq!(frame.len(), 54 + usize::from(length));
            let around =
                [&frame[22..54], &[0, 0, 0, length, 0, 0, 0, ICMPV6], &frame[54..]].concat();
            assert_eq!(checksum(&around), [0, 0]);
        }
        assert_eq!(probe(ip.into(), FROM)[..6], [0x33, 0x33, 0xff, 1, 1, 0]);
    }
}
