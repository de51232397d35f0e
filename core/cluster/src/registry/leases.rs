//! Leases: grant, renewal, expiry and revocation.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_machine::cow::CowMap;
use serde::{Deserialize, Serialize};

use super::command::Refusal;
use super::query::{LeaseView, Reply};
use super::{ApplyContext, MAX_ITEM_BYTES, MAX_ITEMS, Registry, ensure};

/// A lease. Its attached keys are deleted and its locks released when it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) node: NodeId,
    pub(super) ttl_ms: u64,
    pub(super) deadline_ms: u64,
    pub(super) keys: CowMap<Bytes, ()>,
    /// The locks that the lease holds or is queued for.
    pub(super) names: CowMap<Bytes, ()>,
}

impl Lease {
    pub(super) fn new(node: NodeId, ttl_ms: u64, deadline_ms: u64) -> Lease {
        Lease { node, ttl_ms, deadline_ms, keys: CowMap::new(), names: CowMap::new() }
    }

    /// Returns the number of keys and locks attached to the lease.
    pub(super) fn attachment_count(&self) -> usize {
        self.keys.len() + self.names.len()
    }
}

/// A deadline on the log clock.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Timer {
    /// The expiry of the lease with this id.
    Lease(u64),
    /// The deadline by which the holder of this lock must step down.
    Name(Bytes),
}

impl Registry {
    pub(super) fn grant_lease(
        &mut self,
        lease: u64,
        ttl_ms: u64,
        node: NodeId,
    ) -> Result<Reply, Refusal> {
        let limits = self.limits();
        if !(limits.min_ttl_ms..=limits.max_ttl_ms).contains(&ttl_ms) {
            return Err(Refusal::BadTtl);
        }
        if self.leases.len() >= limits.leases {
            return Err(Refusal::TooManyLeases);
        }
        let deadline_ms = self.clock_ms.saturating_add(ttl_ms);
        self.leases.insert(lease, Lease::new(node, ttl_ms, deadline_ms));
        self.timers.insert((deadline_ms, Timer::Lease(lease)), ());
        Ok(Reply::Granted { lease, ttl_ms })
    }

    /// Resets a lease to its full TTL, if the lease exists.
    pub(super) fn renew(&mut self, id: u64) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        let before = lease.deadline_ms;
        lease.deadline_ms = before.max(self.clock_ms.saturating_add(lease.ttl_ms));
        let after = lease.deadline_ms;
        self.timers.remove(&(before, Timer::Lease(id)));
        self.timers.insert((after, Timer::Lease(id)), ());
    }

    /// Returns the reply to a renewal of the lease.
    ///
    /// # Errors
    ///
    /// The lease no longer exists.
    pub fn renewed(&self, id: u64) -> Result<Reply, Refusal> {
        let lease = self.leases.get(&id).ok_or(Refusal::UnknownLease)?;
        let steps_down = |name: &Bytes| {
            let holder = self.holder(name).filter(|holder| holder.lease == id)?;
            bug!(renewals_name_the_lease_to_give_back => return holder.stepping_down.map(|_| id));
            holder.stepping_down.map(|_| holder.token)
        };
        let stepping_down = lease.names.keys().filter_map(steps_down).collect();
        Ok(Reply::Renewed { revision: self.revision, ttl_ms: lease.ttl_ms, stepping_down })
    }

    pub(super) fn revoke(&mut self, turn: &mut ApplyContext, id: u64) -> Result<Reply, Refusal> {
        let Some(lease) = self.leases.get(&id) else { return Err(Refusal::UnknownLease) };
        self.timers.remove(&(lease.deadline_ms, Timer::Lease(id)));
        self.end_lease(turn, id);
        Ok(Reply::Done { revision: self.revision })
    }

    /// Processes all timers whose deadline the log clock has reached.
    pub(super) fn expire(&mut self, turn: &mut ApplyContext) {
        while let Some(((deadline_ms, timer), ())) = self.timers.first_key_value()
            && *deadline_ms <= self.clock_ms
        {
            let (at, timer) = (*deadline_ms, timer.clone());
            self.timers.remove(&(at, timer.clone()));
            match timer {
                Timer::Lease(id) => self.end_lease(turn, id),
                Timer::Name(name) => self.vacate(turn, &name),
            }
        }
    }

    fn end_lease(&mut self, turn: &mut ApplyContext, id: u64) {
        let Some(lease) = self.leases.remove(&id) else { return };
        for key in lease.keys.keys() {
            self.delete(turn, key);
        }
        for name in lease.names.keys() {
            match self.holder(name) {
                Some(holder) if holder.lease == id => self.vacate(turn, name),
                _ => self.leave_queue(name, id),
            }
        }
    }

    pub(super) fn lease(&self, id: u64) -> Option<LeaseView> {
        let mut bytes = 0;
        let fits = |name: &&Bytes| {
            bytes += name.len();
            bytes <= MAX_ITEM_BYTES::get()
        };
        let names = self.leases.get(&id)?.names.keys().take_while(fits).cloned().collect();
        Some(LeaseView { names, ..self.lease_without_names(id)? })
    }

    /// Iterates over the keys that are attached to a lease.
    pub fn lease_keys(&self, id: u64) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.leases.get(&id).into_iter().flat_map(|lease| lease.keys.keys())
    }

    fn lease_without_names(&self, id: u64) -> Option<LeaseView> {
        let lease = self.leases.get(&id)?;
        Some(LeaseView {
            lease: id,
            node: lease.node,
            ttl_ms: lease.ttl_ms,
            left_ms: lease.deadline_ms.saturating_sub(self.clock_ms),
            keys: lease.keys.len() as u32,
            names: Vec::new(),
        })
    }

    pub(super) fn list_leases(&self, after: u64, limit: u32) -> Reply {
        let limit = MAX_ITEMS::get().min(limit as usize);
        let mut ids = self.leases.range(after..).map(|(id, _)| *id).skip_while(|id| *id == after);
        let leases: Vec<LeaseView> =
            ids.by_ref().take(limit).filter_map(|id| self.lease_without_names(id)).collect();
        Reply::Leases { revision: self.revision, leases, more: ids.next().is_some() }
    }

    pub(super) fn validate_leases(&self) -> Result<(), &'static str> {
        ensure(self.leases.len() <= self.limits().leases, "there are too many leases")?;
        for (id, lease) in &self.leases {
            let is_chosen = self.has_versions() && *id > super::level::v3::CHOSEN_LEASES;
            ensure(
                *id <= self.revision || is_chosen,
                "a lease id is above the registry's revision",
            )?;
            ensure(
                lease.attachment_count() <= self.limits().per_lease,
                "too many keys and locks are attached to a lease",
            )?;
            ensure(
                lease.deadline_ms > self.clock_ms || self.has_versions(),
                "a lease exists past its deadline",
            )?;
            let timer = (lease.deadline_ms, Timer::Lease(*id));
            ensure(self.timers.contains_key(&timer), "a lease has no expiry timer")?;
            let hangs =
                |key: &Bytes| self.keys.get(key).is_some_and(|value| value.lease == Some(*id));
            ensure(lease.keys.keys().all(hangs), "a lease lists a key that is not attached to it")?;
            let exists = |name: &Bytes| self.names.contains_key(name);
            ensure(lease.names.keys().all(exists), "a lease lists a lock that does not exist")?;
        }
        Ok(())
    }
}
