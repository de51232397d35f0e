//! Tests that every limit of a definition accepts its maximum and rejects one more.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use crate::definition::STANDBYS;
use crate::definition::address::{Address, MAX_ADDRESSES};
use crate::definition::{
    Database, Definition, MAX_COUNT, MAX_DATABASES, MAX_LIMIT_MS, MAX_LISTED, MAX_SERVICES,
    MAX_WORDS, MAX_WORDS_BYTES, TTL_MS,
};
use crate::ring::MAX_PARTITIONS;
use crate::service::{self, Service};
use crate::values::{Label, MAX_LABEL_BYTES, MAX_NAME_BYTES, Mode, Name, Span};

/// A limit's name, its maximum, and a function that fills a definition to a given size.
type LimitCase = (&'static str, usize, fn(&mut Definition, usize));

fn name(n: usize) -> Name {
    format!("n{n}").parse().expect("a name")
}

fn names(count: usize) -> Vec<Name> {
    (0..count).map(name).collect()
}

fn labels(count: usize) -> Vec<Label> {
    names(count).iter().map(|name| name.as_str().parse().expect("a label")).collect()
}

fn database(path: String, copies: u32) -> Database {
    Database { path, copies, keep: Span(0) }
}

fn service() -> Service {
    serde_json::from_str(r#"{"port":80}"#).expect("a service")
}

fn words(count: usize) -> Vec<String> {
    let mut words = vec!["a".to_string(); count];
    words[0] = "/bin/app".to_string();
    words
}

const LIMITS: &[LimitCase] = &[
    ("count", MAX_COUNT as usize, |it, n| {
        (it.mode, it.count) = (Mode::Pool, u32::try_from(n).ok());
    }),
    ("partitions", MAX_PARTITIONS as usize, |it, n| {
        (it.mode, it.partitions) = (Mode::Ring, u32::try_from(n).ok());
    }),
    ("arguments", MAX_WORDS, |it, n| it.run = words(n)),
    ("bytes of arguments", MAX_WORDS_BYTES, |it, n| {
        it.run = vec!["/bin/app".to_string(), "a".repeat(n - "/bin/app".len())];
    }),
    ("databases", MAX_DATABASES, |it, n| {
        it.database = (0..n).map(|n| (name(n), database(format!("{n}.db"), 1))).collect();
    }),
    ("copies", STANDBYS + 1, |it, n| {
        let copies = u32::try_from(n).unwrap_or(0);
        it.database = BTreeMap::from([(name(1), database("a".to_string(), copies))]);
    }),
    ("the path of a database", 1_024, |it, n| {
        it.database = BTreeMap::from([(name(1), database("a".repeat(n), 1))]);
    }),
    ("services", MAX_SERVICES, |it, n| {
        it.service = (0..n).map(|n| (name(n), service())).collect();
    }),
    ("tags", service::MAX_WORDS, |it, n| {
        let tags = names(n).iter().map(ToString::to_string).collect();
        it.service.insert(name(1), Service { tags, ..service() });
    }),
    ("meta", service::MAX_WORDS, |it, n| {
        let meta = names(n).iter().map(|name| (name.to_string(), String::new())).collect();
        it.service.insert(name(1), Service { meta, ..service() });
    }),
    ("bytes of tags", service::MAX_WORDS_BYTES, |it, n| {
        let tags = ["a".repeat(n)].into();
        it.service.insert(name(1), Service { tags, ..service() });
    }),
    ("addresses", MAX_ADDRESSES, |it, n| {
        let ip = |n| format!("10.0.0.{}", n + 1).parse().expect("an address");
        it.address = (0..n).map(|n| Address { ip: ip(n), interface: "eth0".to_string() }).collect();
    }),
    ("need", MAX_LISTED, |it, n| it.place.need = labels(n)),
    ("prefer", MAX_LISTED, |it, n| it.place.prefer = labels(n)),
    ("avoid", MAX_LISTED, |it, n| it.place.avoid = labels(n)),
    ("nodes", MAX_LISTED, |it, n| it.place.nodes = vec!["a".to_string(); n]),
    ("beside", MAX_LISTED, |it, n| it.place.beside = names(n)),
    ("apart", MAX_LISTED, |it, n| it.place.apart_from = names(n)),
    ("after", MAX_LISTED, |it, n| it.after = names(n)),
    ("ttl", TTL_MS.1 as usize, |it, n| it.ttl = Span(n as u64)),
    ("start", MAX_LIMIT_MS as usize, |it, n| it.start_within = Span(n as u64)),
    ("stop", MAX_LIMIT_MS as usize, |it, n| it.stop_within = Span(n as u64)),
    ("every", MAX_LIMIT_MS as usize, |it, n| it.check.every = Span(n as u64)),
    ("within", MAX_LIMIT_MS as usize, |it, n| it.check.within = Span(n as u64)),
];

#[test]
fn each_limit_accepts_its_maximum_and_rejects_one_more() {
    for (what, most, fill) in LIMITS {
        let checked = |count| {
            let run = vec!["/bin/app".to_string()];
            let mut definition = Definition::new("shop".parse().expect("a name"), run);
            fill(&mut definition, count);
            definition.check()
        };
        assert_eq!(checked(*most), Ok(()), "{what}: {most}");
        assert!(checked(most + 1).is_err(), "{what}: {}", most + 1);
    }
}

#[test]
fn values_below_the_minimum_are_rejected() {
    let refused = |change: fn(&mut Definition)| {
        let mut definition = Definition::new(name(1), vec!["/bin/app".to_string()]);
        change(&mut definition);
        definition.check().is_err()
    };
    assert!(!refused(|it| it.ttl = Span(TTL_MS.0)) && refused(|it| it.ttl = Span(TTL_MS.0 - 1)));
    assert!(!refused(|it| it.check.every = Span(100)) && refused(|it| it.check.every = Span(99)));
    assert!(refused(|it| it.check.within = Span(0)) && refused(|it| it.stop_within = Span(0)));
    assert!(refused(|it| it.start_within = Span(0)) && refused(|it| it.size = 0));
    assert!(refused(|it| it.check.failures = 0));
    assert!(refused(|it| {
        it.database = BTreeMap::from([(name(2), database("a.db".to_string(), 0))]);
    }));
    let databases = |it: &mut Definition| {
        it.database = (0..2).map(|n| (name(n), database("a.db".to_string(), 1))).collect();
    };
    assert!(refused(databases), "two databases cannot share a file");
}

#[test]
fn names_and_labels_have_their_length() {
    let fits = |bytes| "a".repeat(bytes).parse::<Name>().is_ok();
    assert!(fits(1) && fits(MAX_NAME_BYTES) && !fits(MAX_NAME_BYTES + 1) && !fits(0));
    let fits = |bytes| "a".repeat(bytes).parse::<Label>().is_ok();
    assert!(fits(1) && fits(MAX_LABEL_BYTES) && !fits(MAX_LABEL_BYTES + 1) && !fits(0));
}
