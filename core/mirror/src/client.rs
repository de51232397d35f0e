//! The owner's side of mirroring: a node places its own store on mirrors, renews the leases, and
//! audits the mirrors.
//!
//! The node sends a lease request to each mirror when it connects, after a third of the lease, and
//! when the store has grown. A mirror that is behind is polled at increasing intervals, and one
//! that refuses or does not respond is retried with exponential backoff. A mirror's signed
//! statements are persisted, so that the owner can prove what it was promised.

mod lease;
mod secondary;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, earliest};
use quorate_store::hash::Hash;

use super::StepContext;
use super::message::{Body, Command, Event, Message, MirrorNotification, Selection, Using};
use super::statement::{Signed, Statement};
use lease::OwnStore;
pub use lease::Side;
use secondary::SecondaryStores;

/// Maximum number of mirrors that a node can use.
pub const MAX_MIRRORS: usize = 16;

/// The owner's side of the mirror protocol.
#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    own: Option<OwnStore>,
    sides: SortedMap<NodeId, Side>,
    /// The connected peers. A peer may connect before it is used as a mirror.
    linked: BTreeSet<NodeId>,
    /// The mirrors that this node has left since it started. One may still be connected to the store
    /// for a moment, and must not be inherited then.
    left: BTreeSet<NodeId>,
    /// Restored statements of mirrors whose configuration has not been restored yet. The log
    /// retains only the last record of each kind, so a mirror's configuration may come after its
    /// statement.
    early: SortedMap<NodeId, Statement>,
    /// The secondary stores that each mirror is to keep.
    pub(super) selections: SortedMap<NodeId, Selection>,
    pub(super) secondary: SecondaryStores,
}

impl Client {
    pub(super) fn sides(&self) -> impl Iterator<Item = &Side> {
        self.sides.values()
    }

    pub(super) fn uses(&self, peer: &NodeId) -> bool {
        self.sides.contains_key(peer)
    }

    pub(super) fn apply(&mut self, body: &Body) {
        match body {
            Body::Using(using) => {
                let side = self.sides.entry(using.mirror);
                let side = side.or_insert_with(|| Side::new(using.clone(), None));
                side.using = using.clone();
                side.is_inherited = false;
                side.linked = self.linked.contains(&using.mirror);
                self.early
                    .remove(&using.mirror)
                    .into_iter()
                    .for_each(|stored| side.apply_statement(stored));
            }
            Body::Unused(mirror) => {
                self.sides.remove(mirror);
                self.early.remove(mirror);
                self.selections.remove(mirror);
                self.secondary.forget(mirror);
            }
            Body::Selected { mirror, stores } => {
                drop(self.selections.insert(*mirror, stores.clone()));
            }
            Body::Receipt(Signed { statement, .. }) => {
                let mirror = statement.mirror();
                match self.sides.get_mut(&mirror) {
                    Some(side) => side.apply_statement(statement.clone()),
                    None => drop(self.early.insert(mirror, statement.clone())),
                }
            }
            _ => {}
        }
    }

    fn record(&mut self, step: &mut StepContext<'_>, body: Body) {
        self.apply(&body);
        step.persist(body);
    }

    pub(super) fn start(&mut self, step: &mut StepContext<'_>) {
        for side in self.sides.values_mut() {
            connect(step, &side.using);
            side.start(step);
        }
    }

    pub(super) fn link(&mut self, step: &mut StepContext<'_>, peer: NodeId, up: bool) {
        if up {
            self.linked.insert(peer);
        } else {
            self.linked.remove(&peer);
        }
        let Some(side) = self.sides.get_mut(&peer) else { return };
        side.link(step, self.own.as_ref(), up);
        self.secondary.link(step, &peer, up);
    }

    pub(super) fn message(&mut self, step: &mut StepContext<'_>, from: NodeId, message: Message) {
        if let Message::Notice(signed) = message {
            return self.on_notice(step, from, &signed);
        }
        let Some(message) = self.secondary.message(step, &from, message) else { return };
        let (Some(side), Some(own)) = (self.sides.get_mut(&from), &self.own) else { return };
        if side.message(step, own, message) {
            self.remove_mirror(step, from);
            step.notify(MirrorNotification::Deleted(from));
        }
    }

    /// Handles an eviction notice. If it concerns this node's own store, schedules a new lease
    /// request.
    fn on_notice(&mut self, step: &mut StepContext<'_>, from: NodeId, signed: &Signed) {
        let Statement::Notice(notice) = signed.statement else { return };
        let mine = notice.mirror == from && notice.owner == step.cx.me;
        if !mine || !signed.is_signed(step.config.verify) {
            return;
        }
        step.send(from, Message::Noted(notice.serial));
        let own = self.own.as_ref().is_some_and(|own| own.founding.store() == notice.store);
        if own && self.uses(&from) {
            self.record(step, Body::Receipt(signed.clone()));
        }
        if let Some(side) = self.sides.get_mut(&from).filter(|_| own) {
            side.on_lease_ended(step);
        }
        self.secondary.on_notice(step, notice);
        step.notify(MirrorNotification::Noticed(notice));
    }

    pub(super) fn command(&mut self, step: &mut StepContext<'_>, command: Command) {
        match command {
            Command::Use(using) if self.sides.len() < MAX_MIRRORS || self.uses(&using.mirror) => {
                connect(step, &using);
                let mirror = using.mirror;
                self.record(step, Body::Using(*using));
                if let Some(side) = self.sides.get_mut(&mirror) {
                    (side.refusal, side.until) = (None, None);
                }
                self.request_now(step, mirror);
            }
            Command::Inherit { mirror, address, stores } => {
                let using = Using { mirror, address, token: None, priority: 0, leaving: false };
                self.inherit(step, using, stores);
            }
            Command::Leave(mirror) => self.leave(step, mirror),
            Command::Own { founding, contacts, entries } => {
                let before = self.own.replace(OwnStore { founding, contacts, entries });

                match before.filter(|before| before.founding == founding) {
                    Some(before) if before.entries == entries => {}
                    Some(_) => self.sides.values_mut().for_each(|side| side.on_store_changed(step)),
                    None => {
                        let mirrors: Vec<NodeId> = self.sides.keys().copied().collect();
                        mirrors.into_iter().for_each(|mirror| self.request_now(step, mirror));
                    }
                }
            }
            Command::Renew(mirror) => {
                for mirror in self.select_mirrors(mirror) {
                    self.request_now(step, mirror);
                    self.secondary.renew(step, &mirror);
                }
            }
            Command::Audit(mirror) => {
                let named = |side: &&mut Side| mirror.is_none_or(|it| it == side.using.mirror);
                self.all_sides().filter(named).for_each(|side| side.audit(step));
            }
            Command::Hashes { ticket, hashes } => {
                if let Some(side) = self.all_sides().find(|side| side.has_sampled(ticket)) {
                    side.on_hashes(step, ticket, hashes);
                }
            }
            Command::BlobsMissing(ticket) => {
                let side = self.all_sides().find(|side| side.has_sampled(ticket));
                side.into_iter().for_each(|side| side.on_blobs_missing(step));
            }
            Command::Select { mirror, stores } if self.uses(&mirror) => {
                self.record(step, Body::Selected { mirror, stores });
            }
            Command::Secondary { founding, contacts, entries, mirrors } => {
                let mirrors = mirrors.iter().filter_map(|mirror| self.sides.get(mirror));
                let lease = |main: &Side| {
                    let named = self.selections.get(&main.using.mirror).map(|it| &it.named);
                    let priority = named.and_then(|named| *named.get(&founding.store())?);
                    let priority = priority.unwrap_or(main.using.priority);
                    (Using { priority, ..main.using.clone() }, main.linked)
                };
                let mirrors: Vec<_> = mirrors.filter(|it| !it.using.leaving).map(lease).collect();
                self.secondary.report(step, OwnStore { founding, contacts, entries }, &mirrors);
            }
            // Ignore a mirror beyond the limit, and commands about other nodes' stores.
            _ => {}
        }
    }

    fn leave(&mut self, step: &mut StepContext<'_>, mirror: NodeId) {
        let Some(side) = self.sides.get(&mirror) else { return };
        let using = Using { leaving: true, ..side.using.clone() };
        let hopeless = side.using.leaving || side.receipt.is_none();
        if !side.linked && hopeless {
            // The mirror never had the store, or this is a repeated command. Stop waiting: any lease
            // will expire.
            return self.remove_mirror(step, mirror);
        }

        // The secondary stores go first, because the main store's confirmation ends the link.
        self.secondary.leave(step, &mirror);
        self.record(step, Body::Using(using));
        self.request_now(step, mirror);
    }

    fn inherit(&mut self, step: &mut StepContext<'_>, using: Using, stores: BTreeSet<Hash>) {
        let mirror = using.mirror;
        if !self.uses(&mirror) && !self.left.contains(&mirror) && self.sides.len() < MAX_MIRRORS {
            connect(step, &using);
            let mut side = Side::new(using, None);
            (side.is_inherited, side.linked) = (true, self.linked.contains(&mirror));
            self.sides.insert(mirror, side);
            self.request_now(step, mirror);
        }

        if self.sides.get(&mirror).is_some_and(|side| side.is_inherited) {
            let selection = self.selections.entry(mirror).or_default();
            selection.named.extend(stores.into_iter().map(|store| (store, None)));
        }
    }

    fn all_sides(&mut self) -> impl Iterator<Item = &mut Side> {
        self.sides.values_mut().chain(self.secondary.sides_mut().map(|(_, side)| side))
    }

    /// Stops using a mirror.
    fn remove_mirror(&mut self, step: &mut StepContext<'_>, mirror: NodeId) {
        self.record(step, Body::Unused(mirror));
        self.left.insert(mirror);
        step.fx.emit(Event::Release(mirror));
    }

    /// Returns the given mirror if it is in use, or all mirrors if `mirror` is `None`.
    fn select_mirrors(&self, mirror: Option<NodeId>) -> Vec<NodeId> {
        let named = |side: &&NodeId| mirror.is_none_or(|mirror| mirror == **side);
        self.sides.keys().filter(named).copied().collect()
    }

    fn request_now(&mut self, step: &mut StepContext<'_>, mirror: NodeId) {
        let Some(side) = self.sides.get_mut(&mirror) else { return };
        if let Some(own) = self.own.as_ref().filter(|_| side.linked) {
            side.send_request(step, own);
        }
    }

    pub(super) fn tick(&mut self, step: &mut StepContext<'_>) {
        self.sides.values_mut().for_each(|side| side.tick(step, self.own.as_ref()));
        self.secondary.sides_mut().for_each(|(own, side)| side.tick(step, Some(own)));
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let sides = self.sides.values().chain(self.secondary.sides().map(|(_, side)| side));
        sides.map(Side::deadline).fold(None, earliest)
    }
}

/// Asks the host to maintain a connection to a mirror.
fn connect(step: &mut StepContext<'_>, using: &Using) {
    let Using { mirror, address, .. } = using;
    step.fx.emit(Event::Reach { mirror: *mirror, address: address.clone() });
}
