//! From a question to its answer: bytes in, bytes out.
//!
//! - **A name that is not there** is answered with NXDOMAIN, one that is and has no such records with none; both with
//!   the zone's SOA record, from which others learn how long they may keep that in mind (RFC 2308).
//! - **While the node does not know** what there is, the server has failed: whoever asks then tries another.
//! - **Instances** stand in another order in each answer, by the question's own number, which is random.
//! - **Where a host has a name** and no address, its name is the answer (CNAME), as far as no other instance has one.
//! - **What is longer than it may be** loses first what was not asked for, then answers, and says that some are lacking.

use std::collections::BTreeSet;
use std::net::IpAddr;

use quorate_core::apps::service::Instance;
use quorate_core::apps::service::catalog::Catalog;
use simple_dns::rdata::{A, AAAA, CNAME, RData, SOA, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, RCODE, ResourceRecord, TYPE};

use crate::edns::{self, Edns};
use crate::names::{Nodes, Stands, digits, look_up};

/// So long an answer may be kept, in seconds: as good as not at all, and still of use where many ask at once.
const TTL_S: u32 = 1;
/// Over UDP no answer is longer, whatever whoever asks would take: it would come in pieces (RFC 9715).
const MAX_UDP_BYTES: u16 = 1_232;
/// What everybody takes.
const MIN_UDP_BYTES: u16 = 512;
const MAX_TCP_BYTES: usize = 65_535;

const HEADER_BYTES: usize = 12;
/// A question may have so many records besides: its options, and a signature.
const MAX_BESIDES: u16 = 2;

/// How a question came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// In one datagram.
    Udp,
    /// On a connection.
    Tcp,
}

/// The answer to a question; nothing for what is none. `catalog` is nothing as long as this node knows of nothing.
#[must_use]
pub fn answer(asked: &[u8], catalog: Option<&Catalog>, over: Over) -> Option<Vec<u8>> {
    answer_with_nodes(asked, catalog, &Nodes::new(), over)
}

/// Like [`answer`], with the names of nodes.
#[must_use]
pub fn answer_with_nodes(
    asked: &[u8],
    catalog: Option<&Catalog>,
    nodes: &Nodes,
    over: Over,
) -> Option<Vec<u8>> {
    let header = asked.first_chunk::<HEADER_BYTES>()?;
    let number = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let [id, flags, questions] = [0, 2, 4].map(number);
    // Who answers answers is soon in a conversation with another server, without end.
    if flags >> 15 == 1 {
        return None;
    }
    if (flags >> 11) & 0xf != 0 {
        return refused(header, RCODE::NotImplemented);
    }
    let besides = [6, 8, 10].map(number).into_iter().fold(0, u16::saturating_add);
    let (Some(kind), 1, ..=MAX_BESIDES) = (Kind::find(asked), questions, besides) else {
        return refused(header, RCODE::FormatError);
    };
    let Some((question, Ok(edns))) = asked
        .split_at_checked(kind.at + 4)
        .map(|(question, rest)| (question, Edns::find(rest, besides)))
    else {
        return refused(header, RCODE::FormatError);
    };
    let mut known = kind.made_known(question);
    // The library sees only the question.
    known[6..HEADER_BYTES].fill(0);
    let Ok(question) = Packet::parse(&known) else {
        return refused(header, RCODE::FormatError);
    };
    let mut told = Packet::new_reply(id);
    for flag in [PacketFlag::RECURSION_DESIRED, PacketFlag::CHECKING_DISABLED] {
        if question.has_flags(flag) {
            told.set_flags(flag);
        }
    }
    told.questions.clone_from(&question.questions);
    if edns.is_none_or(Edns::is_supported) {
        fill(&mut told, id, catalog, nodes);
    }
    let udp_bytes =
        edns.map_or(MIN_UDP_BYTES, |edns| edns.udp_bytes.clamp(MIN_UDP_BYTES, MAX_UDP_BYTES));
    let most = if over == Over::Tcp { MAX_TCP_BYTES } else { usize::from(udp_bytes) };
    let mut bytes = fitting(told, most - edns.map_or(0, |_| edns::RECORD_BYTES))?;
    kind.put_back(&mut bytes);
    if let Some(edns) = edns {
        edns.append_to(&mut bytes, MAX_UDP_BYTES);
    }
    Some(bytes)
}

/// The type that is asked for, and where it stands. The library gives up on a question for one that it does not know,
/// and there is an answer to all: that there is nothing of the kind.
#[derive(Clone, Copy, Debug)]
struct Kind {
    at: usize,
    asked: [u8; 2],
}

impl Kind {
    fn find(asked: &[u8]) -> Option<Kind> {
        let mut at = HEADER_BYTES;
        loop {
            match *asked.get(at)? {
                0 => break,
                // Before the question there is nothing that it could point to.
                length @ 1..=63 => at += 1 + usize::from(length),
                _ => return None,
            }
        }
        let kind = asked.get(at + 1..at + 3)?;
        Some(Kind { at: at + 1, asked: [kind[0], kind[1]] })
    }

    fn made_known(self, asked: &[u8]) -> Vec<u8> {
        let mut known = asked.to_vec();
        if QTYPE::try_from(u16::from_be_bytes(self.asked)).is_err() {
            let other = u16::from(TYPE::TXT).to_be_bytes();
            known[self.at..self.at + 2].copy_from_slice(&other);
        }
        known
    }

    /// The answer begins as the question does.
    fn put_back(self, told: &mut [u8]) {
        if let Some(kind) = told.get_mut(self.at..self.at + 2) {
            kind.copy_from_slice(&self.asked);
        }
    }
}

/// An answer without anything but why there is none.
fn refused(header: &[u8; HEADER_BYTES], why: RCODE) -> Option<Vec<u8>> {
    let mut told = Packet::new_reply(u16::from_be_bytes([header[0], header[1]]));
    *told.rcode_mut() = why;
    let mut bytes = told.build_bytes_vec().ok()?;
    // What kind of question it was, and whether others were to be asked: as it came.
    bytes[2] = 0x80 | (header[2] & 0x79);
    Some(bytes)
}

fn fill(told: &mut Packet<'_>, id: u16, catalog: Option<&Catalog>, nodes: &Nodes) {
    let question = &told.questions[0];
    let (name, qtype) = (question.qname.clone(), question.qtype);
    let is_internet = matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY);
    let label = |label: &[u8]| String::from_utf8_lossy(label).to_ascii_lowercase();
    let labels: Vec<String> = name.as_bytes().map(label).collect();
    let nothing = Catalog::default();
    let (zone, stands) = look_up(&labels, catalog.unwrap_or(&nothing), nodes);
    let is_transfer = matches!(qtype, QTYPE::AXFR | QTYPE::IXFR);
    if matches!(stands, Stands::Elsewhere) || !is_internet || is_transfer {
        *told.rcode_mut() = RCODE::Refused;
        return;
    }
    if catalog.is_none() {
        *told.rcode_mut() = RCODE::ServerFailure;
        return;
    }
    told.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    let record = |data| ResourceRecord::new(name.clone(), CLASS::IN, TTL_S, data);
    match stands {
        Stands::Instances { all, only_srv } => {
            let mut hosts = Hosts { all, zone };
            hosts.turn(id);
            let kinds = [TYPE::A, TYPE::AAAA, TYPE::SRV];
            let wanted = kinds.into_iter().filter(|kind| {
                let is_there = *kind == TYPE::SRV || !only_srv;
                is_there && (qtype == QTYPE::ANY || qtype == QTYPE::TYPE(*kind))
            });
            // Of several kinds one is enough for whoever asks for any (RFC 8482).
            let found = wanted.map(|kind| hosts.records(kind)).find(|found| !found.is_empty());
            told.answers.extend(found.unwrap_or_default().into_iter().map(record));
            if told.answers.iter().any(|answer| matches!(answer.rdata, RData::SRV(_))) {
                told.additional_records = hosts.beside();
            }
            let by_name = matches!(qtype, QTYPE::TYPE(TYPE::A | TYPE::AAAA | TYPE::CNAME));
            if told.answers.is_empty() && by_name && !only_srv {
                told.answers.extend(hosts.named().map(record));
            }
        }
        Stands::Address(address) => {
            let (kind, data) = data(address);
            if qtype == QTYPE::ANY || qtype == QTYPE::TYPE(kind) {
                told.answers.push(record(data));
            }
        }
        Stands::Alias(host) => {
            told.answers.extend(self::name(host).map(|host| record(RData::CNAME(CNAME(host)))));
        }
        Stands::Zone if matches!(qtype, QTYPE::ANY | QTYPE::TYPE(TYPE::SOA)) => {
            told.answers.push(authority(zone));
        }
        Stands::Zone | Stands::Empty => {}
        Stands::Nowhere | Stands::Elsewhere => *told.rcode_mut() = RCODE::NameError,
    }
    if told.answers.is_empty() {
        told.name_servers.push(authority(zone));
    }
}

/// The instances that an answer is about.
struct Hosts<'a> {
    all: Vec<&'a Instance>,
    zone: &'static str,
}

impl Hosts<'_> {
    fn turn(&mut self, id: u16) {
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

    /// Each address once, though several instances may have it.
    fn addresses(&self) -> Vec<IpAddr> {
        let mut seen = BTreeSet::new();
        let addresses = self.all.iter().filter_map(|instance| instance.address.parse().ok());
        addresses.filter(|address| seen.insert(*address)).collect()
    }

    /// The name of the host that an SRV record leads to.
    fn target(&self, instance: &Instance) -> Option<Name<'static>> {
        match instance.address.parse::<IpAddr>() {
            Ok(address) => name(&format!("{}.addr.{}", digits(address), self.zone)),
            Err(_) => name(&instance.address),
        }
    }

    /// The addresses to which these names lead, which would be asked for next.
    fn beside(&self) -> Vec<ResourceRecord<'static>> {
        let record = |address| {
            let name = name(&format!("{}.addr.{}", digits(address), self.zone))?;
            Some(ResourceRecord::new(name, CLASS::IN, TTL_S, data(address).1))
        };
        self.addresses().into_iter().filter_map(record).collect()
    }

    /// One host that is known by its name.
    fn named(&self) -> Option<RData<'static>> {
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

/// What every zone has: who answers for it, and how long it may be kept in mind that something is not there.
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

/// The bytes of an answer, `most` at most.
fn fitting(mut told: Packet<'_>, most: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = told.build_bytes_vec_compressed().ok()?;
        if bytes.len() <= most {
            return Some(bytes);
        }
        if !told.additional_records.is_empty() {
            told.additional_records.clear();
            continue;
        }
        told.set_flags(PacketFlag::TRUNCATION);
        // About as many as fit, and one less each time.
        let fit = told.answers.len() * most / bytes.len();
        told.answers.truncate(fit.min(told.answers.len().checked_sub(1)?));
    }
}

#[cfg(test)]
mod tests;
