//! What must hold of a mesh, after every step and in the end.

use std::collections::BTreeSet;

use quorate_core::checkpoint::{Certificate, Mark};
use quorate_core::dag::{Kind, SlotName, Write};
use quorate_core::entry::Link;
use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_core::sigchain::Chain;
use quorate_core::store::Store;
use quorate_core::value::read;
use quorate_sim::{System, View};

use super::Mesh;

impl Mesh {
    /// The nodes that must end equal.
    pub(super) fn honest(&self, view: &View<'_, Self>) -> Vec<usize> {
        let founder = view.machine(0).and_then(|actor| actor.node.store());
        let gone = |node: &usize| {
            let member = founder.and_then(|store| store.membership().get(&self.id(*node)));
            let left = member.is_none_or(|member| member.state == State::Removed);
            let comes = member.is_none_or(|member| member.state != State::Active);
            self.expect.cut.contains(node) && left || self.expect.guests.contains(node) && comes
        };
        let exempt = [&self.liars, &self.absent];
        (0..self.nodes)
            .filter(|node| exempt.iter().all(|nodes| !nodes.contains(node)) && !gone(node))
            .collect()
    }

    /// Whoever this node knows to listen somewhere is dialled there, should the link be lost; where there are many members,
    /// few are.
    pub(super) fn check_dialled(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let small = view.machine(node).filter(|actor| !actor.node.status().large);
        let mut known = small.into_iter().flat_map(|actor| actor.node.contacts());
        let late = known.find(|contact| !self.dialled[node].contains(contact));
        late.map_or(Ok(()), |late| Err(format!("node {node} does not dial {late:?}")))
    }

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
                _ => return Err(format!("node {node} is no member")),
            }
            // It would be sent whatever the others write.
            let is_removed = |id: &NodeId| {
                store.membership().get(id).is_some_and(|member| member.state == State::Removed)
            };
            let peers = actor.node.peers();
            if let Some(gone) = peers.iter().find(|peer| peer.open && is_removed(&peer.node)) {
                return Err(format!("node {node} still talks to {:?}, who was removed", gone.node));
            }
            // Who waits for what liars know, or those who never come, does so for ever.
            let waits = self.liars.is_empty() && self.absent.is_empty();
            if waits
                && store.membership().is_active(&self.id(node))
                && !actor.node.status().writable
            {
                return Err(format!("node {node} may not write"));
            }
            for (member, height) in &self.expelled {
                let limit = store.membership().get(&self.id(*member)).and_then(|it| it.limit);
                let settled = store.chains().of(&self.id(*member)).map_or(0, |chain| chain.mark());
                if limit.is_none_or(|limit| limit > settled.max(*height)) {
                    return Err(format!("node {node} counts what {member} wrote after its end"));
                }
            }
            let backlog: usize = actor.node.peers().iter().map(|peer| peer.backlog).sum();
            if actor.node.status().gaps + backlog > 0 && !self.expect.parked {
                return Err(format!("node {node} still looks for entries, or has some to send"));
            }
            // Whether somebody has what comes before the others is seen when the chains are compared: what nobody has, they
            // wait for until their time is up.
            let orphans = store.orphans();
            let is_next = |(author, _): &(&NodeId, _)| {
                orphans.get(author, store.tip(author).height + 1).is_some()
            };
            let stuck = store.membership().iter().filter(is_next).count();
            if stuck > 0 && !self.expect.parked {
                return Err(format!("node {node} has {stuck} orphans"));
            }
            let tips: Vec<Tip> =
                store.membership().iter().map(|(author, _)| store.tip(author)).collect();
            match &first {
                None => first = Some((node, tips)),
                Some((other, theirs)) if *theirs != tips => {
                    return Err(format!("nodes {other} and {node} hold other chains"));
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
        let digests: BTreeSet<Hash> = stores.iter().map(|(_, store)| store.digest()).collect();
        if digests.len() > 1 {
            return Err("equal chains, and other states".to_owned());
        }
        if let (Some((node, part)), Some((_, whole))) = (part, stores.first()) {
            check_part(node, part, whole)?;
        }
        stores.iter().try_for_each(|(node, store)| self.check_sealed(*node, store))?;
        stores.iter().try_for_each(|(node, store)| self.check_store(*node, store))
    }

    /// Nobody holds of another's chain what a crash of that other could still take back. What was once
    /// found durable stays so until then, so only what is new is looked at.
    pub(super) fn check_revealed(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(store) = view.machine(node).and_then(|actor| actor.node.store()) else {
            return Ok(());
        };
        // Nothing new is held without a record of it, and most steps write none.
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
            // What is settled was durable before its author signed that.
            let durable = durable.or((copy.held() <= own.mark()).then_some(true));
            if copy.held() > 0 && durable != Some(true) {
                return Err(format!("node {node} holds what node {other} could still lose"));
            }
            *found = copy.held();
        }
        Ok(())
    }

    /// What was acknowledged is there, and forks that were planted are known.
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
                return Err(format!("node {node} knows nothing of {:?}", link.author));
            };
            let cut = chain.cut().is_some_and(|cut| link.seq > cut);
            if cut && !may_be_cut.contains(&link.author) {
                return Err(format!("node {node} cut an honest chain below {link:?}"));
            }
            let settled = link.seq <= chain.mark();
            // Who has forgotten that it left writes at the place of its leaving, and nobody listens.
            let is_lossy = self.lossy.iter().any(|node| self.id(*node) == link.author);
            let is_unheard = is_lossy && chain.cut().is_some();
            if !cut && !settled && !is_unheard && chain.hash_at(link.seq) != Some(link.hash) {
                return Err(format!("node {node} lacks the acknowledged {link:?}"));
            }
        }
        check_indexes(node, store)?;
        check_clocks(node, store)?;
        self.check_forked(node, store)
    }

    /// All of a sealed store has been read, nobody but members has its key, and nobody speaks who is
    /// to be silent.
    fn check_sealed(&self, node: usize, store: &Store) -> Result<(), String> {
        if !self.expect.sealed {
            return Ok(());
        }
        // Who was to seal it may have been down, or its clock wrong; the digests agree on that.
        let Some(sealing) = store.sealing() else { return Ok(()) };
        if sealing.sealed + sealing.opening > 0 {
            return Err(format!("node {node} has not read all: {sealing:?}"));
        }
        let readers = store.keyring().newest_readers(store.membership());
        // Whom the others have not written anything after: a liar that was found out in the end.
        let excused =
            |id: &NodeId| self.liars.iter().any(|liar| self.identities[*liar].id() == *id);
        let stranger = |id: &&NodeId| !store.membership().is_active(id) && !excused(id);
        // Who leaves keeps the key until somebody writes after that.
        let stranger =
            readers.iter().find(stranger).filter(|_| self.deeds == 0 && !self.expect.key_stays);
        if let Some(stranger) = stranger {
            return Err(format!("{stranger:?} has the key and is no member"));
        }
        let silent = self.expect.silent.map(|node| self.identities[node].id());
        let by = |write: &Write| store.chains().chain(write.place.author).author();
        let mut heads = store.dag().slots_from(&[]).flat_map(|(_, heads)| heads.to_vec());
        match heads.find(|write| Some(by(write)) == silent) {
            Some(write) => Err(format!("{write:?} has an effect")),
            None => Ok(()),
        }
    }

    /// Nothing is settled that is younger than what everybody was told to keep.
    pub(super) fn check_history(&self, node: usize, store: &Store) -> Result<(), String> {
        let Some(kept_ms) = self.expect.kept_ms else { return Ok(()) };
        for Certificate { checkpoint, .. } in &store.rest().certificates {
            let young = |mark: &&Mark| mark.hlc.wall().0 + kept_ms > checkpoint.at.0;
            if let Some(young) = checkpoint.marks.iter().find(young) {
                return Err(format!("node {node} has forgotten what led to {young:?}"));
            }
        }
        Ok(())
    }

    /// What has been replaced for long enough is forgotten, but for a little.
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
            return Err(format!("node {node} still has {entries} entries that were replaced"));
        }
        Ok(())
    }

    /// A fork that was planted is known.
    pub(super) fn check_forked(&self, node: usize, store: &Store) -> Result<(), String> {
        if let Some(liar) = self.expect.forked
            && !store.forks().contains_key(&self.identities[liar].id())
        {
            return Err(format!("node {node} has no proof of the fork of node {liar}"));
        }
        Ok(())
    }
}

/// What a store keeps beside its slots, to find some of them without a look at all.
pub(super) fn check_indexes(node: usize, store: &Store) -> Result<(), String> {
    check_references(node, store).and_then(|()| check_conflicts(node, store))
}

/// Hosts keep long values as long as something refers to them: a store has to know of all that does.
fn check_references(node: usize, store: &Store) -> Result<(), String> {
    let known: BTreeSet<&[u8]> = store.dag().referring().map(|name| name.as_bytes()).collect();
    let refers = |write: &Write| write.kind == Kind::Refer;
    let mut slots = store.dag().slots_from(&[]);
    match slots.find(|(name, heads)| heads.iter().any(refers) && !known.contains(&name[..])) {
        Some((name, _)) => {
            Err(format!("node {node} has forgotten that {name:?} refers to a long value"))
        }
        None => Ok(()),
    }
}

/// The keys that are listed as undecided are those that are read so.
fn check_conflicts(node: usize, store: &Store) -> Result<(), String> {
    let listed: BTreeSet<&[u8]> = store.dag().undecided().map(|name| name.as_bytes()).collect();
    if let Some(name) =
        listed.iter().find(|name| !read(store.dag(), &SlotName::parts(name).0).conflict)
    {
        return Err(format!("node {node} lists {name:?} as a conflict, and it is none"));
    }
    let values = |heads: &[Write]| heads.iter().filter(|it| it.kind == Kind::Put).count();
    let mut slots = store.dag().slots_from(&[]);
    match slots.find(|(name, heads)| values(heads) > 1 && !listed.contains(&name[..])) {
        Some((name, _)) => Err(format!("node {node} does not list {name:?} as a conflict")),
        None => Ok(()),
    }
}

/// The clock of no chain runs backwards.
fn check_clocks(node: usize, store: &Store) -> Result<(), String> {
    let ascends = |chain: &&Chain| {
        chain.held_from(chain.mark() + 1).is_sorted_by(|(_, one), (_, next)| one.hlc < next.hlc)
    };
    match store.chains().iter().find(|chain| !ascends(chain)) {
        Some(chain) => Err(format!("at node {node} the clock of {:?} goes back", chain.author())),
        None => Ok(()),
    }
}

/// A mirror has read nothing of what was sealed, which is everything.
fn check_mirror(node: usize, store: &Store) -> Result<(), String> {
    let keys = store.sealing().map_or(0, |sealing| sealing.keys);
    if keys > 0 || !store.dag().is_empty() {
        return Err(format!(
            "node {node}, a mirror, has {keys} keys and {} slots",
            store.dag().len()
        ));
    }
    Ok(())
}

/// Who reads a part of what is there reads nothing else, and can read what is missing to it no more.
fn check_part(node: usize, part: &Store, whole: &Store) -> Result<(), String> {
    let opening = part.sealing().map_or(0, |sealing| sealing.opening);
    let mut slots = part.dag().slots_from(&[]);
    let live = |store: &Store, heads: &[Write]| -> BTreeSet<Link> {
        heads.iter().filter(|head| head.is_live()).map(|head| store.link(head)).collect()
    };
    let other = slots.find(|(name, heads)| {
        let same = whole.dag().slots_from(name).next().filter(|(found, _)| found == name);
        let there = same.map(|(_, heads)| live(whole, &heads)).unwrap_or_default();
        !live(part, heads).is_subset(&there)
    });
    match (opening, other) {
        (0, None) => Ok(()),
        (0, Some((name, _))) => Err(format!("node {node} reads what is gone: {name:?}")),
        _ => Err(format!("node {node} has {opening} entries to read")),
    }
}
