//! Keys under the prefix at one revision: all of them in the mirror, or those that one read returned.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use bytes::Bytes;
use quorate_cluster::registry::kv::Keys;
use quorate_cluster::registry::{
    Candidate, Holder, Item, MAX_ITEM_BYTES, MAX_ITEMS, NameView, Query, Refusal, Reply,
    SteppingDown,
};
use quorate_machine::cow::CowMap;

use crate::api::{Op, Outcome};
use crate::records::{self, HOLDERS, KEYS, STEP_DOWNS, StepDown, key};

#[derive(Clone, Debug, Default)]
pub(crate) struct Keyspace {
    pub(crate) revision: u64,
    pub(crate) items: CowMap<Bytes, Item>,
}

/// The state of one lock.
#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(crate) holder: Option<Holder>,
    /// The candidates, in grant order.
    pub(crate) queue: Vec<Candidate>,
    /// The request to the current holder, or to the last one if the lock is free.
    pub(crate) step_down: Option<StepDown>,
}

impl Lock {
    pub(crate) fn token(&self) -> Option<u64> {
        self.holder.as_ref().map(|holder| holder.token)
    }

    /// Returns the candidate that gets the lock next.
    pub(crate) fn successor(&self) -> Option<&Candidate> {
        let to = self.step_down.and_then(|it| it.to);
        self.queue.iter().find(|it| Some(it.node) == to).or(self.queue.first())
    }
}

/// Returns a user's key as the registry reports it.
pub(crate) fn user_item(item: &Item) -> Item {
    Item { key: item.key.slice(KEYS.len().min(item.key.len())..), ..item.clone() }
}

/// Returns the keys of `family` that begin with `prefix` and sort after `after`.
fn page(family: &[u8], prefix: &[u8], after: Option<&Bytes>) -> Keys {
    let mut keys = Keys::prefix(key(family, prefix));
    if let (Keys::Range { start, .. }, Some(after)) = (&mut keys, after) {
        *start = start.clone().max([family, after, &[0]].concat().into());
    }
    keys
}

/// Takes one page of `all`, and returns whether more follow.
fn take_page<T>(
    mut all: impl Iterator<Item = T>,
    limit: u32,
    size: impl Fn(&T) -> usize,
) -> (Vec<T>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    let more = all.any(|next| {
        bytes += size(&next);
        let is_full = page.len() == MAX_ITEMS::get().min(limit as usize)
            || (bytes > MAX_ITEM_BYTES::get() && !page.is_empty());
        page.extend((!is_full).then_some(next));
        is_full
    });
    (page, more)
}

/// Returns the reads that [`Keyspace::lock`] needs.
pub(crate) fn lock_reads(name: &[u8]) -> Vec<Op> {
    let queue = Op::get_all(Keys::prefix(records::queue_prefix(name)));
    vec![Op::get(key(HOLDERS, name)), Op::get(key(STEP_DOWNS, name)), queue]
}

/// Returns the reads that [`Keyspace::query`] needs.
pub(crate) fn reads(query: &Query) -> Vec<Op> {
    // One more key shows whether another page follows.
    let get_page = |keys, limit: u32| Op::Get {
        keys,
        limit: MAX_ITEMS::get().min(limit as usize) as u64 + 1,
        revision: 0,
    };
    match query {
        Query::Get { key: name } => vec![Op::get(key(KEYS, name))],
        Query::List { prefix, after, limit, .. } => {
            vec![get_page(page(KEYS, prefix, after.as_ref()), *limit)]
        }
        Query::Name { name } => lock_reads(name),
        Query::Names { prefix, after, limit } => vec![
            get_page(page(HOLDERS, prefix, after.as_ref()), *limit),
            Op::get_all(page(STEP_DOWNS, prefix, after.as_ref())),
        ],
        Query::Lease { .. } | Query::Leases { .. } | Query::Index => {
            vec![Op::get(records::CLUSTER)]
        }
    }
}

impl Keyspace {
    /// Collects the keys that a transaction read at `revision`.
    pub(crate) fn of(revision: u64, outcomes: Vec<Outcome>) -> Keyspace {
        let items = outcomes.into_iter().flat_map(|outcome| match outcome {
            Outcome::Items(items) => items,
            _ => Vec::new(),
        });
        Keyspace { revision, items: items.map(|item| (item.key.clone(), item)).collect() }
    }

    pub(crate) fn range(&self, keys: Keys) -> impl Iterator<Item = &Item> {
        let (Keys::One(start) | Keys::Range { start, .. }) = keys.clone();
        self.items.range(start..).map(|(_, item)| item).take_while(move |it| keys.contains(&it.key))
    }

    pub(crate) fn family(&self, family: &'static [u8]) -> impl Iterator<Item = &Item> {
        self.range(Keys::prefix(family))
    }

    /// Returns the revision at which `key` was last modified, or 0 if it is absent.
    pub(crate) fn modified(&self, key: &Bytes) -> u64 {
        self.items.get(key).map_or(0, |item| item.mod_revision)
    }

    pub(crate) fn lease(&self, lease: u64) -> Result<records::Lease, Refusal> {
        let item = self.items.get(&records::lease_key(lease));
        item.and_then(records::Lease::decode).ok_or(Refusal::UnknownLease)
    }

    fn step_down(&self, name: &[u8]) -> Option<StepDown> {
        self.items.get(&key(STEP_DOWNS, name)).and_then(StepDown::decode)
    }

    pub(crate) fn holder(&self, name: &[u8]) -> Option<Holder> {
        let Candidate { node, lease, since: token, priority, value } =
            records::decode_candidate(self.items.get(&key(HOLDERS, name))?);
        // etcd has no log clock, so there is no deadline to report.
        let request = self.step_down(name).filter(|it| it.token == token);
        let stepping_down = request.map(|it| SteppingDown { to: it.to, deadline_ms: 0 });
        Some(Holder { node, lease, token, priority, value, stepping_down })
    }

    pub(crate) fn lock(&self, name: &[u8]) -> Lock {
        let queue = self.range(Keys::prefix(records::queue_prefix(name)));
        let mut queue: Vec<Candidate> = queue.map(records::decode_candidate).collect();
        queue.sort_by_key(|it| (Reverse(it.priority), it.since));
        let holder = self.holder(name);
        let is_current = |it: &StepDown| holder.as_ref().is_none_or(|own| own.token == it.token);
        Lock { step_down: self.step_down(name).filter(is_current), holder, queue }
    }

    pub(crate) fn query(&self, query: &Query) -> Result<Reply, Refusal> {
        let revision = self.revision;
        Ok(match query {
            Query::Get { key: name } => {
                Reply::Value { revision, item: self.items.get(&key(KEYS, name)).map(user_item) }
            }
            Query::List { prefix, after, limit, keys_only } => {
                let all = self.range(page(KEYS, prefix, after.as_ref())).map(|item| Item {
                    value: if *keys_only { Bytes::new() } else { item.value.clone() },
                    ..user_item(item)
                });
                let (items, more) = take_page(all, *limit, |it| it.key.len() + it.value.len());
                Reply::Items { revision, items, more }
            }
            Query::Name { name } => match self.lock(name) {
                Lock { holder: None, queue, .. } if queue.is_empty() => {
                    return Err(Refusal::UnknownName);
                }
                Lock { holder, queue, .. } => {
                    Reply::Name { revision, name: NameView { name: name.clone(), holder, queue } }
                }
            },
            Query::Names { prefix, after, limit } => {
                let all = self.range(page(HOLDERS, prefix, after.as_ref())).map(|item| {
                    let name = item.key.slice(HOLDERS.len()..);
                    NameView { holder: self.holder(&name), name, queue: Vec::new() }
                });
                let (names, more) = take_page(all, *limit, |it| {
                    it.name.len() + it.holder.as_ref().map_or(0, |holder| holder.value.len())
                });
                Reply::Names { revision, names, more }
            }
            // They report the time left, which only etcd's leader knows, or the index of a log.
            Query::Lease { .. } | Query::Leases { .. } | Query::Index => {
                return Err(Refusal::Undecodable);
            }
        })
    }
}
