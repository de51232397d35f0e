//! Keeps a list of all that was written, as the [model](super::model) needs it, and compares what nodes read in the
//! end with what that says.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::cow::CowVec;
use quorate_core::entry::{Entry, Op};
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::seal::Plain;
use quorate_core::store::{Change, Store, WriteError};
use quorate_core::value::{Found, scan};
use quorate_sim::{System, View};

use super::model::members::{Member, Outside, Stands};
use super::model::{Model, Reading, Reads, Written, key_of};
use super::{Mesh, marks};

/// What was asked for, and what came of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    asked: BTreeMap<u64, Vec<Change>>,
    pub(super) happened: CowVec<Arc<Happened>>,
}

#[derive(Clone, Debug)]
pub(super) enum Happened {
    Written(Written),
    Refused {
        by: usize,
        sight: Sight,
        changes: Vec<Change>,
        error: WriteError,
    },
    /// A node died with these entries, before they were durable.
    Lost {
        by: usize,
        from: u64,
    },
}

/// What counts at a node at some moment.
#[derive(Clone, Debug)]
pub(super) struct Sight {
    seen: Vec<u64>,
    unread: Arc<BTreeSet<(usize, u64)>>,
    /// Of these entries some changes may have been replaced by what cannot be read.
    in_part: Arc<BTreeSet<(usize, u64)>>,
}

impl Ledger {
    pub(super) fn ask(&mut self, ticket: u64, changes: Vec<Change>) {
        self.asked.insert(ticket, changes);
    }
}

impl Mesh {
    /// Takes down what `node` answered to writes in the step that it just made.
    pub(super) fn take_down(&mut self, node: usize, view: &View<'_, Self>) {
        let Some(actor) = view.machine(node).filter(|actor| !actor.answers.is_empty()) else {
            return;
        };
        let Some(store) = actor.node.store() else { return };
        let Sight { mut seen, unread, in_part } = self.sight(store);
        // All of a step's writes have seen the same of others.
        let first = actor.answers.iter().find_map(|(_, result)| result.as_ref().ok());
        seen[node] = first.map_or(seen[node], |link| link.seq - 1);
        for (ticket, result) in &actor.answers {
            let Some(changes) = self.ledger.asked.remove(ticket) else { continue };
            let (seen_now, unread) = (seen.clone(), Arc::clone(&unread));
            let in_part = Arc::clone(&in_part);
            if let (Ok(link), [_]) = (result, &actor.answers[..]) {
                self.owe((node, *ticket), &changes, link, store);
            }
            if result.is_ok() {
                changes.iter().for_each(|change| view.mark(marks::changed(change)));
            }
            let happened = match result {
                Ok(link) => {
                    seen[node] = link.seq;
                    let chain = store.chains().of(&link.author);
                    let meta = chain.and_then(|chain| chain.get(link.seq));
                    let meta = meta.expect("what was just written is held");
                    let mut cites = vec![0; self.nodes];
                    for parent in meta.parents() {
                        let author = store.chains().chain(parent.author).author();
                        if let Some(author) = view.index(author) {
                            cites[author] = parent.seq;
                        }
                    }
                    Happened::Written(Written {
                        author: node,
                        seq: link.seq,
                        clock: meta.hlc,
                        hash: link.hash,
                        seen: seen_now.into(),
                        unread,
                        in_part,
                        cites: cites.into(),
                        changes,
                    })
                }
                Err(error) => {
                    let sight = Sight { seen: seen_now, unread, in_part };
                    Happened::Refused { by: node, sight, changes, error: error.clone() }
                }
            };
            self.ledger.happened.push(Arc::new(happened));
        }
    }

    /// What of `store` counts for who holds it.
    fn sight(&self, store: &Store) -> Sight {
        let chains = || (0..self.nodes).map(|node| store.chains().of(&self.id(node)));
        let seen = chains().map(|chain| chain.map_or(0, |chain| chain.height())).collect();
        let (mut unread, mut in_part) = (BTreeSet::new(), BTreeSet::new());
        if !store.is_all_read() {
            for (author, chain) in chains().enumerate() {
                let held = chain.into_iter().flat_map(|chain| chain.held_from(1));
                let sealed = held.filter(|(_, meta)| meta.sealed.is_some());
                unread.extend(sealed.map(|(seq, _)| (author, seq)));
                // What does not last was replaced, perhaps by what cannot be read here.
                if let Some(chain) = chain {
                    for seq in 1..=chain.mark() {
                        match chain.lasting(seq) {
                            Some([]) => drop(unread.insert((author, seq))),
                            Some(_) => drop(in_part.insert((author, seq))),
                            None => {}
                        }
                    }
                }
            }
        }
        Sight { seen, unread: Arc::new(unread), in_part: Arc::new(in_part) }
    }

    /// `node` is back, and has lost what it had not shown to anybody.
    pub(super) fn has_lost(&mut self, node: usize, view: &View<'_, Self>) {
        let store = view.machine(node).and_then(|actor| actor.node.store());
        let chain = store.and_then(|store| store.chains().of(&self.id(node)));
        let from = chain.map_or(0, |chain| chain.held()) + 1;
        self.ledger.happened.push(Arc::new(Happened::Lost { by: node, from }));
    }

    /// What every node reads is what was written, by the rules of the documentation. Where something durable was lost,
    /// nobody can say what was: there the nodes are compared with each other alone.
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
        let held = |author: usize, seq: u64| seq <= heights[author].0;
        let settled = chains().map(|chain| chain.map_or(0, |chain| chain.mark())).collect();
        // Whether a lie has come to light depends on who heard it; where it has, is taken from the proof.
        let forks = first.forks().iter().filter_map(|(author, proven)| {
            Some((view.index(*author).filter(|it| self.liars.contains(it))?, proven.fork.seq))
        });
        let outside = Outside { settled, expelled: self.expelled.clone(), forks: forks.collect() };
        self.check_members(&model.members(&held, &outside), first)?;
        self.check_secrets(&model, (nodes[0], first), view)?;
        let counts = |author: usize, seq: u64| seq <= heights[author].1;
        let expected = model.seen(&counts).all();
        for node in nodes {
            let Some(store) = store(node) else { continue };
            let mut found = self.read_all(node, store, view)?;
            found.retain(|key, _| !unknown.contains(key));
            if let Some(differs) = difference(&expected, &found) {
                return Err(format!("node {node} reads otherwise than was written: {differs}"));
            }
        }
        Ok(())
    }

    /// Who belongs to `store` is who was invited and not removed.
    fn check_members(
        &self,
        expected: &BTreeMap<usize, Member>,
        store: &Store,
    ) -> Result<(), String> {
        for node in 0..self.nodes {
            let found = store.membership().get(&self.id(node)).map(|member| {
                let stands = match member.state {
                    State::Active => Stands::Active,
                    State::Removed => Stands::Removed,
                    State::Forked => Stands::Forked,
                    State::Mirror => Stands::Mirror,
                };
                (stands, member.limit)
            });
            let expected = expected.get(&node).map(|member| (member.stands, member.end));
            if found != expected {
                return Err(format!("node {node} is {found:?} here, and was to be {expected:?}"));
            }
        }
        Ok(())
    }

    /// The keys at which liars have written, as far as anybody can say.
    fn unknown(&self) -> BTreeSet<Bytes> {
        let mut unknown = BTreeSet::new();
        if self.lied {
            unknown.insert(Bytes::from_static(b"k0"));
        }
        for happened in self.ledger.happened.iter() {
            let Happened::Written(written) = &**happened else { continue };
            if self.liars.contains(&written.author) {
                unknown.extend(written.changes.iter().filter_map(key_of).cloned());
            }
        }
        unknown
    }

    /// The model of all that took place.
    fn model(&self, unknown: &BTreeSet<Bytes>) -> Result<Model, String> {
        let names: Vec<NodeId> = (0..self.nodes).map(|node| self.id(node)).collect();
        let mut model = Model::new(names, unknown.clone());
        for happened in self.ledger.happened.iter() {
            match &**happened {
                Happened::Written(written) => model.write(written)?,
                Happened::Lost { by, from } => model.lose(*by, *from),
                Happened::Refused { by, sight, changes, error } => {
                    if !model.refuses(*by, (&sight.seen, &sight.unread), changes, error) {
                        return Err(format!("node {by} refused {changes:?}: {error}"));
                    }
                }
            }
        }
        Ok(model)
    }

    /// All that `node` reads, values as well.
    fn read_all(
        &self,
        node: usize,
        store: &Store,
        view: &View<'_, Self>,
    ) -> Result<BTreeMap<Bytes, Reading>, String> {
        let mut all = BTreeMap::new();
        for (key, reading) in scan(store.dag(), &[], &[]) {
            let reads = match reading.found {
                Found::Nothing => Reads::Nothing,
                Found::Counter(value) => Reads::Counter(value),
                Found::Set(members) => Reads::Set(members.into_iter().map(Bytes::from).collect()),
                Found::Register(write) => {
                    let position = self.place(store.meta(&write).position, view.log(node));
                    let record = position.and_then(|position| view.log(node).get(position));
                    let entry = record.and_then(|record| Entry::decode(record.entry()?).ok());
                    let value = entry.and_then(|entry| value_of(&entry, store, &key));
                    Reads::Register(
                        value.ok_or_else(|| format!("node {node} cannot read {key:?}"))?,
                    )
                }
            };
            all.insert(Bytes::from(key), Reading { reads, conflict: reading.conflict });
        }
        Ok(all)
    }
}

/// What `entry` sets the register `key` to, as a host finds it.
fn value_of(entry: &Entry, store: &Store, key: &[u8]) -> Option<Bytes> {
    let plain = store.keyring().open(entry);
    let hidden = plain.as_ref().map(Plain::ops).unwrap_or_default();
    entry.ops().iter().chain(&hidden).rev().find_map(|op| match op {
        Op::Put { key: of, value } if *of == key => Some(Bytes::copy_from_slice(value)),
        _ => None,
    })
}

/// The first key that is to read otherwise than it does, in words.
fn difference(
    expected: &BTreeMap<Bytes, Reading>,
    found: &BTreeMap<Bytes, Reading>,
) -> Option<String> {
    let keys: BTreeSet<&Bytes> = expected.keys().chain(found.keys()).collect();
    let key = keys.into_iter().find(|key| expected.get(*key) != found.get(*key))?;
    let told = |reading: Option<&Reading>| {
        let mut text = format!("{:?}", reading.unwrap_or(&Reading::default()));
        text.truncate(200);
        text
    };
    Some(format!("{key:?} is {}, and was to be {}", told(found.get(key)), told(expected.get(key))))
}
