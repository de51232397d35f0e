//! Evicts stores from a full mirror, and notifies their owners.

use alloc::vec::Vec;

use quorate_machine::{NodeId, WallTime};

use super::{MAX_EVICTIONS, Server};
use crate::StepContext;
use crate::collection::Going;
use crate::message::{Body, Eviction, Message, MirrorNotification};
use crate::statement::{Notice, Signed, Statement};

impl Server {
    /// Runs eviction if usage is above the high watermark.
    pub(super) fn collect_if_needed(&mut self, step: &mut StepContext<'_>) {
        if self.surveyed && self.accounting.is_crowded() {
            self.collect(step, self.accounting.terms().low_bytes());
        }
    }

    /// Evicts stores according to the plan, down to `low_bytes`.
    pub(super) fn collect(&mut self, step: &mut StepContext<'_>, low_bytes: u64) {
        if !self.surveyed {
            return;
        }
        let plan = self.accounting.plan(low_bytes);
        self.collections += u64::from(!plan.is_empty());
        for going in plan {
            match going.owner {
                Some(owner) => {
                    self.record_eviction(step, going);
                    self.end_lease(step, owner, going.store);
                }
                None => {
                    // Notify the store's former owners.
                    let had = self
                        .accounting
                        .get(&going.store)
                        .map(|mirrored| mirrored.leases.keys().copied());
                    let had: Vec<NodeId> = had.into_iter().flatten().collect();
                    let ownerless = had.is_empty().then_some(None);
                    for owner in had.into_iter().map(Some).chain(ownerless) {
                        self.record_eviction(step, Going { owner, ..going });
                    }
                }
            }
            if self.accounting.get(&going.store).is_some_and(|mirrored| !mirrored.is_leased()) {
                self.mark_for_removal(step, going.store, going.reason);
            }
        }
    }

    /// Records an eviction and notifies the owner if it is connected.
    pub(super) fn record_eviction(&mut self, step: &mut StepContext<'_>, going: Going) {
        let Going { store, owner, reason, .. } = going;
        let bytes = self.accounting.get(&store).map_or(0, |mirrored| mirrored.bytes);
        let (serial, at, is_notified) = (self.next_eviction, step.cx.wall, owner.is_none());
        let eviction = Eviction { serial, store, owner, reason, bytes, at, told: is_notified };
        // Drop the oldest record first. In the other order, a crash in between would leave the list
        // over its limit permanently.
        if self.evictions.len() >= MAX_EVICTIONS::get()
            && let Some(oldest) = self.evictions.keys().next().copied()
        {
            self.record(step, Body::Forgotten(oldest));
        }
        self.record(step, Body::Evicted(eviction));
        step.notify(MirrorNotification::Evicted(eviction));
        if let Some(owner) = owner.filter(|owner| self.linked.contains_key(owner)) {
            send_notice(step, owner, &eviction);
        }
    }

    /// Sends `peer` the eviction notices that it has not acknowledged.
    pub(super) fn resend_notices(&self, step: &mut StepContext<'_>, peer: NodeId) {
        let untold = |eviction: &&Eviction| eviction.owner == Some(peer) && !eviction.told;
        self.evictions
            .values()
            .filter(untold)
            .for_each(|eviction| send_notice(step, peer, eviction));
    }
}

/// Sends a signed eviction notice to an owner.
fn send_notice(step: &mut StepContext<'_>, owner: NodeId, eviction: &Eviction) {
    let Eviction { serial, store, reason, bytes, at, .. } = *eviction;
    let at: WallTime = at;
    let notice = Notice { mirror: step.cx.me, owner, store, serial, reason, bytes, at };
    let signed = Signed::sign(&step.config.identity, Statement::Notice(notice));
    step.send(owner, Message::Notice(signed));
}
