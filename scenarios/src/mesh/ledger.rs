//! Records all writes for the [model](super::model), and compares the nodes' final state with the
//! model's.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::cow::CowVec;
use quorate_core::entry::{Entry, Op};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::membership::State;
use quorate_core::seal::Plain;
use quorate_core::store::{Change, Store, WriteError};
use quorate_core::value::{Found, scan};
use quorate_sim::{System, View};

use super::model::members::{ModelMember, Outside, Stands};
use super::model::{Model, Reading, Reads, Written, key_of};
use super::{Mesh, marks};

/// The pending writes, and the history of outcomes.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    asked: SortedMap<u64, Vec<Change>>,
    /// For each node with a queued removal, its log's length and its sight after its last step.
    before_removal: SortedMap<usize, (u64, VisibleEntries)>,
    pub(super) happened: CowVec<Arc<WriteOutcome>>,
}

#[derive(Clone, Debug)]
pub(super) enum WriteOutcome {
    Written(Written),
    Refused {
        by: usize,
        sight: VisibleEntries,
        changes: Vec<Change>,
        error: WriteError,
    },
    /// Node `by` crashed and lost its unsynced entries from sequence number `from` on.
    Lost {
        by: usize,
        from: u64,
    },
}

/// The entries that are visible to a node at one moment.
#[derive(Clone, Debug)]
pub(super) struct VisibleEntries {
    seen: Vec<u64>,
    unread: Arc<SortedSet<(usize, u64)>>,
    /// The marks of the node's base checkpoint, if it cannot decrypt every entry.
    pruned: Arc<[u64]>,
}

impl Ledger {
    pub(super) fn ask(&mut self, ticket: u64, changes: Vec<Change>) {
        self.asked.insert(ticket, changes);
    }

    fn is_removal(&self, ticket: u64) -> bool {
        let mut changes = self.asked.get(&ticket).into_iter().flatten();
        changes.any(|change| matches!(change, Change::Remove { .. }))
    }
}

impl Mesh {
    /// Records the write results of the step that `node` has just made.
    pub(super) fn record_writes(&mut self, node: usize, view: &View<'_, Self>) {
        let before = self.ledger.before_removal.remove(&node);
        let Some(actor) = view.machine(node) else { return };
        let Some(store) = actor.node.store() else { return };
        let log = view.log(node);
        if actor.unanswered.iter().any(|ticket| self.ledger.is_removal(*ticket)) {
            self.ledger.before_removal.insert(node, (log.len(), self.sight(store)));
        }
        if actor.answers.is_empty() {
            return;
        }
        let after = self.sight(store);
        let first = actor.answers.iter().find_map(|(_, result)| result.as_ref().ok());
        let mut height = first.map_or(after.seen[node], |link| link.seq - 1);
        // A removal truncates a chain, and releases the entries that waited for it. The writes ahead
        // of it saw what the last step left, unless this step stored something else first.
        let stored = |at| Some(Entry::decode(log.get(at)?.entry()?).ok()?.link());
        let mut before = before.filter(|(at, _)| first.is_some() && stored(*at).as_ref() == first);
        for (ticket, result) in &actor.answers {
            before.take_if(|_| result.is_ok() && self.ledger.is_removal(*ticket));
            let Some(changes) = self.ledger.asked.remove(ticket) else { continue };
            let mut sight = before.as_ref().map_or(&after, |(_, sight)| sight).clone();
            sight.seen[node] = height;
            if let (Ok(link), [_]) = (result, &actor.answers[..]) {
                self.owe((node, *ticket), &changes, link, store);
            }
            if result.is_ok() {
                changes.iter().for_each(|change| view.mark(marks::changed(change)));
            }
            let happened = match result {
                Ok(link) => {
                    height = link.seq;
                    let chain = store.chains().of(&link.author);
                    let meta = chain.and_then(|chain| chain.get(link.seq));
                    let meta = meta.expect("an entry that was just written is stored");
                    let mut cites = vec![0; self.nodes];
                    for parent in meta.parents() {
                        let author = store.chains().chain(parent.author).author();
                        if let Some(author) = view.index(author) {
                            cites[author] = parent.seq;
                        }
                    }
                    WriteOutcome::Written(Written {
                        author: node,
                        seq: link.seq,
                        clock: meta.hlc,
                        hash: link.hash,
                        seen: sight.seen.into(),
                        unread: sight.unread,
                        pruned: sight.pruned,
                        cites: cites.into(),
                        changes,
                    })
                }
                Err(error) => {
                    WriteOutcome::Refused { by: node, sight, changes, error: error.clone() }
                }
            };
            self.ledger.happened.push(Arc::new(happened));
        }
    }

    /// Returns the entries that are visible in `store`.
    fn sight(&self, store: &Store) -> VisibleEntries {
        let chains = || (0..self.nodes).map(|node| store.chains().of(&self.id(node)));
        let seen = chains().map(|chain| chain.map_or(0, |chain| chain.height())).collect();
        let mut unread = SortedSet::new();
        let mut pruned = vec![0; self.nodes];
        if !store.is_all_read() {
            for (author, chain) in chains().enumerate() {
                let stored = chain.into_iter().flat_map(|chain| chain.held_from(1));
                let sealed = stored.filter(|(_, meta)| meta.sealed.is_some());
                unread.extend(sealed.map(|(seq, _)| (author, seq)));
                // A pruned change was replaced, possibly by an entry that this node cannot decrypt.
                if let Some(chain) = chain {
                    pruned[author] = chain.mark();
                    let gone =
                        (1..=chain.mark()).filter(|seq| matches!(chain.lasting(*seq), Some([])));
                    unread.extend(gone.map(|seq| (author, seq)));
                }
            }
        }
        VisibleEntries { seen, unread: Arc::new(unread), pruned: pruned.into() }
    }

    /// Records that `node` has restarted without the entries that it had not yet sent to any peer.
    pub(super) fn has_lost(&mut self, node: usize, view: &View<'_, Self>) {
        let store = view.machine(node).and_then(|actor| actor.node.store());
        let chain = store.and_then(|store| store.chains().of(&self.id(node)));
        let from = chain.map_or(0, |chain| chain.held()) + 1;
        self.ledger.happened.push(Arc::new(WriteOutcome::Lost { by: node, from }));
    }

    /// Checks that every node's state matches the model. If durable data was lost the true history
    /// is unknown, so the nodes are only compared with each other.
    pub(super) fn check_model(&self, view: &View<'_, Self>) -> Result<(), String> {
        if !self.lossy.is_empty() || self.torn_is_damage {
            return Ok(());
        }
        let exempt = |node: &usize| {
            self.expect.mirrors.contains(node) || self.expect.reads_a_part == Some(*node)
        };
        let nodes: Vec<usize> =
            self.honest(view).into_iter().filter(|node| !exempt(node)).collect();
        let store = |node: usize| view.machine(node).and_then(|actor| actor.node.store());
        let Some(first) = nodes.first().and_then(|node| store(*node)) else { return Ok(()) };
        let unknown = self.unknown();
        let model = self.model(&unknown)?;
        let chains = || (0..self.nodes).map(|node| first.chains().of(&self.id(node)));
        let heights: Vec<(u64, u64)> = chains()
            .map(|chain| chain.map_or((0, 0), |chain| (chain.held(), chain.height())))
            .collect();
        let is_stored = |author: usize, seq: u64| seq <= heights[author].0;
        let marks = chains().map(|chain| chain.map_or(0, |chain| chain.mark())).collect();
        // Whether a fork is detected depends on which nodes received its branches, so detected
        // forks are taken from the proofs.
        let forks = first.forks().iter().filter_map(|(author, proven)| {
            Some((view.index(*author).filter(|it| self.liars.contains(it))?, proven.fork.seq))
        });
        let outside =
            Outside { settled: marks, expelled: self.expelled.clone(), forks: forks.collect() };
        self.check_members(&model.members(&is_stored, &outside), first)?;
        self.check_secrets(&model, (nodes[0], first), view)?;
        let counts = |author: usize, seq: u64| seq <= heights[author].1;
        let expected = model.seen(&counts).all();
        for node in nodes {
            let Some(store) = store(node) else { continue };
            let mut found = self.read_all(node, store, view)?;
            found.retain(|key, _| !unknown.contains(key));
            if let Some(differs) = difference(&expected, &found) {
                return Err(format!(
                    "reads must match the model of all writes: at node {node}, {differs}"
                ));
            }
        }
        Ok(())
    }

    /// Checks the membership of `store` against the model.
    fn check_members(
        &self,
        expected: &SortedMap<usize, ModelMember>,
        store: &Store,
    ) -> Result<(), String> {
        for node in 0..self.nodes {
            let found = store.membership().get(&self.id(node)).map(|member| {
                let state = match member.state {
                    State::Active => Stands::Active,
                    State::Removed => Stands::Removed,
                    State::Forked => Stands::Forked,
                    State::Mirror => Stands::Mirror,
                };
                (state, member.limit)
            });
            let expected = expected.get(&node).map(|member| (member.stands, member.end));
            if found != expected {
                return Err(format!(
                    "membership must match the model: for node {node}, expected (state, last \
                     valid entry) {expected:?}, found {found:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the keys that malicious nodes may have written.
    fn unknown(&self) -> SortedSet<Bytes> {
        let mut unknown = SortedSet::new();
        if self.lied {
            unknown.insert(Bytes::from_static(b"k0"));
        }
        for happened in self.ledger.happened.iter() {
            let WriteOutcome::Written(written) = &**happened else { continue };
            if self.liars.contains(&written.author) {
                unknown.extend(written.changes.iter().filter_map(key_of).cloned());
            }
        }
        unknown
    }

    /// Builds the model from the recorded history.
    fn model(&self, unknown: &SortedSet<Bytes>) -> Result<Model, String> {
        let names: Vec<NodeId> = (0..self.nodes).map(|node| self.id(node)).collect();
        let mut model = Model::new(names, unknown.clone());
        for happened in self.ledger.happened.iter() {
            match &**happened {
                WriteOutcome::Written(written) => model.write(written)?,
                WriteOutcome::Lost { by, from } => model.lose(*by, *from),
                WriteOutcome::Refused { by, sight, changes, error } => {
                    let VisibleEntries { seen, unread, pruned } = sight;
                    if !model.refuses(*by, (seen, unread, pruned), changes, error) {
                        return Err(format!(
                            "a write may be refused only for a reason that the model confirms: \
                             node {by} refused {changes:?}: {error}"
                        ));
                    }
                }
            }
        }
        Ok(model)
    }

    /// Returns all keys and values that `node` reads.
    fn read_all(
        &self,
        node: usize,
        store: &Store,
        view: &View<'_, Self>,
    ) -> Result<SortedMap<Bytes, Reading>, String> {
        let mut all = SortedMap::new();
        for (key, reading) in scan(store.dag(), &[], &[]) {
            let reads = match reading.found {
                Found::Nothing => Reads::Nothing,
                Found::Counter(value) => Reads::Counter(value),
                Found::Set(members) => Reads::Set(members.into_iter().map(Bytes::from).collect()),
                Found::Register(write) => {
                    let position = self.log_index(store.meta(&write).position, view.log(node));
                    let record = position.and_then(|position| view.log(node).get(position));
                    let entry = record.and_then(|record| Entry::decode(record.entry()?).ok());
                    let value = entry.and_then(|entry| value_of(&entry, store, &key));
                    Reads::Register(
                        value.ok_or_else(|| format!("every register's value must be readable from the log: node {node} cannot read key {key:?}"))?,
                    )
                }
            };
            all.insert(Bytes::from(key), Reading { reads, conflict: reading.conflict });
        }
        Ok(all)
    }
}

/// Returns the value that `entry` writes to the register `key`, decoded as a host would.
fn value_of(entry: &Entry, store: &Store, key: &[u8]) -> Option<Bytes> {
    let plain = store.keyring().open(entry);
    let hidden = plain.as_ref().map_or_default(Plain::ops);
    entry.ops().iter().chain(&hidden).rev().find_map(|op| match op {
        Op::Put { key: of, value } if *of == key => Some(Bytes::copy_from_slice(value)),
        _ => None,
    })
}

/// Describes the first key whose value differs from the expected one.
fn difference(
    expected: &SortedMap<Bytes, Reading>,
    found: &SortedMap<Bytes, Reading>,
) -> Option<String> {
    let keys: SortedSet<&Bytes> = expected.keys().chain(found.keys()).collect();
    let key = keys.into_iter().find(|key| expected.get(*key) != found.get(*key))?;
    let describe = |reading: Option<&Reading>| {
        let mut text = format!("{:?}", reading.unwrap_or(&Reading::default()));
        text.truncate(200);
        text
    };
    Some(format!(
        "key {key:?}: expected {}, found {}",
        describe(expected.get(key)),
        describe(found.get(key))
    ))
}
