//! Checks a node's connections and provider announcements against `docs/protocols/overlay.md` and
//! `providers.md`.
//!
//! - In a small mesh a node dials all known contacts. In a large mesh it dials the members of its
//!   cluster, and never drops them or a peer without overlay support. It never dials a removed
//!   member on its own initiative.
//! - Mirrors neither send nor receive announcements.
//! - A node's announcement promptly reflects the blobs that it has added or dropped, and its
//!   current address.

use std::collections::BTreeSet;

use quorate_core::cluster::Role;
use quorate_core::content;
use quorate_core::handshake::{self, feature};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::membership::State;
use quorate_core::node::{Command, Event, Message};
use quorate_core::providers::{self, PACE_MS, Topic};
use quorate_core::store::Store;

use super::{Cause, StepContext, Verdict};

/// Deadline for dialling a cluster member or updating an announcement, in milliseconds.
const SOON_MS: u64 = 4 * PACE_MS;

/// The dials that a node has requested, and the announcements that it owes.
#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours {
    dialled: BTreeSet<NodeId>,
    /// Peers that do not support the overlay.
    older: BTreeSet<NodeId>,
    /// A cluster member that is neither connected nor being dialled, and since when.
    neglected: Option<(NodeId, Time)>,
    /// For each blob, whether the node must announce it, and the deadline.
    provides: SortedMap<Hash, (bool, Time)>,
    /// The node's new address, and the deadline for announcing it.
    moved: Option<(String, Time)>,
}

impl Neighbours {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        self.judge_choice(seen, store)?;
        self.judge_dialling(seen)?;
        let is_mirror = |peer| seen.was.held.is_mirror(peer) && seen.now.held.is_mirror(peer);
        let announces = |it: &&(NodeId, Message)| matches!(it.1, Message::Providers(_));
        let mut recipients = seen.step.sent.iter().filter(announces).map(|(to, _)| to);
        if let Some(peer) = recipients.find(|peer| seen.setup.is_mirror || is_mirror(peer)) {
            return Err(format!(
                "mirrors must not send or receive provider announcements: the node sent one to \
                 {peer:?}, and one of the two is a mirror"
            ));
        }
        if store.membership().is_active(&seen.cx.me) && !seen.setup.is_mirror {
            return self.judge_announcement(seen);
        }
        (self.provides, self.moved) = Default::default();
        Ok(())
    }

    fn judge_choice(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        match seen.cause {
            Cause::Told(
                peer,
                Message::Handshake(handshake::Message::Welcome { introduction, .. }),
            ) => {
                self.older.extend((introduction.features & feature::OVERLAY == 0).then_some(*peer));
            }
            Cause::Asked(Command::Meet(contact)) => {
                let dial = Event::Dial { contact: contact.clone(), told_by: None };
                let is_owed = !seen.is_large(seen.now) || seen.node.cluster().counts(&contact.node);
                if is_owed && !seen.step.events.contains(&dial) {
                    return Err(format!(
                        "a node must dial a new contact in a small mesh or in its cluster: it did not dial {contact:?}"
                    ));
                }
                return Ok(());
            }
            _ => {}
        }
        let is_removed =
            |id| store.membership().get(id).is_some_and(|it| it.state == State::Removed);
        for event in &seen.step.events {
            match event {
                Event::Release(peer) if self.older.contains(peer) => {
                    return Err(format!(
                        "a node must stay connected to peers without overlay support: it dropped {peer:?}"
                    ));
                }
                Event::Dial { contact, .. }
                    if seen.is_tick() && !seen.store_changed() && is_removed(&contact.node) =>
                {
                    return Err(format!(
                        "a node must not dial removed members: it dialled {contact:?}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn judge_dialling(&mut self, seen: &StepContext<'_>) -> Verdict {
        let cluster = seen.node.cluster();
        let contacts = || seen.node.contacts().map(|it| it.node).filter(|it| *it != seen.cx.me);
        for event in &seen.step.events {
            match event {
                Event::Dial { contact, told_by: None } => drop(self.dialled.insert(contact.node)),
                Event::Undial(peer) | Event::Release(peer) => {
                    self.dialled.remove(peer);
                    if cluster.counts(peer) && contacts().any(|it| it == *peer) {
                        return Err(format!(
                            "a node must stay connected to the members of its cluster: it dropped {peer:?}"
                        ));
                    }
                    if matches!(event, Event::Release(_)) && seen.stays(peer) {
                        return Err(format!(
                            "a node must stop using a link that it has released: it still treats {peer:?} as connected"
                        ));
                    }
                }
                _ => {}
            }
        }
        let (is_large, starts) = (seen.is_large(seen.now), matches!(seen.cause, Cause::Start));
        let grows = is_large && (starts || !seen.is_large(seen.was));
        if starts || grows || !is_large && seen.store_changed() {
            let is_owed =
                |it: &NodeId| !is_large || seen.now.held.is_mirror(it) || cluster.counts(it);
            if let Some(peer) = contacts().filter(is_owed).find(|it| !self.dialled.contains(it)) {
                return Err(format!(
                    "a node must dial all contacts in a small mesh, and mirrors and cluster \
                     members in a large one: it did not dial {peer:?}"
                ));
            }
        }
        if is_large && seen.is_tick() && cluster.role() != Role::Outside {
            let is_near = |it: &NodeId| seen.open.contains_key(it) || self.dialled.contains(it);
            let voter = contacts().find(|it| cluster.counts(it) && !is_near(it));
            let before = self.neglected.filter(|(it, _)| Some(*it) == voter);
            self.neglected = before.or(voter.map(|it| (it, seen.cx.now)));
            if let Some((voter, _)) = before.filter(|it| it.1.after_ms(SOON_MS) <= seen.cx.now) {
                return Err(format!(
                    "a node must promptly dial a disconnected member of its cluster: it did not dial {voter:?}"
                ));
            }
        }
        Ok(())
    }

    fn judge_announcement(&mut self, seen: &StepContext<'_>) -> Verdict {
        let (now, soon) = (seen.cx.now, seen.cx.now.after_ms(SOON_MS));
        match seen.cause {
            Cause::Asked(Command::Providers(providers::Command::Provide(content))) => {
                self.provides.extend(seen.is_large(seen.now).then_some((*content, (true, soon))));
            }
            Cause::Asked(Command::Content(content::Command::Keeps { content, keeps })) => {
                self.provides.remove(content);
                self.provides.extend((!keeps).then_some((*content, (false, soon))));
            }
            Cause::Asked(Command::Address(address)) => {
                self.moved = Some((address.clone().unwrap_or_default(), soon));
            }
            Cause::Tick => {
                let own = || seen.node.announcements().find(|it| it.node == seen.cx.me);
                for (content, (must, _)) in self.provides.extract_if(|_, it| it.1 <= now) {
                    if own().is_some_and(|it| it.provides.contains(&Topic::Content(content)))
                        != must
                    {
                        return Err(format!(
                            "a node must announce exactly the blobs that it provides: for \
                             {content:?}, expected announced = {must}, found the opposite"
                        ));
                    }
                }
                if let Some((address, _)) = self.moved.take_if(|(_, by)| *by <= now)
                    && own().is_some_and(|it| !it.provides.is_empty() && it.address != address)
                {
                    return Err(
                        "a node must announce its current address: it still announces the old one"
                            .to_owned(),
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }
}
