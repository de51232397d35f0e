//! Invariants of a mesh, checked after each step and at the end of a run.

use std::collections::BTreeSet;

use quorate_core::checkpoint::{Certificate, Mark};
use quorate_core::dag::{Kind, SlotName, Write};
use quorate_core::entry::Link;
use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_core::sigchain::Chain;
use quorate_core::store::Store;
use quorate_core::value::read;
use quorate_sim::{System, View};

use super::Mesh;

impl Mesh {
    /// Returns the nodes that must converge.
    pub(super) fn honest(&self, view: &View<'_, Self>) -> Vec<usize> {
        let founder = view.machine(0).and_then(|actor| actor.node.store());
        let is_removed = |node: &usize| {
            let member = founder.and_then(|store| store.membership().get(&self.id(*node)));
            let left = member.is_none_or(|member| member.state == State::Removed);
            let comes = member.is_none_or(|member| member.state != State::Active);
            self.expect.cut.contains(node) && left || self.expect.guests.contains(node) && comes
        };
        let exempt = [&self.liars, &self.absent];
        (0..self.nodes)
            .filter(|node| exempt.iter().all(|nodes| !nodes.contains(node)) && !is_removed(node))
            .collect()
    }

    /// Checks that a node of a small mesh dials every contact whose address it knows, so that lost
    /// links are restored.
    pub(super) fn check_dialled(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let small = view.machine(node).filter(|actor| !actor.node.status().large);
        let mut contacts = small.into_iter().flat_map(|actor| actor.node.contacts());
        let late = contacts.find(|contact| !self.dialled[node].contains(contact));
        late.map_or(Ok(()), |late| Err(format!("a node of a small mesh must dial all its contacts: node {node} does not dial {late:?}")))
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    pub(super) fn check_equal(&self, view: &View<'_, Self>) -> Result<(), String> {
        let mut first: Option<(usize, Vec<Tip>)> = None;
        let (mut stores, mut part) = (Vec::new(), None);
        for node in self.honest(view) {
            let actor = view.machine(node).ok_or_else(|| format!("node {node} is down"))?;
            let store = actor.node.store().ok_or_else(|| format!("node {node} has no store"))?;
            match store.membership().get(&actor.node.id()).map(|member| member.state) {
                Some(State::Active) => {}
                Some(State::Forked) if self.expect.cut.contains(&node) => {}
                Some(State::Mirror) if self.expect.mirrors.contains(&node) => {}
                _ => {
                    return Err(format!(
                        "every honest node must end as a member: node {node} is not one"
                    ));
                }
            }
            // A connected removed member would still receive the others' writes.
            let is_removed = |id: &NodeId| {
                store.membership().get(id).is_some_and(|member| member.state == State::Removed)
            };
            let peers = actor.node.peers();
            if let Some(removed) = peers.iter().find(|peer| peer.open && is_removed(&peer.node)) {
                return Err(format!(
                    "removed members must be disconnected: node {node} is still connected to {:?}",
                    removed.node
                ));
            }
            // A node that waits for confirmation from malicious or absent members may wait forever.
            let waits = self.liars.is_empty() && self.absent.is_empty();
            if waits
                && store.membership().is_active(&self.id(node))
                && !actor.node.status().writable
            {
                return Err(format!("every member must end writable: node {node} refuses writes"));
            }
            for (member, height) in &self.expelled {
                let limit = store.membership().get(&self.id(*member)).and_then(|it| it.limit);
                let mark = store.chains().of(&self.id(*member)).map_or(0, |chain| chain.mark());
                if limit.is_none_or(|limit| limit > mark.max(*height)) {
                    return Err(format!(
                        "entries written after an expulsion must not count: node {node} accepts those of node {member}"
                    ));
                }
            }
            let backlog: usize = actor.node.peers().iter().map(|peer| peer.backlog).sum();
            if actor.node.status().gaps + backlog > 0 && !self.expect.parked {
                return Err(format!(
                    "all transfers must finish: node {node} still has gaps to fill or entries to send"
                ));
            }
            // Only orphans that could be applied count here. Comparing the chains shows whether
            // another node has a missing predecessor; if none has, the orphans wait until they
            // expire.
            let orphans = store.orphans();
            let is_next = |(author, _): &(&NodeId, _)| {
                orphans.get(author, store.tip(author).height + 1).is_some()
            };
            let stuck = store.membership().iter().filter(is_next).count();
            if stuck > 0 && !self.expect.parked {
                return Err(format!(
                    "an orphan must be applied once its predecessor is stored: node {node} has {stuck} such orphans left"
                ));
            }
            let tips: Vec<Tip> =
                store.membership().iter().map(|(author, _)| store.tip(author)).collect();
            match &first {
                None => first = Some((node, tips)),
                Some((other, theirs)) if *theirs != tips => {
                    return Err(quorate_sim::mismatch(
                        format!("node {node} must converge to the same chain tips as node {other}"),
                        theirs,
                        &tips,
                    ));
                }
                Some(_) => {}
            }
            if self.expect.mirrors.contains(&node) {
                check_mirror(node, store)?;
            } else if self.expect.reads_a_part == Some(node) {
                part = Some((node, store));
            } else {
                stores.push((node, store));
            }
        }
        let digests: SortedSet<Hash> = stores.iter().map(|(_, store)| store.digest()).collect();
        if digests.len() > 1 {
            return Err(
                "nodes with equal chains must have equal state: their state digests differ"
                    .to_owned(),
            );
        }
        if let (Some((node, part)), Some((_, whole))) = (part, stores.first()) {
            check_part(node, part, whole)?;
        }
        stores.iter().try_for_each(|(node, store)| self.check_sealed(*node, store))?;
        stores.iter().try_for_each(|(node, store)| self.check_store(*node, store))
    }

    /// Checks that no node stores an entry that its author could still lose in a crash. An entry
    /// found durable remains so until a crash, so only new entries are examined.
    pub(super) fn check_revealed(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(store) = view.machine(node).and_then(|actor| actor.node.store()) else {
            return Ok(());
        };
        // A new entry needs a new record, and most steps write none.
        let written = Some(store.next_position());
        if std::mem::replace(&mut self.looked[node], written) == written {
            return Ok(());
        }
        for other in (0..self.nodes).filter(|other| *other != node) {
            let id = view.id(other);
            let Some(copy) = store.chains().of(&id) else { continue };
            let found = &mut self.revealed[node * self.nodes + other];
            if copy.held() == *found || self.liars.contains(&other) || self.lossy.contains(&other) {
                continue;
            }
            let own = view.machine(other).and_then(|actor| actor.node.store()?.chains().of(&id));
            let Some(own) = own else { continue };
            let durable = own.get(copy.held()).map(|meta| meta.position < view.durable(other));
            // An entry covered by a checkpoint was durable before its author signed the checkpoint.
            let durable = durable.or((copy.held() <= own.mark()).then_some(true));
            if copy.held() > 0 && durable != Some(true) {
                return Err(format!(
                    "an entry must be durable at its author before it is sent: node {node} has an \
                     entry that node {other} could still lose"
                ));
            }
            *found = copy.held();
        }
        Ok(())
    }

    /// Checks that all acknowledged writes are stored and that injected forks are known.
    fn check_store(&self, node: usize, store: &Store) -> Result<(), String> {
        let ids = |nodes: &BTreeSet<usize>| -> BTreeSet<NodeId> {
            nodes.iter().map(|node| self.identities[*node].id()).collect()
        };
        let (liars, may_be_cut) = (ids(&self.liars), ids(&self.expect.cut));
        for link in self.acknowledged.iter().filter(|link| !liars.contains(&link.author)) {
            let Some(chain) = store.chains().of(&link.author) else {
                if may_be_cut.contains(&link.author) {
                    continue;
                }
                return Err(format!(
                    "acknowledged writes must reach every node: node {node} has no entry of {:?}",
                    link.author
                ));
            };
            let cut = chain.cut().is_some_and(|cut| link.seq > cut);
            if cut && !may_be_cut.contains(&link.author) {
                return Err(format!(
                    "an honest chain must not be truncated: node {node} truncated one below the acknowledged {link:?}"
                ));
            }
            let is_pruned = link.seq <= chain.mark();
            // A node that lost the record of its own leaving reuses that sequence number, and its
            // peers ignore the write.
            let is_lossy = self.lossy.iter().any(|node| self.id(*node) == link.author);
            let is_unheard = is_lossy && chain.cut().is_some();
            if !cut && !is_pruned && !is_unheard && chain.hash_at(link.seq) != Some(link.hash) {
                return Err(format!(
                    "acknowledged writes must reach every node: node {node} is missing {link:?}"
                ));
            }
        }
        check_indexes(node, store)?;
        check_clocks(node, store)?;
        self.check_forked(node, store)
    }

    /// Checks that an encrypted store is fully decrypted, that only members have its key, and that
    /// the writes of `expect.silent` have no effect.
    fn check_sealed(&self, node: usize, store: &Store) -> Result<(), String> {
        if !self.expect.sealed {
            return Ok(());
        }
        // The node that should have encrypted the store may have been down or had a wrong clock.
        // The digests show that all nodes agree on this.
        let Some(sealing) = store.sealing() else { return Ok(()) };
        if sealing.sealed + sealing.opening > 0 {
            return Err(format!(
                "members must decrypt all entries: node {node} has some left: {sealing:?}"
            ));
        }
        let readers = store.keyring().newest_readers(store.membership());
        // A malicious node may be exposed so late that no write, and so no key rotation, follows.
        let excused =
            |id: &NodeId| self.liars.iter().any(|liar| self.identities[*liar].id() == *id);
        let stranger = |id: &&NodeId| !store.membership().is_active(id) && !excused(id);
        // A node that leaves has the current key until the next write.
        let stranger =
            readers.iter().find(stranger).filter(|_| self.deeds == 0 && !self.expect.key_stays);
        if let Some(stranger) = stranger {
            return Err(format!(
                "only members may have the current store key: {stranger:?} has it and is not a member"
            ));
        }
        let silent = self.expect.silent.map(|node| self.identities[node].id());
        let by = |write: &Write| store.chains().chain(write.place.author).author();
        let mut heads = store.dag().slots_from(&[]).flat_map(|(_, heads)| heads.to_vec());
        match heads.find(|write| Some(by(write)) == silent) {
            Some(write) => {
                Err(format!("the writes of this node must have no effect: {write:?} is a head"))
            }
            None => Ok(()),
        }
    }

    /// Checks that no checkpoint covers entries within the retention time.
    pub(super) fn check_history(&self, node: usize, store: &Store) -> Result<(), String> {
        let Some(kept_ms) = self.expect.kept_ms else { return Ok(()) };
        for Certificate { checkpoint, .. } in &store.rest().certificates {
            let young = |mark: &&Mark| mark.hlc.wall().0 + kept_ms > checkpoint.at.0;
            if let Some(young) = checkpoint.marks.iter().find(young) {
                return Err(format!(
                    "history within the retention time must not be pruned: node {node} pruned up to {young:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that nearly all entries replaced before the retention time have been pruned.
    pub(super) fn check_forgotten(
        &self,
        node: usize,
        store: &Store,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(kept_ms) = self.expect.kept_ms else { return Ok(()) };
        let until = WallTime(view.wall(node).0.saturating_sub(2 * kept_ms));
        let (entries, _) = store.replaced_until(&store.marks_until(Some(until)));
        if entries > store.held() / 8 {
            return Err(format!(
                "replaced entries must be pruned after the retention time: node {node} still has {entries}"
            ));
        }
        Ok(())
    }

    /// Checks that the node has a proof of the injected fork.
    pub(super) fn check_forked(&self, node: usize, store: &Store) -> Result<(), String> {
        if let Some(liar) = self.expect.forked
            && !store.forks().contains_key(&self.identities[liar].id())
        {
            return Err(format!(
                "every honest node must detect a fork: node {node} has no proof of the fork of node {liar}"
            ));
        }
        Ok(())
    }
}

/// Checks the store's secondary indexes against its slots.
pub(super) fn check_indexes(node: usize, store: &Store) -> Result<(), String> {
    check_references(node, store).and_then(|()| check_conflicts(node, store))
}

/// Checks that the store indexes every blob reference, because hosts retain only referenced blobs.
fn check_references(node: usize, store: &Store) -> Result<(), String> {
    let referring: SortedSet<&[u8]> = store.dag().referring().map(|name| name.as_bytes()).collect();
    let refers = |write: &Write| write.kind == Kind::Refer;
    let mut slots = store.dag().slots_from(&[]);
    match slots.find(|(name, heads)| heads.iter().any(refers) && !referring.contains(&name[..])) {
        Some((name, _)) => Err(format!(
            "every blob reference must be indexed: node {node} does not index slot \"{}\"",
            name[..].escape_ascii()
        )),
        None => Ok(()),
    }
}

/// Checks that the conflict index lists exactly the keys that read as conflicts.
fn check_conflicts(node: usize, store: &Store) -> Result<(), String> {
    let listed: SortedSet<&[u8]> = store.dag().undecided().map(|name| name.as_bytes()).collect();
    if let Some(name) =
        listed.iter().find(|name| !read(store.dag(), &SlotName::parts(name).0).conflict)
    {
        return Err(format!(
            "only conflicts may be listed as conflicts: node {node} lists slot \"{}\"",
            name[..].escape_ascii()
        ));
    }
    let values = |heads: &[Write]| heads.iter().filter(|it| it.kind == Kind::Put).count();
    let mut slots = store.dag().slots_from(&[]);
    match slots.find(|(name, heads)| values(heads) > 1 && !listed.contains(&name[..])) {
        Some((name, _)) => Err(format!(
            "every conflict must be listed: node {node} omits slot \"{}\"",
            name[..].escape_ascii()
        )),
        None => Ok(()),
    }
}

/// Checks that timestamps increase along each chain.
fn check_clocks(node: usize, store: &Store) -> Result<(), String> {
    let ascends = |chain: &&Chain| {
        chain.held_from(chain.mark() + 1).is_sorted_by(|(_, one), (_, next)| one.hlc < next.hlc)
    };
    match store.chains().iter().find(|chain| !ascends(chain)) {
        Some(chain) => Err(format!(
            "timestamps must increase along a chain: at node {node} those of {:?} do not",
            chain.author()
        )),
        None => Ok(()),
    }
}

/// Checks that a mirror has decrypted nothing of the encrypted store.
fn check_mirror(node: usize, store: &Store) -> Result<(), String> {
    let keys = store.sealing().map_or(0, |sealing| sealing.keys);
    if keys > 0 || !store.dag().is_empty() {
        return Err(format!(
            "a mirror must not be able to read an encrypted store: node {node} has {keys} keys and {} slots",
            store.dag().len()
        ));
    }
    Ok(())
}

/// Checks that a node that can decrypt only some entries reads a subset of the full state and has
/// nothing left to decrypt.
fn check_part(node: usize, part: &Store, whole: &Store) -> Result<(), String> {
    let opening = part.sealing().map_or(0, |sealing| sealing.opening);
    let mut slots = part.dag().slots_from(&[]);
    let live = |store: &Store, heads: &[Write]| -> SortedSet<Link> {
        heads.iter().filter(|head| head.is_live()).map(|head| store.link(head)).collect()
    };
    let other = slots.find(|(name, heads)| {
        let same = whole.dag().slots_from(name).next().filter(|(found, _)| found == name);
        let expected = same.map_or_default(|(_, heads)| live(whole, &heads));
        !live(part, heads).is_subset(&expected)
    });
    match (opening, other) {
        (0, None) => Ok(()),
        (0, Some((name, _))) => Err(format!(
            "a partial reader must not see replaced values: node {node} sees one in slot \"{}\"",
            name[..].escape_ascii()
        )),
        _ => Err(format!(
            "a node must decrypt all entries for which it has keys: node {node} has {opening} left"
        )),
    }
}
