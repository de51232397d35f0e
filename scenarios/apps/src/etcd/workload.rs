//! Generates requests from their types, with keys, leases and tokens that exist.

use std::collections::BTreeMap;

use quorate_core::cluster::{Read, Request};
use quorate_core::machine::NodeId;
use quorate_core::registry::{
    Command, Item, MAX_KEY_BYTES, MAX_OPS, MAX_TTL_MS, MAX_VALUE_BYTES, MIN_TTL_MS, Query, Refusal,
    kv,
};
use quorate_sim::Rng;
use quorate_sim::generate::{Path, Vocabulary, generate};
use serde::de::DeserializeOwned;

use super::process::LOCKS;
use super::store::State;

/// The locks of the nodes' candidates, and one whose holders ignore requests to step down.
pub(super) const NAMES: [&str; 3] = [LOCKS[0], LOCKS[1], MANUAL];
pub(super) const MANUAL: &str = "m";
/// The only key that is written with a lease. No query reads it.
pub(super) const LEASED: &str = "z";

const RARE: [&[&str]; 4] = [
    &[],
    &["Put", "Delete", "Txn"],
    &["Put", "Delete", "Txn", "Revoke", "Withdraw", "Grant"],
    &["Grant", "Revoke", "Campaign", "Withdraw", "Release", "StepDown"],
];

#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    /// The leases that it was granted, oldest first.
    pub(super) leases: Vec<u64>,
    /// The variants that this seed rarely draws, so that the others meet more often.
    rare: &'static [&'static str],
    /// Whether some of its requests break a limit.
    is_careless: bool,
    /// The refusals that those must get, by ticket.
    pub(super) invalid: BTreeMap<u64, Refusal>,
    /// The value of its next write.
    ticket: u64,
    state: State,
}

impl Client {
    pub(super) fn new(rng: &mut Rng, is_careless: bool) -> Client {
        Client { is_careless, rare: rng.any(&RARE), ..Client::default() }
    }

    fn item(&self, family: &str, rng: &mut Rng) -> Option<&Item> {
        let items = self.state.values().filter(|it| it.key.starts_with(family.as_bytes()));
        rng.pick(&items.collect::<Vec<_>>()).copied()
    }

    pub(super) fn any<T: DeserializeOwned>(&mut self, rng: &mut Rng) -> T {
        generate(rng, self).expect("requests accept all numbers and bytes")
    }

    pub(super) fn request(&mut self, ticket: u64, state: State, rng: &mut Rng) -> Request {
        self.ticket = ticket;
        self.state = state;
        // A node that is down does not use up its ticket.
        self.invalid.remove(&ticket);
        if self.is_careless && rng.one_in(20) {
            return rng.any(&[
                Request::Upgrade { level: 3 },
                Request::Change(Command::Kv(kv::Command::Txn(kv::Txn::default()).into())),
                Request::Query { query: Query::Index, read: Read::Linearizable },
                Request::Remove { node: plain_node(ticket % 5) },
            ]);
        }
        let mut command = match rng.below(12) {
            0 => return Request::KeepAlive { lease: self.number(&["lease"], rng) },
            1..4 => {
                return Request::Query {
                    query: self.any(rng),
                    read: rng.any(&[Read::Local, Read::Linearizable]),
                };
            }
            _ => self.any(rng),
        };
        match &mut command {
            Command::Put { key, lease: Some(_), .. } => *key = LEASED.into(),
            Command::StepDown { to: Some(to), .. } => *to = plain_node(1 + rng.below(3)),
            _ => {}
        }
        if self.is_careless && rng.one_in(8) {
            self.invalid.extend(break_limit(&mut command, rng).map(|refusal| (ticket, refusal)));
        }
        Request::Change(command)
    }
}

fn plain_node(number: u64) -> NodeId {
    let mut id = NodeId([0; 32]);
    id.0[4] = number as u8;
    id
}

fn break_limit(command: &mut Command, rng: &mut Rng) -> Option<Refusal> {
    let key_bytes = rng.any(&[0, MAX_KEY_BYTES + 1]);
    let (field, bytes, refusal) = match (command, rng.one_in(4)) {
        (Command::Put { key, .. }, false) => (key, key_bytes, Refusal::BadKey),
        (Command::Put { value, .. }, true) => (value, MAX_VALUE_BYTES + 1, Refusal::BadValue),
        (Command::Campaign { name, .. }, false) => (name, key_bytes, Refusal::BadName),
        (Command::Campaign { value, .. }, true) => (value, MAX_KEY_BYTES + 1, Refusal::BadValue),
        (Command::Grant { ttl_ms, .. }, _) => {
            *ttl_ms = rng.any(&[MIN_TTL_MS - 1, MAX_TTL_MS + 1]);
            return Some(Refusal::BadTtl);
        }
        (Command::Txn { then, .. }, _) => {
            *then = vec![then.pop()?; MAX_OPS + 1];
            return Some(Refusal::TooManyOps);
        }
        _ => return None,
    };
    *field = vec![b'k'; bytes].into();
    Some(refusal)
}

impl Vocabulary for Client {
    fn number(&mut self, path: Path<'_>, rng: &mut Rng) -> u64 {
        match path {
            [.., "lease"] => self.leases.iter().nth_back(rng.below(4) as usize).map_or(1, |it| *it),
            [.., "ttl_ms"] => 500 + rng.below(8_000),
            [.., "priority" | "Version"] => rng.below(3),
            [.., "limit"] => rng.below(6),
            _ if rng.one_in(5) => 0,
            [.., "token"] => self.item("holders/", rng).map_or(1, |it| it.mod_revision),
            _ => self
                .item("keys/", rng)
                .map_or(1, |it| rng.any(&[it.mod_revision, it.create_revision])),
        }
    }

    fn text(&mut self, path: Path<'_>, rng: &mut Rng) -> Vec<u8> {
        match path {
            [.., "value"] => self.ticket.to_be_bytes().into(),
            [.., "Value"] => self.item("keys/", rng).map_or(Vec::new(), |it| it.value.to_vec()),
            ["Campaign" | "Withdraw" | "Release", "name"] => MANUAL.into(),
            ["Names" | "Prefix"] | ["Names", "prefix"] if rng.one_in(2) => Vec::new(),
            [.., "name" | "Name"] | ["Names", ..] => rng.any(&NAMES).into(),
            _ => rng.any(&["k", "k\0", "k/", "k/a", "l"]).into(),
        }
    }

    fn length(&mut self, path: Path<'_>, rng: &mut Rng) -> u64 {
        rng.below(if path.ends_with(&["compare"]) { 4 } else { 3 })
    }

    /// Skips the requests that need Quorate's own cluster, and prefers those that build up state.
    fn variant(&mut self, names: &[&'static str], rng: &mut Rng) -> usize {
        let index = rng.below(names.len() as u64) as usize;
        let redraws = match names[index] {
            "Kv" | "Lease" | "Leases" | "Index" => true,
            name if self.rare.contains(&name) => !rng.one_in(10),
            "Put" | "Txn" | "Campaign" | "Value" | "NotEqual" => false,
            "Revoke" | "Withdraw" => !rng.one_in(4),
            _ => rng.one_in(2),
        };
        if redraws { self.variant(names, rng) } else { index }
    }

    fn is_some(&mut self, path: Path<'_>, rng: &mut Rng) -> bool {
        !matches!(path, ["Txn", .., "lease"]) && rng.one_in(4)
    }
}
