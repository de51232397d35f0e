use quorate_core::apps::service::key;
use serde_json::{Value, json};
use simple_dns::Question;
use simple_dns::rdata::OPT;

use super::*;

/// A catalogue in which `web` has four instances, one of them critical; `db` has a host name; and
/// `old` is critical.
fn catalog() -> Catalog {
    let instance = |service: &str, id: &str, address: &str, state: &str, tags: Value| {
        let value = json!({
            "node": "07".repeat(32), "address": address, "state": state,
            "service": { "port": 8080, "tags": tags },
        });
        (key(&service.parse().unwrap(), id).into_bytes(), value.to_string().into_bytes())
    };
    let all = [
        instance("web", "a", "192.0.2.1", "passing", json!(["Public", "v1.2"])),
        instance("web", "b", "192.0.2.2", "warning", json!([])),
        instance("web", "c", "2001:db8::3", "passing", json!([])),
        instance("web", "d", "192.0.2.4", "critical", json!([])),
        instance("db", "a", "db.example.org", "passing", json!([])),
        instance("old", "a", "192.0.2.9", "critical", json!([])),
    ];
    Catalog::load(1, all)
}

fn question(name: &str, kind: QTYPE) -> Packet<'_> {
    let mut packet = Packet::new_query(4);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new_unchecked(name), kind, CLASS::IN.into(), false));
    packet
}

/// Returns the response to a query as text: its error code, or the data of its records.
fn resolve(name: &str, kind: TYPE) -> String {
    let query = question(name, kind.into()).build_bytes_vec().unwrap();
    let nodes = [("alpha", "192.0.2.1"), ("db1.rack", "db1.example.org")];
    let nodes = nodes.map(|(name, host)| (name.to_owned(), host.to_owned())).into();
    let bytes = answer_with_nodes(&query, Some(&catalog()), &nodes, Over::Udp).unwrap();
    let response = Packet::parse(&bytes).unwrap();
    assert!(response.id() == 4 && response.has_flags(PacketFlag::RESPONSE));
    assert_eq!(response.questions[0].qname.to_string(), name);
    if response.answers.is_empty() && response.rcode() != RCODE::Refused {
        let soa = &response.name_servers[0];
        assert!(
            matches!(soa.rdata, RData::SOA(_))
                && response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        );
    }
    if response.rcode() != RCODE::NoError {
        return format!("{:?}", response.rcode());
    }
    let data = |record: &ResourceRecord<'_>| match &record.rdata {
        RData::A(a) => std::net::Ipv4Addr::from_bits(a.address).to_string(),
        RData::AAAA(a) => std::net::Ipv6Addr::from_bits(a.address).to_string(),
        RData::SRV(srv) => format!("{}:{}", srv.target, srv.port),
        RData::CNAME(name) => name.0.to_string(),
        other => format!("{other:?}"),
    };
    let mut all: Vec<String> = response.answers.iter().map(data).collect();
    all.sort();
    all.join(" ")
}

#[test]
fn healthy_instances_resolve() {
    for name in ["web.service.quorate", "WEB.Service.Quorate", "web.service.consul"] {
        assert_eq!(resolve(name, TYPE::A), "192.0.2.1 192.0.2.2", "{name}");
        assert_eq!(resolve(name, TYPE::AAAA), "2001:db8::3");
    }
    for name in ["_web._tcp.service.quorate", "web.service.quorate"] {
        let srv = "20010db8000000000000000000000003.addr.quorate:8080 c0000201.addr.quorate:8080 \
                   c0000202.addr.quorate:8080";
        assert_eq!(resolve(name, TYPE::SRV), srv);
    }
    for tagged in ["public.web.service.consul", "v1.2.web.service.quorate"] {
        assert_eq!(resolve(tagged, TYPE::A), "192.0.2.1");
    }
    assert_eq!(resolve("_web._public.service.consul", TYPE::SRV), "c0000201.addr.consul:8080");
    assert_eq!(resolve("c0000201.addr.quorate", TYPE::A), "192.0.2.1");
    assert_eq!(resolve("db.service.quorate", TYPE::A), "db.example.org");
    assert_eq!(resolve("db.service.quorate", TYPE::SRV), "db.example.org:8080");
}

#[test]
fn consuls_forms_of_names_resolve() {
    for datacenter in ["quorate", "dc1", "dc1.dc"] {
        assert_eq!(
            resolve(&format!("public.web.service.{datacenter}.consul"), TYPE::A),
            "192.0.2.1"
        );
        assert_eq!(resolve(&format!("Alpha.node.{datacenter}.consul"), TYPE::A), "192.0.2.1");
        assert_eq!(
            resolve(&format!("_db._tcp.{datacenter}.consul"), TYPE::SRV),
            "db.example.org:8080"
        );
    }
    assert_eq!(resolve("_db._tcp.consul", TYPE::SRV), "db.example.org:8080");
    assert_eq!(resolve("db1.rack.node.quorate", TYPE::A), "db1.example.org");
    for missing in ["web.service.dc2.consul", "beta.node.consul", "_private.service.consul"] {
        assert_eq!(resolve(missing, TYPE::A), "NameError", "{missing}");
    }
}

/// Resolvers that minimise queries stop at the first NXDOMAIN.
#[test]
fn every_ancestor_of_a_name_exists() {
    for name in [
        "v1.2.web.service.dc1.dc.consul",
        "_web._public.service.quorate.consul",
        "_web._public.quorate",
        "_web._tcp.consul",
        "db1.rack.node.consul",
    ] {
        for (dot, _) in name.match_indices('.') {
            assert_ne!(resolve(&name[dot + 1..], TYPE::A), "NameError", "{name} at {dot}");
        }
    }
}

#[test]
fn edns_is_read_and_written_in_wire_order() {
    let respond = |version: u8, flags: u8, records: u8| {
        let mut query = question("web.service.quorate", TYPE::A.into()).build_bytes_vec().unwrap();
        query[11] = records;
        for _ in 0..records {
            query.extend([0, 0, 41, 16, 0, 0, version, flags, 0, 0, 4, 0, 12, 0, 0]);
        }
        answer(&query, Some(&catalog()), Over::Udp).unwrap()
    };
    // The response code, the number of answers, and the TTL field of the OPT record.
    let summary =
        |bytes: Vec<u8>| (bytes[3] & 0xf, bytes[7], bytes[bytes.len() - 6..][..4].to_vec());
    assert_eq!(summary(respond(0, 0, 1)), (0, 2, vec![0, 0, 0, 0]));
    assert_eq!(summary(respond(0, 0xc0, 1)), (0, 2, vec![0, 0, 0x80, 0]), "only DO is echoed");
    assert_eq!(summary(respond(1, 0, 1)), (0, 0, vec![1, 0, 0, 0]), "BADVERS");
    assert_eq!(respond(0, 0, 2)[3] & 0xf, 1, "two OPT records are a format error");
}

#[test]
fn missing_names_differ_from_foreign_names() {
    for (name, kind, is) in [
        ("none.service.quorate", TYPE::A, "NameError"),
        ("private.web.service.quorate", TYPE::A, "NameError"),
        ("web.quorate", TYPE::A, "NameError"),
        ("ü.service.quorate", TYPE::A, "NameError"),
        // These names exist, but have no records of the type.
        ("old.service.quorate", TYPE::A, ""),
        ("web.service.quorate", TYPE::MX, ""),
        ("_web._tcp.service.quorate", TYPE::A, ""),
        ("service.quorate", TYPE::A, ""),
        ("_tcp.service.quorate", TYPE::SRV, ""),
        ("quorate", TYPE::NS, ""),
        ("example.org", TYPE::A, "Refused"),
        ("web.service.quorate.example.org", TYPE::A, "Refused"),
    ] {
        assert_eq!(resolve(name, kind), is, "{name} {kind:?}");
    }
    // A node without a catalogue returns SERVFAIL, so that the client tries another.
    let query = question("web.service.quorate", TYPE::A.into()).build_bytes_vec().unwrap();
    let unknown = answer(&query, None, Over::Udp).unwrap();
    assert_eq!(Packet::parse(&unknown).unwrap().rcode(), RCODE::ServerFailure);
}

#[test]
fn an_oversized_response_is_truncated_and_flagged() {
    let instance = |at: u32| {
        let address = std::net::Ipv4Addr::from_bits(0x0a00_0000 + at).to_string();
        let value = json!({
            "node": "07".repeat(32), "address": address, "state": "passing", "service": { "port": 80 },
        });
        let key = key(&"web".parse().unwrap(), &format!("i{at}"));
        (key.into_bytes(), value.to_string().into_bytes())
    };
    let catalog = Catalog::load(1, (0..500).map(instance));
    let mut query = question("web.service.quorate", TYPE::A.into());
    let told = |query: &Packet<'_>, over| {
        let query = query.build_bytes_vec().unwrap();
        let bytes = answer(&query, Some(&catalog), over).unwrap();
        let told = Packet::parse(&bytes).unwrap();
        (bytes.len(), told.has_flags(PacketFlag::TRUNCATION), told.answers.len())
    };
    let (length, is_cut, count) = told(&query, Over::Udp);
    assert!(length <= 512 && is_cut && count > 20, "{length} {count}");
    assert!(!told(&query, Over::Tcp).1);
    assert_eq!(told(&query, Over::Tcp).2, 500);
    *query.opt_mut() =
        Some(OPT { opt_codes: Vec::new(), udp_packet_size: 4_096, version: 0, flags: 0 });
    let (length, is_cut, more) = told(&query, Over::Udp);
    assert!(length <= 1_232 && is_cut && more > 2 * count, "{length} {more}");
}

#[test]
fn malformed_queries_are_rejected_or_ignored() {
    let good = question("web.service.quorate", TYPE::A.into()).build_bytes_vec().unwrap();
    let catalog = catalog();
    let rcode =
        |query: &[u8]| answer(query, Some(&catalog), Over::Udp).map(|response| response[3] & 0xf);
    assert_eq!(rcode(&good), Some(0));
    for length in 0..good.len() {
        assert_eq!(rcode(&good[..length]), (length >= 12).then_some(1), "{length}");
    }
    let changed = |at: usize, to: u8| {
        let mut query = good.clone();
        query[at] = to;
        query
    };
    // A response; another opcode; two questions; a name with a compression pointer.
    assert_eq!(rcode(&changed(2, 0x80)), None);
    assert_eq!(rcode(&changed(2, 0x28)), Some(4));
    assert_eq!(rcode(&changed(5, 2)), Some(1));
    assert_eq!(rcode(&changed(12, 0xc0)), Some(1));
    // An unknown type gets an empty answer.
    let odd = changed(good.len() - 4, 0xfe);
    let response = answer(&odd, Some(&catalog), Over::Udp).unwrap();
    assert_eq!((response[3] & 0xf, response[7]), (0, 0));
    assert_eq!(response[12..good.len()], odd[12..]);
    // No corrupted byte makes the server panic.
    for at in 0..good.len() {
        for to in [0, 1, 0x3f, 0x7f, 0xff] {
            rcode(&changed(at, to));
        }
    }
}
