//! Checks a mirror's effects against its inputs.

use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, Time};
use quorate_core::mirror::accounting::{Leaving, Reason};
use quorate_core::mirror::statement::{Signed, Statement};
use quorate_core::mirror::{Body, Event, Eviction, Message, Mirror, Record};
use quorate_sim::secs;

use super::super::coverage;
use super::{MirrorCause, MirrorChecker, RequiredResponse};

/// Interval between periodic checks.
const EVERY_US: u64 = secs(1);
/// Allowance on every time bound for timers, pauses and slow steps.
const SLACK_US: u64 = secs(12);
/// A lease is not rewritten if the extension is less than its duration divided by this number.
const RENEWS_BY: u64 = 100;
/// Number of evictions retained.
const EVICTIONS: usize = 1_024;

impl MirrorChecker {
    pub(in super::super) fn marks(&self) -> &[&'static str] {
        &self.marks
    }

    /// The first violation found.
    pub(in super::super) fn verdict(&self) -> Result<(), String> {
        self.wrong.clone().map_or(Ok(()), Err)
    }

    pub(in super::super) fn judge(
        &mut self,
        what: impl FnOnce() -> String,
        so: Result<(), String>,
    ) {
        if let Err(why) = so {
            self.wrong.get_or_insert_with(|| format!("{}: {why}", what()));
        }
    }

    /// Checks and applies a written record.
    pub(in super::super) fn writes(&mut self, record: &Record) {
        if self.terms.is_some() {
            let so = match self.changes_state(&record.body) {
                true if record.at_ms == self.ms() => self.may_write(&record.body),
                true => Err(format!(
                    "a record must carry the mirror's clock: expected {} ms",
                    self.ms()
                )),
                false => {
                    Err("a record must change the mirror's state, but this one is redundant"
                        .to_owned())
                }
            };
            self.judge(|| format!("invalid record {record:?}"), so);
        }
        if let Body::Evicted(Eviction { owner: Some(owner), serial, told: false, .. }) = record.body
            && self.linked.contains(&owner)
        {
            self.owed.push(RequiredResponse::Notice(owner, serial));
        }
        if let Body::Leaving { leaving, .. } = &record.body {
            self.marks.push(coverage::goes(&leaving.reason));
        }
        self.note(&record.body);
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn may_write(&self, body: &Body) -> Result<(), String> {
        let unless = |fine: bool, why: &str| if fine { Ok(()) } else { Err(why.to_owned()) };
        let is_given = |store: &Hash| {
            self.owed
                .iter()
                .any(|owed| matches!(owed, RequiredResponse::Lease(_, of, _) if of == store))
        };
        let (now, grace_ms) = (self.ms(), self.terms.map_or(0, |terms| terms.grace_ms));
        match body {
            Body::Store { founding, .. } => {
                let store = founding.store();
                let found = self.found.is_some_and(|(found, _)| found == store);
                unless(
                    found || is_given(&store),
                    "a store may be added only on request or when found on disk, but neither happened",
                )
            }
            Body::Lease { store, owner, lease, .. } if lease.ended => self.may_end(*store, *owner),
            Body::Lease { store, owner, lease, granted } => {
                let until_ms = now + self.terms.map_or(0, |terms| terms.lease_ms);
                let given = granted.is_some_and(|quota| {
                    self.owed.contains(&RequiredResponse::Lease(*owner, *store, quota))
                });
                // An unchanged lease is recorded again when its owner is no longer trusted.
                let existing = self.held.get(store).and_then(|mirrored| mirrored.leases.get(owner));
                let same = existing == Some(lease) && *granted == self.promised.get(owner).copied();
                unless(
                    given && lease.until_ms == until_ms || same,
                    "a lease must have the granted quota and duration, but differs",
                )
            }
            Body::Leaving { store, leaving: Leaving { at_ms, reason } } => {
                let leased = self.held.get(store).is_none_or(super::MirroredStore::is_leased);
                unless(
                    !leased,
                    "a leased store must not be scheduled for removal, but this one was",
                )?;
                unless(
                    *at_ms == now + grace_ms,
                    "removal must be scheduled exactly one grace period ahead, but was not",
                )?;
                let crowded = |low: u64| self.staying_bytes() > low;
                let fine = match (reason, self.cause) {
                    (Reason::Deleted, MirrorCause::Deletes(_, of))
                    | (Reason::Operator, MirrorCause::Evicts(of)) => of == *store,
                    (Reason::Unleased | Reason::OverQuota, MirrorCause::Collects(low)) => {
                        crowded(low)
                    }
                    _ => false,
                };
                unless(
                    fine,
                    &format!(
                        "the reason for a removal must match its cause, which is {:?}",
                        self.cause
                    ),
                )
            }
            Body::Spared(store) => unless(
                is_given(store),
                "a pending removal may be cancelled only by a lease request, but there was none",
            ),
            Body::Gone(store) => {
                let leaving = self.held.get(store).and_then(|mirrored| mirrored.leaving);
                unless(
                    leaving.is_some_and(|leaving| leaving.at_ms <= now),
                    "a store may be removed only after its grace period, but was removed earlier",
                )
            }
            Body::Evicted(eviction) => self.may_evict(eviction),
            Body::Forgotten(_) => unless(
                self.evictions.len() >= EVICTIONS,
                "an eviction may be forgotten only when 1,024 are retained, but there are fewer",
            ),
            // A mirror may also be an owner that uses other mirrors.
            Body::Trusted { .. }
            | Body::Distrusted(_)
            | Body::Clock
            | Body::Using(_)
            | Body::Unused(_)
            | Body::Selected { .. }
            | Body::Demand { .. }
            | Body::Receipt(_) => Ok(()),
        }
    }

    /// Checks that a lease ends only on expiry, at its owner's or the operator's request, or
    /// because its owner exceeds its quota.
    fn may_end(&self, store: Hash, owner: NodeId) -> Result<(), String> {
        let mirrored =
            self.held.get(&store).ok_or("the store must exist on the mirror, but does not")?;
        let lease = mirrored
            .leases
            .get(&owner)
            .ok_or("only an existing lease may end, but this owner has none")?;
        let fine = lease.until_ms <= self.ms()
            || match self.cause {
                MirrorCause::Time | MirrorCause::Distrusts(_) => false,
                MirrorCause::Deletes(by, of) => (by, of) == (owner, store),
                MirrorCause::Evicts(of) => of == store,
                MirrorCause::Collects(_) => self.has_too_much(&owner),
            };
        let until_ms = lease.until_ms;
        if fine {
            Ok(())
        } else {
            Err(format!(
                "a lease must not end early without cause: it was granted until {until_ms} ms"
            ))
        }
    }

    /// Returns whether an owner's measured stores exceed its reserved quota.
    pub(super) fn has_too_much(&self, owner: &NodeId) -> bool {
        let stores = self.stores_of(owner);
        let has: u64 =
            stores.iter().filter(|mirrored| mirrored.measured).map(|mirrored| mirrored.bytes).sum();
        self.promised.get(owner).is_some_and(|promised| has > *promised)
    }

    fn may_evict(&self, eviction: &Eviction) -> Result<(), String> {
        let Eviction { serial, store, owner, reason, told, .. } = eviction;
        let unless = |fine: bool, why: &str| if fine { Ok(()) } else { Err(why.to_owned()) };
        if let Some(existing) = self.evictions.get(serial) {
            let noted = Eviction { told: true, ..*existing };
            return unless(
                noted == *eviction,
                "an eviction may be rewritten only to mark it as acknowledged, but other fields changed",
            );
        }
        unless(
            *told == owner.is_none(),
            "a new eviction must be unacknowledged exactly when it has an owner, but is not",
        )?;
        let mirrored =
            self.held.get(store).ok_or("the store must exist on the mirror, but does not")?;
        match (reason, owner, self.cause) {
            (Reason::Operator, _, MirrorCause::Evicts(of)) => unless(
                of == *store,
                "an operator's eviction must affect only the named store, but affected another",
            ),
            (Reason::Unleased, _, MirrorCause::Collects(_)) => unless(
                !mirrored.is_leased(),
                "a leased store must not be scheduled for removal, but this one was",
            ),
            (Reason::OverQuota, Some(owner), MirrorCause::Collects(_)) => {
                unless(
                    self.has_too_much(owner),
                    "only an owner over its quota may be evicted for that reason, but this one is within it",
                )?;
                unless(
                    !self.has_idle(),
                    "unleased stores must be evicted before leased ones, but one remains",
                )?;
                let priority = |mirrored: &super::MirroredStore| {
                    mirrored.leases.get(owner).map(|of| of.priority)
                };
                let stores = self.stores_of(owner).into_iter().filter(|mirrored| mirrored.measured);
                let least = stores.map(priority).min();
                unless(
                    least == Some(priority(mirrored)),
                    "an owner's lowest-priority store must be evicted first, but another was",
                )
            }
            _ => Err(format!(
                "the reason for a removal must match its cause, which is {:?}",
                self.cause
            )),
        }
    }

    fn pays(&mut self, paid: &RequiredResponse) -> Result<(), String> {
        let at = self.owed.iter().position(|owed| owed == paid);
        let at = at.ok_or_else(|| {
            format!(
                "a response must be one that the model expects in this step: expected one of {:?}",
                self.owed
            )
        })?;
        self.owed.remove(at);
        Ok(())
    }

    /// Checks a sent message.
    pub(in super::super) fn sends(&mut self, to: NodeId, message: &Message) {
        let so = match message {
            Message::Refused { serial, reason } => {
                self.pays(&RequiredResponse::Refusal(to, *serial, *reason))
            }
            Message::Deleted(store) => self.pays(&RequiredResponse::Deleted(to, *store)),
            Message::Notice(Signed { statement: Statement::Notice(notice), .. }) => {
                self.pays(&RequiredResponse::Notice(to, notice.serial))
            }
            Message::Receipt(signed) => self.may_promise(to, signed),

            // Proofs and owners' messages are checked elsewhere.
            _ => Ok(()),
        };
        self.judge(|| format!("invalid message {message:?}"), so);
    }

    /// Checks that a receipt is accurate.
    fn may_promise(&self, to: NodeId, signed: &Signed) -> Result<(), String> {
        let Statement::Receipt(receipt) = &signed.statement else {
            return Err("a Receipt message must contain a receipt, but contains another statement"
                .to_owned());
        };
        let mirrored = self
            .held
            .get(&receipt.store)
            .ok_or("the store must exist on the mirror, but does not")?;
        let lease = mirrored
            .leases
            .get(&to)
            .filter(|lease| !lease.ended)
            .ok_or("a receipt requires a current lease, but the owner has none")?;
        let lease_ms = lease.until_ms.saturating_sub(self.ms());
        let fine =
            (receipt.owner, receipt.bytes, receipt.lease_ms) == (to, mirrored.bytes, lease_ms);
        if fine {
            Ok(())
        } else {
            Err(format!(
                "a receipt must state the real owner, size and remaining lease: expected {mirrored:?} with {lease_ms} ms left"
            ))
        }
    }

    /// Checks and records an emitted event.
    pub(in super::super) fn on_event(&mut self, event: &Event) {
        self.marks.push(coverage::said(event));
        let unless = |fine: bool, why: &str| if fine { Ok(()) } else { Err(why.to_owned()) };
        let so = match event {
            Event::Describe { owner, store, .. } => {
                self.strangers.remove(owner);
                let quota = self.promised.get(owner).copied().unwrap_or_default();
                let so = self.pays(&RequiredResponse::Lease(*owner, *store, quota));
                so.and_then(|()| self.is_long_enough(owner, store))
            }
            Event::Keep { founding, limit_bytes, .. } => {
                self.limits.insert(founding.store(), *limit_bytes);
                let mirrored = self.held.get(&founding.store());
                unless(
                    mirrored.is_some_and(|mirrored| mirrored.leaving.is_none()),
                    "the host may be asked to keep only a retained store, but this one is unknown or being removed",
                )
            }
            Event::Limit { store, limit_bytes } => {
                self.limits.insert(*store, *limit_bytes);
                Ok(())
            }
            Event::Shelve(store) => {
                let mirrored = self.held.get(store);
                unless(
                    mirrored.is_some_and(|mirrored| mirrored.leaving.is_some()),
                    "only a store scheduled for removal may be shelved, but this one is not",
                )
            }
            Event::Remove(store) => unless(
                !self.held.contains_key(store),
                "a store's files may be deleted only after it leaves the accounts, but it is still in them",
            ),
            Event::Read { owner, store, .. } => self.pays(&RequiredResponse::Read(*owner, *store)),
            Event::Disconnect(peer) => {
                let over = self.strangers.remove(peer).is_some_and(|until| until <= self.now);
                unless(
                    over && !self.knows(peer),
                    "only an unauthorized peer may be disconnected, and only after 10 s, but this \
                     one is authorized or still has time",
                )
            }
            _ => Ok(()),
        };
        self.judge(|| format!("invalid event {event:?}"), so);
    }

    fn is_long_enough(&self, owner: &NodeId, store: &Hash) -> Result<(), String> {
        let lease = self.held.get(store).and_then(|mirrored| mirrored.leases.get(owner));
        let lease_ms = self.terms.map_or(0, |terms| terms.lease_ms);
        let least = self.ms() + lease_ms - lease_ms / RENEWS_BY;
        let missed = self.missed.get(&(*owner, *store)).copied();
        let fine = lease.is_some_and(|lease| {
            !lease.ended && lease.until_ms >= least && Some(lease.priority) == missed
        });
        if fine {
            Ok(())
        } else {
            Err(format!(
                "a granted lease must have the full duration and the requested priority: found {lease:?}"
            ))
        }
    }

    /// Runs the checks that follow each step.
    pub(in super::super) fn after_step(&mut self, mirror: &Mirror) {
        if let Some((store, bytes)) = self.found.take()
            && let Some(mirrored) = self.held.get_mut(&store)
        {
            (mirrored.bytes, mirrored.measured) = (bytes, true);
        }
        if !self.owed.is_empty() {
            let owed = std::mem::take(&mut self.owed);
            self.judge(
                || {
                    "a mirror must respond in the same step, but these responses are missing"
                        .to_owned()
                },
                Err(format!("{owed:?}")),
            );
        }
        let so = self.check_required();
        self.judge(|| "input ignored".to_owned(), so);
        if self.now < self.look_at {
            return;
        }
        self.look_at = self.now.after_us(EVERY_US);
        if self.terms.is_none() {
            return;
        }
        let so = self.keeps(mirror).and_then(|()| self.explains(mirror));
        self.judge(|| "wrong accounts".to_owned(), so);
        let now = self.ms();
        let over = self.held.values().flat_map(|mirrored| mirrored.leases.values());
        let over = over.into_iter().any(|lease| !lease.ended && lease.until_ms <= now);
        self.late("an expired lease must be ended, but one is still active", over);
        let leaving = self.held.values().filter_map(|mirrored| mirrored.leaving);
        let is_overdue = leaving.into_iter().any(|leaving| leaving.at_ms <= now);
        self.late("a store must be removed after its grace period, but one remains", is_overdue);
        let idle = self.has_idle();
        let high = self.terms.map_or(0, |terms| terms.high_bytes());
        let crowded = self.surveyed && idle && self.staying_bytes() > high;
        self.late(
            "unleased stores must be evicted above the high watermark, but one remains",
            crowded,
        );
        self.late(
            "the mirror's clock must be recorded every minute, but was not",
            self.loses_time(),
        );
        let strangers = self.bears_strangers();
        self.late(
            "an unauthorized peer must be disconnected after 10 s, but one is still connected",
            strangers,
        );
        let small = self.limits_too_small();
        self.late(
            "an owner's only store must be allowed its whole quota, but has a different limit",
            small,
        );
    }

    /// Returns whether an owner's only store has a limit other than its quota, capped by the free
    /// space.
    fn limits_too_small(&self) -> bool {
        let total = self.terms.map_or(0, |terms| terms.quota_bytes);
        let all: u64 = self.held.values().map(|mirrored| mirrored.bytes).sum();
        self.held.iter().any(|(store, mirrored)| {
            let mut owners = mirrored.leases.keys().filter(|owner| mirrored.leases(owner));
            let quota = owners.clone().map(|owner| self.promised[owner]).max().unwrap_or_default();
            let alone = owners.all(|owner| self.stores_of(owner).len() == 1);
            let room = total.saturating_sub(all - mirrored.bytes);
            let limit = self.limits.get(store).copied().unwrap_or_default();
            alone && mirrored.leaving.is_none() && mirrored.is_leased() && limit != quota.min(room)
        })
    }

    /// Checks that the mirror's accounts match its records and inputs.
    fn keeps(&self, mirror: &Mirror) -> Result<(), String> {
        let Some(accounting) = mirror.accounting() else {
            return Err("a mirror must have accounts, but this one has none".to_owned());
        };
        let actual = accounting.stores().map(|(store, mirrored)| {
            (store, mirrored.bytes, mirrored.measured, &mirrored.leases, mirrored.leaving)
        });
        let mine = self.held.iter().map(|(store, mirrored)| {
            (store, mirrored.bytes, mirrored.measured, &mirrored.leases, mirrored.leaving)
        });
        if !actual.eq(mine) {
            return Err(format!(
                "the mirrored stores must match the records: expected {:?}",
                self.held
            ));
        }
        let actual = accounting.accounts().map(|(owner, account)| (*owner, account.quota_bytes));
        if !actual.eq(self.promised.iter().map(|(owner, quota)| (*owner, *quota))) {
            return Err(format!(
                "the reserved quotas must match the records: expected {:?} (bytes)",
                self.promised
            ));
        }
        let actual = accounting.trusted().iter().map(|(node, trust)| (*node, trust.quota_bytes));
        if !actual.eq(self.trusted.iter().map(|(node, quota)| (*node, *quota))) {
            return Err(format!(
                "the trusted owners must match the records: expected {:?}",
                self.trusted
            ));
        }
        if mirror.evictions().eq(self.evictions.values()) {
            Ok(())
        } else {
            Err("the evictions must match the records, but differ".into())
        }
    }

    fn late(&mut self, what: &'static str, wanting: bool) {
        if !wanting {
            self.wanting.remove(what);
            return;
        }
        let since: Time = *self.wanting.entry(what).or_insert(self.now);
        if self.now.since_us(since) > SLACK_US {
            self.judge(|| "overdue by more than 12 s".to_owned(), Err(what.to_owned()));
        }
    }
}
