//! Grants, renews and ends the owners' leases.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_mesh::contact::Contact;
use quorate_mesh::handshake::MAX_ADDRESS;
use quorate_mesh::ticket::MAX_TICKET_CONTACTS;
use quorate_store::hash::Hash;

use super::{MAX_PENDING, PendingReceipt, Request, Server};
use crate::StepContext;
use crate::accounting::{Lease, Leaving, Reason, Refusal};
use crate::message::{Body, Event, Message, MirrorNotification};

/// A renewal is not persisted if it extends the lease by less than its duration divided by this
/// number.
const MIN_EXTENSION_DIVISOR: u64 = 100;

impl Server {
    pub(super) fn on_ask(&mut self, step: &mut StepContext<'_>, owner: NodeId, request: Request) {
        let (serial, store) = (request.serial, request.founding.store());
        let leased = match self.lease(step, owner, request) {
            Err(Refusal::NotTrusted) => {
                self.remaining_owner(&owner, &store).ok_or(Refusal::NotTrusted)
            }
            leased => leased,
        };
        let holder = match leased {
            Ok(holder) => holder,
            Err(reason) => {
                step.send(owner, Message::Refused { serial, reason });
                // Resend pending notices: if one was lost, the owner may believe that its store is
                // still mirrored.
                self.resend_notices(step, owner);
                return step.notify(MirrorNotification::Refused { store, owner, reason });
            }
        };

        if let Some(until) = self.linked.get_mut(&owner) {
            *until = None;
        }
        // Drop the oldest request if the host has not answered it. Its owner will retry.
        if self.receipts.len() >= MAX_PENDING::get() {
            self.receipts.pop_first();
        }
        self.next_ticket += 1;
        self.receipts.insert(self.next_ticket, PendingReceipt { owner, holder, store, serial });
        step.fx.emit(Event::Describe { ticket: self.next_ticket, owner, store });
    }

    /// Grants or renews the lease of `peer`, or else of its predecessor. Returns whose it is.
    fn lease(
        &mut self,
        step: &mut StepContext<'_>,
        peer: NodeId,
        request: Request,
    ) -> Result<NodeId, Refusal> {
        let Request { founding, contacts, priority, token, .. } = request;
        let store = founding.store();
        let (owner, granted) = match self.authorize(step, &peer, token.as_ref()) {
            Ok(granted) => (peer, granted),
            Err(reason) => self.admitted_predecessor(step, &peer).ok_or(reason)?,
        };
        bug!(tokens_grant_the_usual => let granted = None);
        if !self.surveyed {
            return Err(Refusal::Starting);
        }
        if self.own == Some(store) {
            return Err(Refusal::Member);
        }
        self.accounting.may_lease(&owner, &store, granted)?;
        let fits = |contact: &Contact| contact.address.len() <= MAX_ADDRESS;
        let contacts = contacts.into_iter().filter(fits).take(MAX_TICKET_CONTACTS);
        let contacts: Vec<Contact> = contacts.collect();
        if self.accounting.get(&store).is_none() {
            self.record(step, Body::Store { founding, contacts: contacts.clone() });
        }
        if self.accounting.get(&store).is_some_and(|mirrored| mirrored.leaving.is_some()) {
            self.record(step, Body::Spared(store));
        }
        let lease_ms = self.accounting.terms().lease_ms;
        let until_ms = step.ms() + lease_ms;
        let before = self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&owner));
        let is_renewal = before.is_some_and(|lease| !lease.ended);
        // A successor does not know which priority the owner has chosen.
        let priority = before.filter(|_| owner != peer).map_or(priority, |lease| lease.priority);
        let same = before.is_some_and(|lease| {
            let late = lease.until_ms + lease_ms / MIN_EXTENSION_DIVISOR >= until_ms;
            !lease.ended && lease.priority == priority && late
        });
        // The quota is recorded with each lease, so that it survives changes to trust and to the
        // terms.
        let allowance = self.accounting.allowance(&owner, granted);
        let same =
            same && self.accounting.account(&owner).is_some_and(|has| has.quota_bytes == allowance);
        if !same {
            let lease = Lease { until_ms, priority, ended: false };
            self.record(step, Body::Lease { store, owner, lease, granted: Some(allowance) });
            self.share_quota(step, &owner, &store);
        }
        // All of an owner's leases are renewed alike, so a renewal says nothing about use.
        if !is_renewal {
            self.accounting.touch(&store, step.ms());
        }
        self.serve_store(step, &store, contacts);
        step.notify(MirrorNotification::Leased { store, owner, lease_ms });
        Ok(owner)
    }

    /// Persists the quota of `owner` again, because the record that contains it (its trust, or its
    /// lease on `ending`) is about to be replaced.
    pub(super) fn persist_quota(
        &mut self,
        step: &mut StepContext<'_>,
        owner: NodeId,
        ending: Option<Hash>,
    ) {
        let Some(account) = self.accounting.account(&owner) else { return };
        let store = account.stores.iter().copied().find(|store| Some(*store) != ending);
        let granted = Some(account.quota_bytes);
        let lease =
            store.and_then(|store| self.accounting.get(&store)?.leases.get(&owner).copied());
        if let (Some(store), Some(lease)) = (store, lease) {
            self.record(step, Body::Lease { store, owner, lease, granted });
        }
    }

    pub(super) fn on_delete(&mut self, step: &mut StepContext<'_>, owner: NodeId, store: Hash) {
        self.end_lease(step, owner, store);
        let predecessors = self.predecessors_at(&owner, &store);
        for predecessor in &predecessors {
            self.end_lease(step, *predecessor, store);
        }

        let left = self.accounting.get(&store).filter(|mirrored| mirrored.leaving.is_none());
        let mine = left.is_some_and(|mirrored| {
            mirrored.leases.contains_key(&owner) || !predecessors.is_empty()
        });
        let wanted = left.is_some_and(crate::accounting::MirroredStore::is_leased);
        bug!(one_owner_deletes_for_all => {
            let others: Vec<NodeId> =
                left.iter().flat_map(|mirrored| mirrored.owners()).map(|(owner, _)| owner).collect();
            others.into_iter().for_each(|other| self.end_lease(step, other, store));
            self.mark_for_removal(step, store, Reason::Deleted);
        });
        let is_excluded = self.excluded.get(&store).is_some_and(|all| all.contains(&owner));
        if mine && !wanted && !is_excluded {
            self.mark_for_removal(step, store, Reason::Deleted);
        }
        step.send(owner, Message::Deleted(store));
    }

    /// Ends the lease of `owner` on `store`, if it is active.
    pub(super) fn end_lease(&mut self, step: &mut StepContext<'_>, owner: NodeId, store: Hash) {
        let lease = self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&owner));
        if let Some(lease) = lease.filter(|lease| !lease.ended) {
            let lease = Lease { ended: true, ..*lease };
            self.persist_quota(step, owner, Some(store));
            self.record(step, Body::Lease { store, owner, lease, granted: None });
            step.notify(MirrorNotification::Ended { store, owner });
        }
    }

    /// Marks an unleased store for removal after the grace period.
    pub(super) fn mark_for_removal(
        &mut self,
        step: &mut StepContext<'_>,
        store: Hash,
        reason: Reason,
    ) {
        let at_ms = step.ms() + self.accounting.terms().grace_ms;
        self.record(step, Body::Leaving { store, leaving: Leaving { at_ms, reason } });
        self.limits.remove(&store);
        step.fx.emit(Event::Shelve(store));
    }
}
