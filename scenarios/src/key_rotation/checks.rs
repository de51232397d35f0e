//! The properties of [`KeyRotation`].

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::checkpoint::covers;
use quorate_core::entry::{Entry, Newcomers, Op};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Machine as _, NodeId};
use quorate_core::membership::{Act, Member, NodeKeys, State};
use quorate_core::node::{Node, Record, StoreRecord};
use quorate_core::store::Store;
use quorate_core::value::{Found, read};
use quorate_sim::{System as _, View, mismatch};

use super::thief::Forgery;
use super::{APPROVED, COUNTER, DEPARTING, FOUNDER_APPROVED, JOINER, KEPT_SECRET, KeyRotation};
use super::{MIRROR, ORIGINAL, RESUMED, Response, Stage, UNDONE, store};

/// What a node knows of the members, their keys and their chains.
type Roster<'a> = (Vec<(NodeId, Member, u64)>, &'a BTreeMap<NodeId, NodeKeys>);

fn roster(store: &Store) -> Roster<'_> {
    let members = store.membership();
    let chains = members.authors().map(|(key, member)| (*key, *member, store.tip(key).height));
    (chains.collect(), members.rotated())
}

fn has(store: &Store, name: &str) -> bool {
    read(store.dag(), name.as_bytes()).found != Found::Nothing
}

pub(super) fn image_of(node: &Node) -> Option<Bytes> {
    let mut bytes = Vec::new();
    node.image()?.draw(&mut |page| {
        bytes.extend_from_slice(page);
        true
    });
    Some(bytes.into())
}

impl KeyRotation {
    /// Iterates over the nodes that must have the store at the end of this stage.
    fn holders(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes()).filter(|node| match *node {
            DEPARTING => self.setup.departure.is_none(),
            JOINER => self.setup.joins_at.is_some() || matches!(self.stage, Stage::Closing { .. }),
            _ => true,
        })
    }

    fn reads_all(&self, node: usize) -> bool {
        match self.setup.encryption {
            None => true,
            Some(Newcomers::ReadAll) => node != MIRROR,
            Some(Newcomers::ReadFromNow) => node < ORIGINAL,
        }
    }

    fn depth(&self, node: usize) -> u32 {
        match node {
            0 => 0,
            3 => 1 + self.depth(self.setup.inviter),
            JOINER => 1 + self.depth(self.setup.sponsor),
            _ => 1,
        }
    }

    pub(super) fn check_converged(&self, view: &View<'_, Self>) -> Result<(), String> {
        let stage = match self.stage {
            Stage::Recovering => "after the faults",
            Stage::Pruning { .. } => "after pruning",
            Stage::Closing { .. } => "at the end",
        };
        let founder = store(view, 0).ok_or("the founder must have a store")?;
        self.check_members(founder).map_err(|error| format!("{error} ({stage})"))?;
        for node in self.holders() {
            self.check_node(node, founder, view)
                .map_err(|error| format!("{error} (node {node}, {stage})"))?;
        }
        Ok(())
    }

    fn check_members(&self, store: &Store) -> Result<(), String> {
        let members = store.membership();
        let is_recovered = self.setup.theft.is_none_or(|theft| match theft.response {
            Response::Rotate => self.recovery.replacement.is_some(),
            Response::Revoke | Response::RevokeSince => self.recovery.is_approved,
        });
        if !is_recovered || self.thief.as_ref().is_some_and(|thief| !thief.is_shut_out(store)) {
            return Err("the mesh must recover from a theft: it has not".to_owned());
        }
        for node in self.holders().filter(|node| *node != MIRROR) {
            let (id, newest) = (self.id(node), self.identities[node].newest().id());
            let found = members.get(&id).map(|it| (it.state, it.depth, members.current_key(&id)));
            let expected = Some((State::Active, self.depth(node), newest));
            if found != expected {
                let promise = "a member must keep its place with its newest key";
                return Err(mismatch(format!("{promise}: node {node}"), &expected, &found));
            }
        }
        let state = members.get(&self.id(DEPARTING)).map(|member| member.state);
        if self.setup.departure.is_some() && state != Some(State::Removed) {
            return Err(format!("a removal must end all keys of a member: it is {state:?}"));
        }
        Ok(())
    }

    fn check_node(
        &self,
        node: usize,
        founder: &Store,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let machine = &view.machine(node).ok_or("every node must run")?.node;
        let own = machine.store().ok_or("every node must join")?;
        if roster(own) != roster(founder) {
            let promise = "all nodes must agree on members, keys and chains";
            return Err(mismatch(promise, &roster(founder), &roster(own)));
        }
        let refusal = machine.write_refusal(view.wall(node));
        if node != MIRROR && (refusal.is_some() || !machine.status().writable) {
            return Err(format!("every member must be able to write: found {refusal:?}"));
        }
        let is_closed =
            self.writes.iter().any(|it| it.is_closing && it.node == node && it.must_survive);
        match &self.stage {
            Stage::Pruning { marks, .. } if !covers(&own.rest().marks, marks) => {
                return Err("pruning must complete: it has not".to_owned());
            }
            Stage::Closing { .. } if node != MIRROR && !is_closed => {
                return Err("every member's write must be acknowledged: one was not".to_owned());
            }
            _ => {}
        }
        if !self.reads_all(node) {
            return Ok(());
        }
        if !machine.reads_all() || own.digest() != founder.digest() {
            return Err(format!("members must read the same: found {:?}", own.sealing()));
        }
        self.check_writes(own)
    }

    fn check_writes(&self, store: &Store) -> Result<(), String> {
        let mut count = 0;
        for (ticket, write) in self.writes.iter().enumerate() {
            let is_there = has(store, &format!("w{ticket}"));
            if write.must_survive && !is_there {
                return Err(format!("an acknowledged write must survive: {write:?} is missing"));
            }
            count += i64::from(is_there);
        }
        let forged = self.thief.as_ref().map_or(0, |thief| thief.forged.len());
        count += (0..forged).filter(|at| has(store, &format!("t{at}"))).count() as i64;
        let expected = if count == 0 { Found::Nothing } else { Found::Counter(count) };
        let found = read(store.dag(), COUNTER.as_bytes()).found;
        if found != expected {
            return Err(mismatch("a counter must count each valid write once", &expected, &found));
        }
        Ok(())
    }

    /// Checks that the thief's entries have an effect only below the cut or a checkpoint. A removal
    /// would show in the members.
    pub(super) fn check_forgeries(&self, view: &View<'_, Self>) -> Result<(), String> {
        let (Some(thief), Some(store)) = (&self.thief, store(view, 0)) else { return Ok(()) };
        let members = store.membership();
        for (at, forged) in thief.forged.iter().enumerate() {
            let link = forged.entry.link();
            let counts = match forged.kind {
                Forgery::Write => has(store, &format!("t{at}")),
                Forgery::Invite => members.get(&thief.accomplice.id()).is_some(),
                Forgery::Remove(_) => false,
                Forgery::Rotate => forged.entry.ops().iter().any(|op: &Op<'_>| {
                    matches!(Act::of(op), Some(Act::NewKey { key, .. }) if members.author(&key).is_some())
                }),
            };
            let is_final = !forged.is_late && store.is_settled(&link.author, link.seq);
            if counts && !forged.is_below_cut && !is_final {
                return Err(format!(
                    "what a thief signs above the cut must not count: {:?} {link:?} does",
                    forged.kind
                ));
            }
            if !counts
                && view
                    .machines()
                    .any(|(_, it)| it.node.store().is_some_and(|it| it.has(&forged.entry)))
            {
                view.mark(UNDONE);
            }
        }
        if let Some(theft) = self.setup.theft.filter(|_| self.recovery.is_approved) {
            view.mark(if theft.victim == 0 { FOUNDER_APPROVED } else { APPROVED });
        }
        Ok(())
    }

    /// Collects the entries that have become durable at `node`, before they are pruned.
    pub(super) fn collect_entries(&mut self, node: usize, view: &View<'_, Self>) {
        if self.setup.theft.is_some() && self.setup.encryption.is_some() {
            let durable = view.durable(node);
            let from = self.searched.insert(node, durable).unwrap_or(0);
            self.entries.extend((from..durable).filter_map(|at| view.log(node).get(at)?.entry()));
        }
    }

    /// Gives the thief every entry, and checks what it can decrypt.
    pub(super) fn check_secrets(&self, view: &View<'_, Self>) -> Result<(), String> {
        let (Some(thief), Some(theft), Some(store)) =
            (&self.thief, self.setup.theft, store(view, 0))
        else {
            return Ok(());
        };
        if self.setup.encryption.is_none() {
            return Ok(());
        }
        let entries: Vec<Entry> = self.entries.iter().cloned().flat_map(Entry::decode).collect();
        let forged = thief.forged.iter().filter(|it| !it.is_late).map(|it| &it.entry);
        let links = entries.iter().chain(forged).map(Entry::link);
        let branches: SortedSet<_> = links.map(|it| (it.author, it.seq, it.hash)).collect();
        let positions: SortedSet<_> = branches.iter().map(|(key, seq, _)| (key, seq)).collect();
        let needs_proof = positions.len() < branches.len()
            || (theft.victim == 0 && theft.response != Response::Rotate);
        let was_member = store.membership().get(&thief.accomplice.id()).is_some();
        let decrypted = thief.decrypts(&entries);
        for write in &self.writes {
            let is_secret = write.is_closing || (write.is_secret && !needs_proof && !was_member);
            let Some(link) = write.link.filter(|_| is_secret) else { continue };
            if decrypted.contains(&(link.author, link.seq)) {
                return Err(format!("a thief must not decrypt later writes: it reads {write:?}"));
            }
            view.mark(KEPT_SECRET);
        }
        Ok(())
    }

    /// Checks that `node` would start with its present members and keys, both from its whole log and
    /// from `image`, unless it rejects that.
    pub(super) fn check_restart(
        &self,
        node: usize,
        image: &Bytes,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(running) = store(view, node) else { return Ok(()) };
        let log = view.log(node);
        let record = |position: &u64| -> Option<StoreRecord> {
            let Record::Store(record) = log.get(*position)? else { return None };
            Some(record.clone())
        };
        let (replayed, mut resumed) = (self.boot(node).node, self.boot(node).node);
        let next = resumed.resume(image, &mut |positions| positions.iter().map(record).collect());
        next.inspect(|_| view.mark(RESUMED));
        for (mut again, from) in [(replayed, 0)].into_iter().chain(next.map(|at| (resumed, at))) {
            let records = log.iter().filter(|(at, _)| *at >= from);
            records.for_each(|(_, record)| again.restore(record.clone()));
            let (expected, found) = (Some(roster(running)), again.store().map(roster));
            if found != expected {
                let promise = "a restart must not change members, keys or chains";
                let promise = format!("{promise}: node {node}, from record {from}");
                return Err(mismatch(promise, &expected, &found));
            }
        }
        Ok(())
    }
}
