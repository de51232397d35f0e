//! Puts, deletes and transactions. Each is one etcd transaction.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_cluster::cluster::Error;
use quorate_cluster::registry::kv::Keys;
use quorate_cluster::registry::{
    self, Command, Fence, MAX_KEY_BYTES, MAX_OPS, MAX_VALUE_BYTES, Refusal, Relation, Reply,
    Subject,
};
use quorate_machine::sorted::SortedSet;

use super::leases::check_id;
use super::step::Step;
use crate::api::{Compare, Op, Outcome, Response, Txn};
use crate::keyspace::{Keyspace, user_item};
use crate::records::{BARRIER, HOLDERS, KEYS, key};

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyWrite {
    fence: Option<Fence>,
    /// The key of a put or a delete, and the revision that it must have.
    previous: Option<(Bytes, u64)>,
    /// A put or a delete is a transaction of one operation, with another reply.
    is_txn: bool,
    compare: Vec<registry::Compare>,
    then: Vec<registry::Op>,
    otherwise: Vec<registry::Op>,
}

fn check(ops: &[registry::Op]) -> Result<(), Refusal> {
    let mut written = SortedSet::new();
    ops.iter().try_for_each(|op| match op {
        registry::Op::Put { key, .. } | registry::Op::Delete { key } if !written.insert(key) => {
            Err(Refusal::DuplicateKey)
        }
        registry::Op::Put { key, .. } if !(1..=MAX_KEY_BYTES).contains(&key.len()) => {
            Err(Refusal::BadKey)
        }
        registry::Op::Put { value, .. } if value.len() > MAX_VALUE_BYTES => Err(Refusal::BadValue),
        registry::Op::Put { lease: Some(lease), .. } => check_id(*lease).map(drop),
        _ => Ok(()),
    })
}

fn translate(ops: &[registry::Op]) -> Vec<Op> {
    let op = |op: &registry::Op| match op.clone() {
        registry::Op::Put { key: name, value, lease } => {
            Op::Put { key: key(KEYS, &name), value, lease }
        }
        registry::Op::Delete { key: name } => Op::Delete(key(KEYS, &name)),
        registry::Op::Get { key: name } => Op::get(key(KEYS, &name)),
    };
    ops.iter().map(op).collect()
}

fn size(ops: &[registry::Op]) -> usize {
    let size = |op: &registry::Op| match op {
        registry::Op::Put { key, value, .. } => key.len() + value.len(),
        registry::Op::Delete { key } | registry::Op::Get { key } => key.len(),
    };
    ops.iter().map(size).sum()
}

/// In the registry a missing key is unequal to every value, and in etcd it is not.
fn needs_negation(compare: &registry::Compare) -> bool {
    matches!((&compare.subject, compare.relation), (Subject::Value(_), Relation::NotEqual))
}

impl KeyWrite {
    /// Returns the empty transaction, which writes [`BARRIER`].
    pub(super) fn barrier() -> KeyWrite {
        KeyWrite { is_txn: true, ..KeyWrite::default() }
    }

    pub(super) fn new(command: Command) -> Result<KeyWrite, Refusal> {
        let single = |key: &Bytes, op, previous: Option<u64>, fence| KeyWrite {
            fence,
            previous: previous.map(|revision| (key.clone(), revision)),
            is_txn: false,
            compare: Vec::new(),
            then: vec![op],
            otherwise: Vec::new(),
        };
        let write = match command {
            Command::Put { key, value, lease, previous, fence } => {
                single(&key.clone(), registry::Op::Put { key, value, lease }, previous, fence)
            }
            Command::Delete { key, previous, fence } => {
                single(&key.clone(), registry::Op::Delete { key }, previous, fence)
            }
            Command::Txn { compare, then, otherwise, fence } => {
                KeyWrite { fence, previous: None, is_txn: true, compare, then, otherwise }
            }
            _ => return Err(Refusal::Undecodable),
        };
        if write.compare.len().max(write.then.len()).max(write.otherwise.len()) > MAX_OPS {
            return Err(Refusal::TooManyOps);
        }
        check(&write.then).and_then(|()| check(&write.otherwise)).map(|()| write)
    }

    pub(super) fn request_bytes(&self) -> usize {
        let copies = 1 + self.compare.iter().filter(|it| needs_negation(it)).count();
        let compared: usize = self.compare.iter().map(registry::Compare::bytes).sum();
        compared + size(&self.then) + copies * size(&self.otherwise)
    }

    pub(super) fn keys(&self) -> Vec<Bytes> {
        let written = |op: &registry::Op| match op {
            registry::Op::Put { key, .. } | registry::Op::Delete { key } => Some(key.clone()),
            registry::Op::Get { .. } => None,
        };
        self.then.iter().chain(&self.otherwise).filter_map(written).collect()
    }

    pub(super) fn growth(&self, keyspace: &Keyspace) -> u64 {
        let growth = |op: &registry::Op| {
            let registry::Op::Put { key: name, value, .. } = op else { return 0 };
            match keyspace.items.get(&key(KEYS, name)) {
                Some(before) => value.len().saturating_sub(before.value.len()),
                None => name.len() + value.len(),
            }
        };
        self.then.iter().chain(&self.otherwise).map(growth).sum::<usize>() as u64
    }

    /// Returns the operations that run once the fence and the previous revision are confirmed.
    fn body(&self) -> Vec<Op> {
        let compare = |it: &registry::Compare, relation| Compare {
            keys: Keys::One(key(KEYS, &it.key)),
            subject: it.subject.clone(),
            relation,
        };
        let (negated, plain): (Vec<_>, Vec<_>) =
            self.compare.iter().partition(|it| needs_negation(it));
        let (mut body, otherwise) = (translate(&self.then), translate(&self.otherwise));
        if self.compare.is_empty() && body.is_empty() {
            body.push(Op::Put { key: BARRIER, value: Bytes::new(), lease: None });
        }
        // etcd counts a nested operation against the limit of its parent, so nest only if needed.
        if !plain.is_empty() {
            let compare = plain.iter().map(|it| compare(it, it.relation)).collect();
            body = vec![Op::Txn(Txn { compare, then: body, otherwise: otherwise.clone() })];
        }
        for it in negated {
            let compare = vec![compare(it, Relation::Equal)];
            body = vec![Op::Txn(Txn { compare, then: otherwise.clone(), otherwise: body })];
        }
        body
    }

    /// Returns the keys that the write depends on, each with its required revision.
    fn guards(&self) -> impl Iterator<Item = (Bytes, u64)> {
        // No token is 0, which etcd would take for a missing key.
        let fence = self.fence.iter().map(|it| (key(HOLDERS, &it.name), it.token.max(1)));
        fence.chain(self.previous.iter().map(|(name, revision)| (key(KEYS, name), *revision)))
    }

    pub(super) fn next(&self, response: Option<Response>) -> Step {
        match response {
            Some(Response::Txn { header, held: true, outcomes }) => {
                let reply = self.reply(header.revision, outcomes);
                Step::Answer(reply.ok_or_else(|| Error::Unknown(<_>::default())))
            }
            Some(Response::Txn { header, outcomes, .. }) => {
                Step::refuse(self.refusal(&Keyspace::of(header.revision, outcomes)))
            }
            _ => Step::Write(Txn {
                compare: self.guards().map(|(key, at)| Compare::unchanged(key, at)).collect(),
                then: self.body(),
                otherwise: self.guards().map(|(key, _)| Op::get(key)).collect(),
            }),
        }
    }

    fn refusal(&self, read: &Keyspace) -> Refusal {
        let current = self.fence.as_ref().and_then(|it| read.holder(&it.name)).map(|it| it.token);
        match &self.previous {
            Some((name, _)) if current == self.fence.as_ref().map(|it| it.token) => {
                Refusal::StaleRevision { current: read.modified(&key(KEYS, name)) }
            }
            _ => Refusal::StaleToken { current },
        }
    }

    /// Returns `None` if etcd's response does not match the request.
    fn reply(&self, revision: u64, mut outcomes: Vec<Outcome>) -> Option<Reply> {
        let (mut held, mut negations) =
            (true, self.compare.iter().filter(|it| needs_negation(it)).count());
        while let [Outcome::Txn(is_true, inner)] = &mut outcomes[..] {
            held = *is_true == (negations == 0);
            (negations, outcomes) = (negations.saturating_sub(1), core::mem::take(inner));
        }
        outcomes.truncate(if held { self.then.len() } else { self.otherwise.len() });
        let outcomes = outcomes.iter().map(|outcome| match outcome {
            Outcome::Put(version) => registry::Outcome::Put { version: *version },
            Outcome::Deleted(existed) => registry::Outcome::Deleted { existed: *existed },
            read => registry::Outcome::Got(read.item().map(user_item)),
        });
        let outcomes: Vec<registry::Outcome> = outcomes.collect();
        match outcomes[..] {
            _ if self.is_txn => Some(Reply::Txn { revision, held, outcomes }),
            [registry::Outcome::Put { version }] => Some(Reply::Written { revision, version }),
            [registry::Outcome::Deleted { existed }] => Some(Reply::Deleted { revision, existed }),
            _ => None,
        }
    }
}
