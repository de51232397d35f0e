//! Divides an owner's quota among its stores, and tells the host how far each may grow.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_mesh::contact::Contact;
use quorate_store::hash::Hash;

use super::{FEW_STORES, Server};
use crate::StepContext;
use crate::message::Event;

impl Server {
    /// Lowers the size limits of the other stores of `owner`, so that they leave part of its quota
    /// for `new`.
    pub(super) fn share_quota(&mut self, step: &mut StepContext<'_>, owner: &NodeId, new: &Hash) {
        let stores = self.accounting.account(owner).map(|account| &account.stores);
        let few = stores.filter(|stores| stores.len() <= FEW_STORES::get()).into_iter().flatten();
        let others: Vec<Hash> = few.filter(|store| *store != new).copied().collect();
        others.into_iter().for_each(|store| self.update_limit(step, store));
    }

    /// Asks the host to replicate and serve a store, up to its size limit.
    pub(super) fn serve_store(
        &mut self,
        step: &mut StepContext<'_>,
        store: &Hash,
        contacts: Vec<Contact>,
    ) {
        let Some(mirrored) = self.accounting.get(store) else { return };
        let contacts = if contacts.is_empty() { mirrored.contacts.clone() } else { contacts };
        let limit_bytes = self.log_limit(store);
        self.limits.insert(*store, limit_bytes);
        step.fx.emit(Event::Keep { founding: mirrored.founding, contacts, limit_bytes });
    }

    pub(crate) fn blob_bytes(&self, store: &Hash) -> u64 {
        self.blobs.get(store).copied().unwrap_or(0)
    }

    /// Returns the size up to which a store's log may grow, in bytes.
    fn log_limit(&self, store: &Hash) -> u64 {
        self.accounting.limit_bytes(store).saturating_sub(self.blob_bytes(store))
    }

    pub(super) fn on_blobs(
        &mut self,
        step: &mut StepContext<'_>,
        store: Hash,
        bytes: u64,
        is_request: bool,
    ) {
        let (Some(mirrored), before) = (self.accounting.get(&store), self.blob_bytes(&store))
        else {
            return;
        };
        if is_request && bytes.saturating_sub(before) > self.accounting.blob_room(&store) {
            return;
        }
        self.accounting.measure(&store, mirrored.bytes - before + bytes);
        self.blobs.insert(store, bytes);
        // The owner's other stores now have less room.
        let owners = self.accounting.get(&store).into_iter().flat_map(|mirrored| mirrored.owners());
        for (owner, _) in owners.collect::<Vec<_>>() {
            self.share_quota(step, &owner, &store);
        }
        self.update_limit(step, store);
    }

    /// Sends a store's size limit to the host if it has changed.
    pub(super) fn update_limit(&mut self, step: &mut StepContext<'_>, store: Hash) {
        let limit_bytes = self.log_limit(&store);
        let leaves = self.accounting.get(&store).is_none_or(|mirrored| mirrored.leaving.is_some());
        if !leaves && self.limits.insert(store, limit_bytes) != Some(limit_bytes) {
            step.fx.emit(Event::Limit { store, limit_bytes });
        }
    }
}
