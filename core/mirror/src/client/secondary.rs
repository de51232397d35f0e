//! An owner's leases on its secondary stores. Each works like the lease on the main store, with the
//! same mirror settings, but nothing is persisted: the host reports the stores after each start.

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;

use super::lease::{OwnStore, Side};
use crate::StepContext;
use crate::accounting::MAX_LEASES;
use crate::message::{Message, Using};
use crate::statement::{Notice, Statement};

/// The mirrored secondary stores, by ID.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecondaryStores(SortedMap<Hash, (OwnStore, SortedMap<NodeId, Side>)>);

impl SecondaryStores {
    pub(crate) fn sides(&self) -> impl Iterator<Item = (Hash, &Side)> {
        self.0.iter().flat_map(|(store, (_, sides))| sides.values().map(|side| (*store, side)))
    }

    pub(super) fn sides_mut(&mut self) -> impl Iterator<Item = (&OwnStore, &mut Side)> {
        self.0.values_mut().flat_map(|(own, sides)| sides.values_mut().map(|side| (&*own, side)))
    }

    fn at(&mut self, mirror: &NodeId) -> impl Iterator<Item = (&OwnStore, &mut Side)> {
        self.0.values_mut().filter_map(move |(own, sides)| Some((&*own, sides.get_mut(mirror)?)))
    }

    /// Updates a store. `mirrors` has the settings of each mirror that is to keep it, and whether
    /// that mirror is connected.
    pub(super) fn report(
        &mut self,
        step: &mut StepContext<'_>,
        own: OwnStore,
        mirrors: &[(Using, bool)],
    ) {
        let store = own.founding.store();
        let (has_grown, mut sides) = match self.0.remove(&store) {
            Some((before, sides)) => (before.entries != own.entries, sides),
            None if self.0.len() >= MAX_LEASES => return,
            None => (false, SortedMap::new()),
        };
        for (mirror, side) in &mut sides {
            if !side.using.leaving && mirrors.iter().all(|(using, _)| using.mirror != *mirror) {
                side.using.leaving = true;
                side.link(step, Some(&own), side.linked);
            } else if has_grown {
                side.on_store_changed(step);
            }
        }
        for (using, is_linked) in mirrors {
            if sides.get(&using.mirror).is_none_or(|side| side.using != *using) {
                let mut side = Side::new(using.clone(), Some(store));
                side.link(step, Some(&own), *is_linked);
                sides.insert(using.mirror, side);
            }
        }
        if !sides.is_empty() {
            self.0.insert(store, (own, sides));
        }
    }

    pub(super) fn renew(&mut self, step: &mut StepContext<'_>, mirror: &NodeId) {
        let linked = self.at(mirror).filter(|(_, side)| side.linked);
        linked.for_each(|(own, side)| side.send_request(step, own));
    }

    /// Asks a mirror to delete all stores.
    pub(super) fn leave(&mut self, step: &mut StepContext<'_>, mirror: &NodeId) {
        self.at(mirror).for_each(|(_, side)| side.using.leaving = true);
        self.renew(step, mirror);
    }

    pub(super) fn forget(&mut self, mirror: &NodeId) {
        self.0.retain(|_, (_, sides)| {
            sides.remove(mirror);
            !sides.is_empty()
        });
    }

    pub(super) fn link(&mut self, step: &mut StepContext<'_>, mirror: &NodeId, up: bool) {
        self.at(mirror).for_each(|(own, side)| side.link(step, Some(own), up));
    }

    /// Handles a message from a mirror. Returns it if it concerns no secondary store.
    pub(super) fn message(
        &mut self,
        step: &mut StepContext<'_>,
        from: &NodeId,
        message: Message,
    ) -> Option<Message> {
        let store = match &message {
            Message::Deleted(store) => Some(*store),
            Message::Receipt(signed) => match &signed.statement {
                Statement::Receipt(receipt) => Some(receipt.store),
                _ => None,
            },
            _ => self.0.iter().find_map(|(store, (own, sides))| {
                sides.get(from)?.expects(own, &message).then_some(*store)
            }),
        };
        let Some((store, (own, sides))) = store.and_then(|it| Some((it, self.0.get_mut(&it)?)))
        else {
            return Some(message);
        };
        if sides.get_mut(from)?.message(step, own, message) {
            sides.remove(from);
        }
        if sides.is_empty() {
            self.0.remove(&store);
        }
        None
    }

    pub(super) fn on_notice(&mut self, step: &StepContext<'_>, notice: Notice) {
        let sides = self.0.get_mut(&notice.store).map(|(_, sides)| sides);
        if let Some(side) = sides.and_then(|sides| sides.get_mut(&notice.mirror)) {
            side.apply_statement(Statement::Notice(notice));
            side.on_lease_ended(step);
        }
    }
}
