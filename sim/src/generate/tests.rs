use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::Deserialize;

use super::{Error, Path, Vocabulary, generate};
use crate::Rng;

/// Offers the same words everywhere, and omits half of the fields.
struct Words(&'static [&'static str]);

impl Vocabulary for Words {
    fn number(&mut self, path: Path<'_>, _: &mut Rng) -> u64 {
        if path == ["limits", "Bytes"] { 7 } else { u64::MAX }
    }

    fn text(&mut self, _: Path<'_>, rng: &mut Rng) -> Vec<u8> {
        rng.pick(self.0).expect("there are words").as_bytes().to_vec()
    }

    fn omits(&mut self, _: Path<'_>, rng: &mut Rng) -> bool {
        rng.below(2) == 0
    }
}

#[derive(Debug, Deserialize, PartialEq)]
struct Server {
    addresses: [Ipv4Addr; 8],
    #[serde(default)]
    limits: BTreeMap<String, Limit>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
enum Limit {
    Unlimited,
    Bytes(u32),
    Offset { by: i8 },
}

const WORDS: &[&str] = &["a", "b", "c", "d", "e", "f", "g", "10.0.0.1"];

#[test]
fn every_variant_is_generated_with_the_values_for_its_path() {
    let mut rng = Rng::new(0);
    let servers = (0..50).map(|_| generate::<Server>(&mut rng, &mut Words(WORDS)).unwrap());
    let limits: BTreeSet<Limit> = servers.flat_map(|it| it.limits.into_values()).collect();
    assert_eq!(limits, [Limit::Unlimited, Limit::Bytes(7), Limit::Offset { by: -1 }].into());
}

/// Drawing the whole value again would take millions of attempts.
#[test]
fn only_a_refused_string_is_drawn_again_and_the_seed_determines_the_result() {
    let server = || generate::<Server>(&mut Rng::new(3), &mut Words(WORDS)).unwrap();
    assert_eq!(server().addresses, [Ipv4Addr::new(10, 0, 0, 1); 8]);
    assert_eq!(server(), server());
}

#[test]
fn a_field_without_a_valid_word_is_named() {
    let result = generate::<Server>(&mut Rng::new(0), &mut Words(&["a"]));
    assert!(matches!(&result, Err(Error::Refused(why)) if why.starts_with("`addresses`")));
}
