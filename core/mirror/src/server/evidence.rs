//! Shows an owner that its store is kept: signs receipts, and answers audits.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_store::entry::{Entry, Link};
use quorate_store::hash::Hash;

use super::{PendingReceipt, Server};
use crate::StepContext;
use crate::audit::{EntryPosition, PLACES, Proof};
use crate::message::{Event, Message};
use crate::statement::{MAX_TIPS, Receipt, Signed, Statement};

impl Server {
    pub(super) fn on_challenge(
        &mut self,
        step: &mut StepContext<'_>,
        from: NodeId,
        nonce: u64,
        store: Hash,
        positions: Vec<EntryPosition>,
    ) {
        let leases = self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&from));
        if leases.is_none_or(|lease| lease.ended) && !self.is_successor(&from, &store) {
            // The owner is unaware that its lease has ended, so a notice was lost. Resend it.
            return self.resend_notices(step, from);
        }
        if positions.len() > PLACES {
            return;
        }
        // A new challenge replaces the lease's pending one.
        self.next_ticket += 1;
        self.proofs.insert((from, store), (self.next_ticket, nonce));
        step.fx.emit(Event::Read {
            ticket: self.next_ticket,
            owner: from,
            store,
            places: positions,
        });
    }

    pub(super) fn on_described(
        &mut self,
        step: &mut StepContext<'_>,
        ticket: u64,
        mut tips: Vec<Link>,
        entries: u64,
    ) {
        let Some(pending) = self.receipts.remove(&ticket) else { return };
        let PendingReceipt { owner, holder, store, serial } = pending;
        let Some(mirrored) = self.accounting.get(&store) else { return };
        let Some(lease) = mirrored.leases.get(&holder).filter(|lease| !lease.ended) else { return };
        tips.truncate(MAX_TIPS);
        let receipt = Receipt {
            mirror: step.cx.me,
            owner,
            store,
            serial,
            tips,
            entries,
            bytes: mirrored.bytes,
            lease_ms: lease.until_ms.saturating_sub(step.ms()),
            at: step.cx.wall,
        };
        let signed = Signed::sign(&step.config.identity, Statement::Receipt(receipt));
        step.send(owner, Message::Receipt(signed));
    }

    pub(super) fn prove(
        &mut self,
        step: &mut StepContext<'_>,
        ticket: u64,
        entries: Vec<Option<Bytes>>,
    ) {
        let pending = self.proofs.iter().find(|(_, (of, _))| *of == ticket);
        let Some((lease, (_, nonce))) = pending.map(|(lease, pending)| (*lease, *pending)) else {
            return;
        };
        self.proofs.remove(&lease);
        let proof = |bytes: Option<Bytes>| Some(Proof::of(&Entry::decode(bytes?).ok()?, nonce));
        let proofs = entries.into_iter().map(proof).collect();
        step.send(lease.0, Message::Shown { nonce, proofs });
    }
}
