//! Turns the bytes of a DNS query into the bytes of its response.
//!
//! - **A name that does not exist** gets NXDOMAIN, and a name without records of the requested type
//!   gets an empty answer. Both include the zone's SOA record, which sets how long resolvers may
//!   cache the negative answer (RFC 2308).
//! - **While the node has no catalogue**, the response is SERVFAIL, so that the client tries
//!   another server.
//! - **Instances** are rotated in each answer by the query's ID, which is random.
//! - **An instance with a host name** instead of an address is returned as a CNAME, unless another
//!   instance has an address.
//! - **A response that is too long** first loses its additional records, and then answers, in which
//!   case it is flagged as truncated.

use std::collections::BTreeSet;
use std::net::IpAddr;

use quorate_core::apps::service::Instance;
use quorate_core::apps::service::catalog::Catalog;
use simple_dns::rdata::{A, AAAA, CNAME, RData, SOA, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, RCODE, ResourceRecord, TYPE};

use crate::edns::{self, Edns};
use crate::names::{Lookup, Nodes, digits, look_up};

/// TTL of all records, in seconds. It almost disables caching, but still absorbs bursts of queries.
const TTL_S: u32 = 1;
/// Maximum size of a UDP response, even if the client accepts more. A larger one could be
/// fragmented (RFC 9715).
const MAX_UDP_BYTES: u16 = 1_232;
/// The UDP response size that every client accepts.
const MIN_UDP_BYTES: u16 = 512;
const MAX_TCP_BYTES: usize = 65_535;

const HEADER_BYTES: usize = 12;
/// Maximum number of records in a query besides the question: an OPT record and a signature.
const MAX_EXTRA_RECORDS: u16 = 2;

/// The transport on which a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// A UDP datagram.
    Udp,
    /// A TCP connection.
    Tcp,
}

/// Returns the response to a query, or `None` if the packet is not a query. `catalog` is `None`
/// while this node has no catalogue.
#[must_use]
pub fn answer(query: &[u8], catalog: Option<&Catalog>, over: Over) -> Option<Vec<u8>> {
    answer_with_nodes(query, catalog, &Nodes::new(), over)
}

/// Like [`answer`], and also resolves the names of `nodes`.
#[must_use]
pub fn answer_with_nodes(
    query: &[u8],
    catalog: Option<&Catalog>,
    nodes: &Nodes,
    over: Over,
) -> Option<Vec<u8>> {
    let header = query.first_chunk::<HEADER_BYTES>()?;
    let number = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let [id, flags, questions] = [0, 2, 4].map(number);
    // Never answer a response, which could start an endless loop with another server.
    if flags >> 15 == 1 {
        return None;
    }
    if (flags >> 11) & 0xf != 0 {
        return error_response(header, RCODE::NotImplemented);
    }
    let besides = [6, 8, 10].map(number).into_iter().fold(0, u16::saturating_add);
    let (Some(end), 1, ..=MAX_EXTRA_RECORDS) = (question_end(query), questions, besides) else {
        return error_response(header, RCODE::FormatError);
    };
    let Some((question, Ok(edns))) =
        query.split_at_checked(end).map(|(question, rest)| (question, Edns::find(rest, besides)))
    else {
        return error_response(header, RCODE::FormatError);
    };
    let mut patched = question.to_vec();
    // The library sees only the question.
    patched[6..HEADER_BYTES].fill(0);
    let Ok(question) = Packet::parse(&patched) else {
        return error_response(header, RCODE::FormatError);
    };
    let mut response = Packet::new_reply(id);
    for flag in [PacketFlag::RECURSION_DESIRED, PacketFlag::CHECKING_DISABLED] {
        if question.has_flags(flag) {
            response.set_flags(flag);
        }
    }
    response.questions.clone_from(&question.questions);
    if edns.is_none_or(Edns::is_supported) {
        fill(&mut response, id, catalog, nodes);
    }
    let udp_bytes =
        edns.map_or(MIN_UDP_BYTES, |edns| edns.udp_bytes.clamp(MIN_UDP_BYTES, MAX_UDP_BYTES));
    let most = if over == Over::Tcp { MAX_TCP_BYTES } else { usize::from(udp_bytes) };
    let mut bytes = encode_within(response, most - edns.map_or(0, |_| edns::RECORD_BYTES))?;
    if let Some(edns) = edns {
        edns.append_to(&mut bytes, MAX_UDP_BYTES);
    }
    Some(bytes)
}

/// Returns the offset after the question: its name, and two bytes each of type and class.
fn question_end(query: &[u8]) -> Option<usize> {
    let mut at = HEADER_BYTES;
    loop {
        match *query.get(at)? {
            0 => return Some(at + 1 + 4),
            // A compression pointer is invalid here, because no name precedes the question.
            length @ 1..=63 => at += 1 + usize::from(length),
            _ => return None,
        }
    }
}

/// Builds a response that contains only an error code.
fn error_response(header: &[u8; HEADER_BYTES], why: RCODE) -> Option<Vec<u8>> {
    let mut response = Packet::new_reply(u16::from_be_bytes([header[0], header[1]]));
    *response.rcode_mut() = why;
    let mut bytes = response.build_bytes_vec().ok()?;
    // Echo the query's opcode and its recursion-desired flag.
    bytes[2] = 0x80 | (header[2] & 0x79);
    Some(bytes)
}

fn fill(response: &mut Packet<'_>, id: u16, catalog: Option<&Catalog>, nodes: &Nodes) {
    let question = &response.questions[0];
    let (name, qtype) = (question.qname.clone(), question.qtype);
    let is_internet = matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY);
    let label = |label: &[u8]| String::from_utf8_lossy(label).to_ascii_lowercase();
    let labels: Vec<String> = name.as_bytes().map(label).collect();
    let nothing = Catalog::default();
    let (zone, lookup) = look_up(&labels, catalog.unwrap_or(&nothing), nodes);
    let is_transfer = matches!(qtype, QTYPE::AXFR | QTYPE::IXFR);
    if matches!(lookup, Lookup::Elsewhere) || !is_internet || is_transfer {
        *response.rcode_mut() = RCODE::Refused;
        return;
    }
    if catalog.is_none() {
        *response.rcode_mut() = RCODE::ServerFailure;
        return;
    }
    response.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    let record = |data| ResourceRecord::new(name.clone(), CLASS::IN, TTL_S, data);
    match lookup {
        Lookup::Instances { all, only_srv } => {
            let mut hosts = Hosts { all, zone };
            hosts.rotate(id);
            let kinds = [TYPE::A, TYPE::AAAA, TYPE::SRV];
            let wanted = kinds.into_iter().filter(|kind| {
                let is_there = *kind == TYPE::SRV || !only_srv;
                is_there && (qtype == QTYPE::ANY || qtype == QTYPE::TYPE(*kind))
            });
            // For an ANY query, the records of one type are enough (RFC 8482).
            let found = wanted.map(|kind| hosts.records(kind)).find(|found| !found.is_empty());
            response.answers.extend(found.unwrap_or_default().into_iter().map(record));
            if response.answers.iter().any(|answer| matches!(answer.rdata, RData::SRV(_))) {
                response.additional_records = hosts.additional_records();
            }
            let by_name = matches!(qtype, QTYPE::TYPE(TYPE::A | TYPE::AAAA | TYPE::CNAME));
            if response.answers.is_empty() && by_name && !only_srv {
                response.answers.extend(hosts.cname().map(record));
            }
        }
        Lookup::Address(address) => {
            let (kind, data) = data(address);
            if qtype == QTYPE::ANY || qtype == QTYPE::TYPE(kind) {
                response.answers.push(record(data));
            }
        }
        Lookup::Alias(host) => {
            response.answers.extend(self::name(host).map(|host| record(RData::CNAME(CNAME(host)))));
        }
        Lookup::Zone if matches!(qtype, QTYPE::ANY | QTYPE::TYPE(TYPE::SOA)) => {
            response.answers.push(authority(zone));
        }
        Lookup::Zone | Lookup::Empty => {}
        Lookup::Nowhere | Lookup::Elsewhere => *response.rcode_mut() = RCODE::NameError,
    }
    if response.answers.is_empty() {
        response.name_servers.push(authority(zone));
    }
}

/// The instances in an answer.
struct Hosts<'a> {
    all: Vec<&'a Instance>,
    zone: &'static str,
}

impl Hosts<'_> {
    fn rotate(&mut self, id: u16) {
        if !self.all.is_empty() {
            let first = usize::from(id) % self.all.len();
            self.all.rotate_left(first);
        }
    }

    fn records(&self, kind: TYPE) -> Vec<RData<'static>> {
        if kind == TYPE::SRV {
            let srv = |instance: &&Instance| {
                let target = self.target(instance)?;
                let port = instance.service.port;
                Some(RData::SRV(SRV { priority: 1, weight: 1, port, target }))
            };
            return self.all.iter().filter_map(srv).collect();
        }
        let of_kind = |address| Some(data(address)).filter(|(of, _)| *of == kind);
        self.addresses().into_iter().filter_map(of_kind).map(|(_, data)| data).collect()
    }

    /// Returns the instances' addresses without duplicates.
    fn addresses(&self) -> Vec<IpAddr> {
        let mut seen = BTreeSet::new();
        let addresses = self.all.iter().filter_map(|instance| instance.address.parse().ok());
        addresses.filter(|address| seen.insert(*address)).collect()
    }

    /// Returns the target name of an instance's SRV record.
    fn target(&self, instance: &Instance) -> Option<Name<'static>> {
        match instance.address.parse::<IpAddr>() {
            Ok(address) => name(&format!("{}.addr.{}", digits(address), self.zone)),
            Err(_) => name(&instance.address),
        }
    }

    /// Returns the address records of the SRV targets, which the client would otherwise query next.
    fn additional_records(&self) -> Vec<ResourceRecord<'static>> {
        let record = |address| {
            let name = name(&format!("{}.addr.{}", digits(address), self.zone))?;
            Some(ResourceRecord::new(name, CLASS::IN, TTL_S, data(address).1))
        };
        self.addresses().into_iter().filter_map(record).collect()
    }

    /// Returns a CNAME for the first instance, if all instances have host names instead of
    /// addresses.
    fn cname(&self) -> Option<RData<'static>> {
        let all_named = self.all.iter().all(|instance| instance.address.parse::<IpAddr>().is_err());
        let first = self.all.first().filter(|_| all_named)?;
        name(&first.address).map(|name| RData::CNAME(CNAME(name)))
    }
}

fn data(address: IpAddr) -> (TYPE, RData<'static>) {
    match address {
        IpAddr::V4(address) => (TYPE::A, RData::A(A::from(address))),
        IpAddr::V6(address) => (TYPE::AAAA, RData::AAAA(AAAA::from(address))),
    }
}

fn name(text: &str) -> Option<Name<'static>> {
    Name::new(text.trim_end_matches('.')).ok().map(Name::into_owned)
}

/// Returns the zone's SOA record, which names its authority and sets the TTL of negative answers.
fn authority(zone: &'static str) -> ResourceRecord<'static> {
    let soa = SOA {
        mname: Name::new_unchecked(zone),
        rname: Name::new_unchecked(zone),
        serial: 1,
        refresh: 3_600,
        retry: 600,
        expire: 86_400,
        minimum: TTL_S,
    };
    ResourceRecord::new(Name::new_unchecked(zone), CLASS::IN, TTL_S, RData::SOA(soa))
}

/// Encodes a response, dropping records until it fits in `most` bytes.
fn encode_within(mut response: Packet<'_>, most: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = response.build_bytes_vec_compressed().ok()?;
        if bytes.len() <= most {
            return Some(bytes);
        }
        if !response.additional_records.is_empty() {
            response.additional_records.clear();
            continue;
        }
        response.set_flags(PacketFlag::TRUNCATION);
        // Estimate how many answers fit, and drop at least one in each round.
        let max_answers = response.answers.len() * most / bytes.len();
        response.answers.truncate(max_answers.min(response.answers.len().checked_sub(1)?));
    }
}

#[cfg(test)]
mod tests;
