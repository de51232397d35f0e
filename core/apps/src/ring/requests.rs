//! A ring member's registry requests. One is sent at a time, and changes that other nodes wait for
//! go first.

use alloc::vec::Vec;

use super::registry::{Owner, RingKey, RingMember, Step, Write};
use super::{
    BATCH, MISMATCH_GRACE_MS, Partition, PartitionStage, ProgramState, RegistryRequest, Ring,
    RingContext, table,
};
use crate::definition::partition_data::Location;
use crate::record::{Key, encode};
use crate::values::Id;

impl Ring {
    /// Returns the next change to request from the registry.
    pub(super) fn next(&mut self, here: &RingContext<'_>) -> Option<RegistryRequest> {
        let strays = self.strays(here);
        self.waits = false;
        let address = (self.program == ProgramState::Serves).then_some(&self.address);
        if self.registered_address.as_ref() != address {
            return Some(RegistryRequest::Sit(address.cloned()));
        }
        let free = self.owned.iter().filter(|(_, owned)| owned.stage == PartitionStage::Free);
        if let Some((partition, _)) = free.clone().find(|(_, owned)| owned.release_separately) {
            return Some(RegistryRequest::Free([*partition].into()));
        }
        let free: Vec<Partition> =
            free.map(|(partition, _)| *partition).take(BATCH::get()).collect();
        if !free.is_empty() {
            return Some(RegistryRequest::Free(free));
        }
        let prepared = self.owned.values().filter_map(|owned| owned.transfer.as_ref()?.to_commit());
        let prepared: Vec<_> = prepared.take(BATCH::get()).collect();
        if !prepared.is_empty() {
            return Some(RegistryRequest::Locate(prepared));
        }
        if let Some((partition, owned)) = self.owned.iter().find(|(_, owned)| !owned.note_saved) {
            return Some(RegistryRequest::Keep(*partition, owned.note.clone()));
        }
        let claims = if strays.is_empty() { self.claims(here) } else { strays };
        (!claims.is_empty()).then_some(RegistryRequest::Claim(claims))
    }

    /// Builds the registry transaction for a request.
    pub(super) fn write(
        &self,
        request: &RegistryRequest,
        seat: u64,
        here: &RingContext<'_>,
    ) -> Write {
        let key = |ring_key| Key::Ring(here.name.clone(), ring_key).text();
        let (own, note_key) =
            (|it: &Partition| key(RingKey::Owner(*it)), |it: &Partition| key(RingKey::Word(*it)));
        // Delete the note if the application has been removed.
        let keep = |it: &Partition| match self.owned.get(it) {
            _ if here.view.app(here.name).is_none() => Some(Step::Delete(note_key(it))),
            // Rewrite even a saved note, because a delayed write may have replaced it with an older
            // one.
            Some(owned) if !owned.note_saved || !owned.note.is_empty() => {
                let value = owned.note.clone().into_bytes();
                Some(Step::Put { key: note_key(it), value, leased: false })
            }
            _ => None,
        };
        let token = |it: &Partition| self.owned.get(it).map_or(0, |owned| owned.token);
        let mut write = Write::default();
        match request {
            RegistryRequest::Sit(Some(address)) => {
                let value = encode(&RingMember { address: address.clone() });
                write.then.push(Step::Put {
                    key: key(RingKey::Seat(here.me)),
                    value,
                    leased: true,
                });
            }
            RegistryRequest::Sit(None) => {
                write.then.push(Step::Delete(key(RingKey::Seat(here.me))));
            }
            RegistryRequest::Claim(all) => {
                let value = encode(&Owner { node: Id(here.me), seat });
                for it in all {
                    write.given.push((own(it), 0));
                    let put = Step::Put { key: own(it), value: value.clone(), leased: true };
                    write.then.extend([put, Step::Get(note_key(it))]);
                    write.otherwise.extend([Step::Get(own(it)), Step::Get(note_key(it))]);
                    for steps in [&mut write.then, &mut write.otherwise] {
                        steps.extend(here.has_data.then(|| Step::Get(key(RingKey::Data(*it)))));
                    }
                }
            }
            RegistryRequest::Free(all) => {
                write.given = all.iter().map(|it| (own(it), token(it))).collect();
                write.then = all.iter().map(|it| Step::Delete(own(it))).collect();
                write.then.extend(all.iter().filter_map(keep));
                // A location may have been written after the application was removed.
                if here.has_data && here.view.app(here.name).is_none() {
                    write.then.extend(all.iter().map(|it| Step::Delete(key(RingKey::Data(*it)))));
                }
            }
            RegistryRequest::Locate(all) => {
                for &directory in all {
                    let (it, value) =
                        (directory.partition, encode(&Location { node: Id(here.me), directory }));
                    write.given.push((own(&it), token(&it)));
                    write.then.push(Step::Put {
                        key: key(RingKey::Data(it)),
                        value,
                        leased: false,
                    });
                }
            }
            RegistryRequest::Keep(it, _) => {
                write.given.push((own(it), token(it)));
                write.then.extend(keep(it));
            }
        }
        write
    }

    /// Returns the partitions that the registry assigns to this node without its knowledge. Waits
    /// until the mismatch has lasted a while, because the node's view may only be stale.
    fn strays(&mut self, here: &RingContext<'_>) -> Vec<Partition> {
        let ring = here.view.ring(here.name);
        let registered = ring.and_then(|ring| ring.seat(here.me)).map(|seat| &seat.address);
        let own = |owner: &Owner| owner.node.0 == here.me && Some(owner.seat) == self.lock_token;
        let owned = ring.into_iter().flat_map(|ring| ring.owners()).filter(|(_, owner)| own(owner));
        let unknown =
            owned.map(|(partition, _)| partition).filter(|it| !self.owned.contains_key(it));
        let mut strays: Vec<Partition> = unknown.take(BATCH::get()).collect();
        let is_in_step = strays.is_empty() && registered == self.registered_address.as_ref();
        bug!(late_claims_are_forgotten => let is_in_step = true);
        if is_in_step {
            self.mismatch_deadline = None;
            return Vec::new();
        }
        if *self.mismatch_deadline.get_or_insert(here.now.after_ms(MISMATCH_GRACE_MS)) > here.now {
            strays.clear();
            return strays;
        }
        (self.mismatch_deadline, self.registered_address) = (None, registered.cloned());
        strays
    }

    /// Returns the unowned partitions that this node should claim: those that the table assigns to
    /// it, and its share of those whose intended owner is gone.
    fn claims(&mut self, here: &RingContext<'_>) -> Vec<Partition> {
        let (Some(table), Some(ring)) =
            (here.view.tables.get(here.name), here.view.ring(here.name))
        else {
            return Vec::new();
        };
        let position = table.position(here.me).filter(|_| ring.seat(here.me).is_some());
        let Some(me) = position.filter(|_| self.program == ProgramState::Serves) else {
            return Vec::new();
        };
        let is_free = |partition: Partition| {
            ring.owner(partition).is_none() && !self.owned.contains_key(&partition)
        };
        let all =
            || (0..).zip(&table.owners).map(|(partition, owner)| (partition, usize::from(*owner)));
        if !all().any(|(partition, _)| is_free(partition)) {
            return Vec::new();
        }
        let is_present: Vec<bool> =
            table.nodes.iter().map(|id| ring.seat(id.0).is_some()).collect();
        let comes = |node: usize| {
            let id = table.nodes[node].0;
            here.now < self.join_deadline && here.view.is_up(id) && !self.seen.contains(&id)
        };
        let stays = |node: usize| {
            bug!(heirs_wait_for_the_placer => return true);
            is_present[node] || comes(node)
        };
        let mut owners: Vec<Option<usize>> =
            all().map(|(_, owner)| Some(owner).filter(|owner| stays(*owner))).collect();
        table::fill(&mut owners, &is_present);
        let waits = all()
            .any(|(partition, owner)| !is_present[owner] && comes(owner) && is_free(partition));
        let own = (0..)
            .zip(owners)
            .filter(|(_, owner)| *owner == Some(me))
            .map(|(partition, _)| partition);
        let claims = own.filter(|partition| is_free(*partition)).take(BATCH::get()).collect();
        self.waits = waits;
        claims
    }
}
