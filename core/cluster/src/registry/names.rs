//! Locks and elections ("names"). Each has at most one holder, a queue of candidates, and a fencing
//! token per grant.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;

use super::command::{Change, Refusal};
use super::leases::Timer;
use super::query::{Candidate, Holder, NameView, Reply, SteppingDown};
use super::{ApplyContext, MAX_ITEM_BYTES, MAX_ITEMS, Registry, ensure, page};

/// A lock. It exists as long as it has a holder or candidates.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Name {
    pub(super) holder: Option<Holder>,
    /// The candidates in grant order: by descending priority, then by arrival.
    pub(super) queue: Vec<Candidate>,
}

impl Name {
    /// Returns whether the lock exists. A lock that was vacated in the current entry and has no
    /// candidates is removed at the end of the entry.
    fn exists(&self) -> bool {
        self.holder.is_some() || !self.queue.is_empty()
    }
}

impl Registry {
    /// Returns the lock with this name, if it exists.
    fn existing_lock(&self, name: &Bytes) -> Result<&Name, Refusal> {
        self.names.get(name).filter(|name| name.exists()).ok_or(Refusal::UnknownName)
    }

    pub(super) fn holder(&self, name: &Bytes) -> Option<&Holder> {
        self.names.get(name)?.holder.as_ref()
    }

    /// Adds the lease to the lock's queue, unless it is already queued or holds the lock.
    pub(super) fn campaign(
        &mut self,
        turn: &mut ApplyContext,
        name: &Bytes,
        id: u64,
        priority: u8,
        value: &Bytes,
    ) -> Result<Reply, Refusal> {
        let limits = self.limits();
        if name.is_empty() || name.len() > super::MAX_KEY_BYTES {
            return Err(Refusal::BadName);
        }
        if value.len() > super::MAX_KEY_BYTES {
            return Err(Refusal::BadValue);
        }
        let lease = self.leases.get(&id).ok_or(Refusal::UnknownLease)?;
        let done = Ok(Reply::Done { revision: self.revision });
        if lease.names.contains_key(name) {
            return done;
        }
        if lease.attachment_count() >= limits.per_lease {
            return Err(Refusal::TooManyPerLease);
        }
        let waiting = self.names.get(name).map_or(0, |name| name.queue.len());
        if waiting >= limits.candidates {
            return Err(Refusal::TooManyCandidates);
        }
        if !self.names.contains_key(name) && self.names.len() >= limits.names {
            return Err(Refusal::TooManyNames);
        }
        let bytes = self.bytes + (name.len() + value.len()) as u64;
        if bytes > self.quota_for(name) {
            return Err(Refusal::Full);
        }
        self.bytes = bytes;
        let (node, since) = (lease.node, self.revision);
        let candidate = Candidate { node, lease: id, since, priority, value: value.clone() };
        let entry = self.names.get_or_insert_with(name.clone(), Name::default);
        let at = entry.queue.partition_point(|other| other.priority >= priority);
        bug!(queue_by_arrival => let at = entry.queue.len());
        entry.queue.insert(at, candidate);
        if entry.holder.is_none() {
            turn.vacant.entry(name.clone()).or_default();
        }
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.names.insert(name.clone(), ());
        }
        bug!(higher_priority_takes_the_name => {
            if self.holder(name).is_some_and(|holder| holder.priority < priority) {
                self.vacate(turn, name);
            }
        });
        done
    }

    /// Returns the reply to a campaign: whether the lease holds the lock, or its position in the
    /// queue.
    pub(super) fn campaign_result(&self, name: &Bytes, id: u64) -> Result<Reply, Refusal> {
        let entry = self.names.get(name).ok_or(Refusal::UnknownName)?;
        let holder = entry.holder.as_ref().ok_or(Refusal::UnknownName)?;
        if holder.lease == id {
            return Ok(Reply::Held { token: holder.token });
        }
        let before = entry.queue.iter().position(|candidate| candidate.lease == id);
        let before = before.ok_or(Refusal::NotACandidate)? as u32;
        Ok(Reply::Queued { revision: self.revision, before, token: holder.token })
    }

    pub(super) fn withdraw(&mut self, name: &Bytes, id: u64) -> Result<Reply, Refusal> {
        let entry = self.existing_lock(name)?;
        if let Some(holder) = entry.holder.as_ref().filter(|holder| holder.lease == id) {
            return Err(Refusal::Holds { token: holder.token });
        }
        if !entry.queue.iter().any(|candidate| candidate.lease == id) {
            return Err(Refusal::NotACandidate);
        }
        self.leave_queue(name, id);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.names.remove(name);
        }
        Ok(Reply::Done { revision: self.revision })
    }

    pub(super) fn release(
        &mut self,
        turn: &mut ApplyContext,
        name: &Bytes,
        token: u64,
    ) -> Result<Reply, Refusal> {
        let entry = self.existing_lock(name)?;
        let current = entry.holder.as_ref().map(|holder| holder.token);
        if current != Some(token) {
            return Err(Refusal::StaleToken { current });
        }
        self.vacate(turn, name);
        Ok(Reply::Done { revision: self.revision })
    }

    pub(super) fn step_down(
        &mut self,
        turn: &mut ApplyContext,
        name: &Bytes,
        to: Option<NodeId>,
    ) -> Result<Reply, Refusal> {
        let (revision, clock_ms) = (self.revision, self.clock_ms);
        self.existing_lock(name)?;
        let entry = self.names.get_mut(name).ok_or(Refusal::UnknownName)?;
        let candidates = &entry.queue;
        if to.is_some_and(|to| !candidates.iter().any(|candidate| candidate.node == to)) {
            return Err(Refusal::NoSuchCandidate);
        }
        let holder = entry.holder.as_mut().ok_or(Refusal::UnknownName)?;
        let token = holder.token;
        // A repeated request does not extend the deadline.
        let existing = holder.stepping_down.map(|before| before.deadline_ms);
        let ttl_ms = self.leases.get(&holder.lease).map_or(0, |lease| lease.ttl_ms);
        let deadline_ms = existing.unwrap_or_else(|| clock_ms.saturating_add(ttl_ms));
        bug!(name_lost_before_its_holder_knows => {
            self.vacate(turn, name);
            return Ok(Reply::SteppingDown { revision, token, within_ms: 0 });
        });
        holder.stepping_down = Some(SteppingDown { to, deadline_ms });
        let holder = Some(holder.clone());
        turn.changes.push(Change::Name { name: name.clone(), holder });
        self.timers.insert((deadline_ms, Timer::Name(name.clone())), ());
        let within_ms = deadline_ms.saturating_sub(clock_ms);
        Ok(Reply::SteppingDown { revision, token, within_ms })
    }

    /// Removes the lock's holder. The next holder is chosen at the end of the entry.
    pub(super) fn vacate(&mut self, turn: &mut ApplyContext, name: &Bytes) {
        let Some(entry) = self.names.get_mut(name) else { return };
        let Some(holder) = entry.holder.take() else { return };
        let to = holder.stepping_down.and_then(|SteppingDown { to, deadline_ms }| {
            self.timers.remove(&(deadline_ms, Timer::Name(name.clone())));
            to
        });
        turn.vacant.insert(name.clone(), to);
        self.bytes -= (name.len() + holder.value.len()) as u64;
        if let Some(lease) = self.leases.get_mut(&holder.lease) {
            lease.names.remove(name);
        }
    }

    /// Removes the lease from the lock's queue.
    pub(super) fn leave_queue(&mut self, name: &Bytes, id: u64) {
        let Some(entry) = self.names.get_mut(name) else { return };
        if let Some(at) = entry.queue.iter().position(|candidate| candidate.lease == id) {
            let left = entry.queue.remove(at);
            self.bytes -= (name.len() + left.value.len()) as u64;
        }
        if entry.queue.is_empty() && entry.holder.is_none() {
            self.names.remove(name);
        }
    }

    /// Grants each lock that became free in this entry to its next candidate, if there is one.
    pub(super) fn fill_vacancies(&mut self, turn: &mut ApplyContext) {
        for (name, to) in core::mem::take(&mut turn.vacant) {
            let token = self.revision;
            bug!(token_from_a_counter_beside_the_snapshot =>
                let token = self.history.len() as u64 + 1);
            let Some(entry) = self.names.get_mut(&name) else {
                // All candidates left in the same entry.
                turn.changes.push(Change::Name { name, holder: None });
                continue;
            };
            let wanted = |candidate: &Candidate| Some(candidate.node) == to;
            let next = entry.queue.iter().position(wanted).unwrap_or(0);
            if entry.queue.is_empty() {
                self.names.remove(&name);
                turn.changes.push(Change::Name { name, holder: None });
                continue;
            }
            let Candidate { node, lease, priority, value, .. } = entry.queue.remove(next);
            let holder = Holder { node, lease, token, priority, value, stepping_down: None };
            entry.holder = Some(holder.clone());
            turn.changes.push(Change::Name { name, holder: Some(holder) });
        }
    }

    pub(super) fn name(&self, name: &Bytes) -> Option<NameView> {
        let Name { holder, queue } = self.names.get(name)?.clone();
        Some(NameView { name: name.clone(), holder, queue })
    }

    pub(super) fn list_names(&self, prefix: &Bytes, after: Option<&Bytes>, limit: u32) -> Reply {
        let limit = MAX_ITEMS::get().min(limit as usize);
        let (mut names, mut bytes, mut more) = (Vec::new(), 0, false);
        for (name, Name { holder, .. }) in page(&self.names, prefix, after) {
            bytes += name.len() + holder.as_ref().map_or(0, |holder| holder.value.len());
            if names.len() == limit || (bytes > MAX_ITEM_BYTES::get() && !names.is_empty()) {
                more = true;
                break;
            }
            let (name, holder, queue) = (name.clone(), holder.clone(), Vec::new());
            names.push(NameView { name, holder, queue });
        }
        Reply::Names { revision: self.revision, names, more }
    }

    pub(super) fn validate_names(&self) -> Result<(), &'static str> {
        ensure(self.names.len() <= self.limits().names, "there are too many locks")?;
        for (name, Name { holder, queue }) in &self.names {
            let knows = |id: &u64| self.leases.get(id).is_some_and(|l| l.names.contains_key(name));
            let holder = holder.as_ref().ok_or("a lock exists without a holder")?;
            ensure(
                holder.token <= self.revision,
                "a fencing token is above the registry's revision",
            )?;
            ensure(
                knows(&holder.lease),
                "a holder's lease does not exist or does not list the lock",
            )?;
            if let Some(SteppingDown { deadline_ms, .. }) = holder.stepping_down {
                let timer = (deadline_ms, Timer::Name(name.clone()));
                ensure(self.timers.contains_key(&timer), "a step-down request has no timer")?;
            }
            ensure(queue.len() <= self.limits().candidates, "a lock has too many candidates")?;
            let waits = |c: &Candidate| knows(&c.lease) && c.lease != holder.lease;
            ensure(
                queue.iter().all(waits),
                "a candidate's lease does not exist or is the holder's",
            )?;
            let order = |c: &Candidate| (core::cmp::Reverse(c.priority), c.since);
            ensure(queue.is_sorted_by_key(order), "a lock's queue is not in grant order")?;
        }
        Ok(())
    }
}
