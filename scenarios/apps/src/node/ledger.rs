//! What users were promised: which rows were acknowledged, and which promotions may have lost some.

use quorate_core::apps::zone::promotion::Progress;
use quorate_core::apps::zone::{Claim, Zone, ZoneId};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Time, WallTime};
use quorate_core::supervisor::protocol::REQUEST_TIMEOUT_MS;
use quorate_sim::{SimTime, ensure, ms, require, violated};

use super::sites::TERMS;

/// Stands for the claim of an application without zones.
pub(super) const NO_CLAIM: Claim = Claim { epoch: 0, zone: ZoneId([0; 16]) };
/// Maximum span of the commits that an election loses: the lag limit, a valid lease and a request
/// in flight, measured by slow clocks.
const ELECTION_LOSS_MS: u64 = (TERMS.lag.0 + TERMS.ttl.0 + REQUEST_TIMEOUT_MS) * 11 / 10;

/// How a zone became the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    First,
    /// A handover with proof.
    Handover,
    Election,
    /// An operator has accepted the loss of commits.
    Forced,
    /// As `Forced`, while `zone status` showed that the primary zone was fail-safe.
    FailSafe,
    /// As `Forced`, in the zone that was the primary already.
    Kept,
}

/// The period in which one claim is valid in its zone.
#[derive(Clone, Debug)]
pub(super) struct Epoch {
    pub(super) origin: Origin,
    pub(super) since: SimTime,
    /// The claim that the zone knew before.
    parent: Claim,
    /// The acknowledged rows that its programs have committed or found.
    rows: SortedSet<u32>,
    has_started: bool,
}

#[derive(Clone, Debug)]
struct Acknowledgement {
    at: SimTime,
    /// The same time by each node's clocks.
    clocks: Vec<(WallTime, Time)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pub(super) epochs: SortedMap<Claim, Epoch>,
    acknowledged: SortedMap<u32, Acknowledgement>,
}

impl Ledger {
    pub(super) fn begin(&mut self, claim: Claim, parent: Claim, origin: Origin, since: SimTime) {
        let epoch = Epoch { origin, since, parent, rows: SortedSet::new(), has_started: false };
        self.epochs.insert(claim, epoch);
    }

    /// Records that a zone has claimed the application. `is_forced` is whether an operator has
    /// confirmed a promotion there that may lose commits.
    pub(super) fn promoted(
        &mut self,
        (before, after): (&Zone, &Zone),
        is_forced: bool,
        now: SimTime,
    ) -> Result<Origin, String> {
        let claim = after.claim;
        let origin = match before.wish().map(|request| after.progress(request)) {
            Some(Progress::Proven) => Origin::Handover,
            _ if is_forced && before.is_fail_safe() && !before.owns() => {
                if before.witnessed().is_some() { Origin::FailSafe } else { Origin::Forced }
            }
            _ if before.elected == Some(claim) => Origin::Election,
            _ if is_forced && before.owns() => Origin::Kept,
            _ if is_forced => Origin::Forced,
            _ => {
                let promise =
                    "a zone takes over only with proof, by election, or with an operator's consent";
                return Err(violated(
                    promise,
                    "it stays a standby",
                    format!("it claims epoch {}", claim.epoch),
                ));
            }
        };
        let is_given = |it: &Epoch| it.origin == Origin::Handover && it.parent == before.claim;
        if origin == Origin::Kept && self.epochs.range(claim..).any(|(_, it)| is_given(it)) {
            return Err(format!("taking back must supersede the handover: {claim:?} does not"));
        }
        if origin == Origin::Handover && before.is_fail_safe() && before.witnessed().is_some() {
            let promise = "a fail-safe application stays so across a switchover";
            ensure(after.witnessed().is_some(), promise, "it needs leases", "it runs without")?;
        }
        self.begin(claim, before.claim, origin, now);
        Ok(origin)
    }

    /// Returns the rows that the databases must have under `claim`.
    fn required(&self, mut claim: Claim) -> SortedSet<u32> {
        let mut rows = SortedSet::new();
        while let Some(epoch) = self.epochs.get(&claim) {
            rows.extend(&epoch.rows);
            if !matches!(epoch.origin, Origin::Handover | Origin::Kept) {
                break;
            }
            claim = epoch.parent;
        }
        rows
    }

    pub(super) fn check_rows(&self, claim: Claim, rows: &SortedSet<u32>) -> Result<(), String> {
        let lost: Vec<u32> = self.required(claim).difference(rows).copied().collect();
        if lost.is_empty() {
            return Ok(());
        }
        Err(format!("acknowledged rows must not be lost: {lost:?} are missing under {claim:?}"))
    }

    /// Returns whether `later` follows `earlier` without an operator having forced it, so that their
    /// programs must not overlap.
    pub(super) fn excludes(&self, earlier: Claim, mut later: Claim) -> bool {
        while let Some(Epoch {
            origin: Origin::Handover | Origin::Election | Origin::FailSafe,
            parent,
            ..
        }) = self.epochs.get(&later)
        {
            if *parent == earlier {
                return true;
            }
            later = *parent;
        }
        false
    }

    /// Checks that a program may be running under `claim`.
    fn check_current(&self, claim: Claim) -> Result<(), String> {
        let mut later = self.epochs.range(claim..);
        match later.find(|(later, epoch)| epoch.has_started && self.excludes(claim, **later)) {
            Some((later, _)) => Err(format!(
                "a replaced zone must not run the program: it runs under {claim:?} after {later:?}"
            )),
            None => Ok(()),
        }
    }

    /// Records that a program has started under `claim`, and found `rows`.
    pub(super) fn started(&mut self, claim: Claim, rows: &SortedSet<u32>) -> Result<(), String> {
        self.check_current(claim)?;
        self.check_rows(claim, rows)?;
        let epoch = &self.epochs[&claim];
        if epoch.origin == Origin::Election {
            let earlier = self.required(epoch.parent);
            let times = earlier.difference(rows).map(|row| self.acknowledged[row].at);
            if let (Some(first), Some(last)) = (times.clone().min(), times.max())
                && last > first.after_us(ms(ELECTION_LOSS_MS))
            {
                return Err(format!(
                    "an election must lose only what its lag allows: it lost {first} to {last}"
                ));
            }
        }
        let epoch = self.epochs.get_mut(&claim).expect("a program runs under a known claim");
        epoch.rows.extend(rows.iter().filter(|row| self.acknowledged.contains_key(row)));
        epoch.has_started = true;
        Ok(())
    }

    pub(super) fn acknowledge(
        &mut self,
        claim: Claim,
        row: u32,
        (at, clocks): (SimTime, Vec<(WallTime, Time)>),
    ) -> Result<(), String> {
        self.acknowledged.insert(row, Acknowledgement { at, clocks });
        self.epochs.get_mut(&claim).expect("a program runs under a known claim").rows.insert(row);
        self.check_current(claim)
    }

    /// Checks a standby's report: that it has every row of `claim` from before `at_ms`.
    pub(super) fn check_report(
        &self,
        (node, claim, at_ms): (usize, Claim, u64),
        rows: &SortedSet<u32>,
    ) -> Result<(), String> {
        let required = self.required(claim);
        match required.difference(rows).find(|row| self.acknowledged[*row].clocks[node].0.0 < at_ms)
        {
            Some(row) => Err(format!(
                "a standby must have every commit from before the time that it reports: it \
                 reports {at_ms}, and lacks row {row} from {}",
                self.acknowledged[row].clocks[node].0.0
            )),
            None => Ok(()),
        }
    }

    /// Checks the lag with which a standby campaigns. Its clock is comparable only since it `booted`.
    pub(super) fn check_lag(
        &self,
        (node, booted): (usize, SimTime),
        (claim, copied): (Claim, Time),
        rows: &SortedSet<u32>,
    ) -> Result<(), String> {
        let is_earlier = |it: &Acknowledgement| it.at > booted && it.clocks[node].1 < copied;
        let required = self.required(claim);
        let missing = required.difference(rows).find(|row| is_earlier(&self.acknowledged[*row]));
        require(
            "a standby lacks no row that is older than the lag it campaigns with",
            &None,
            &missing,
        )
    }

    /// Withdraws the promise for some rows, because the operator has restored a backup without them.
    pub(super) fn forget(&mut self, is_lost: impl Fn(u32) -> bool) {
        self.acknowledged.retain(|row, _| !is_lost(*row));
        self.epochs.values_mut().for_each(|epoch| epoch.rows.retain(|row| !is_lost(*row)));
    }

    pub(super) fn is_acknowledged(&self, row: u32) -> bool {
        self.acknowledged.contains_key(&row)
    }

    /// Returns the acknowledged rows that are not among `rows`.
    pub(super) fn missing(&self, rows: &SortedSet<u32>) -> Vec<u32> {
        self.acknowledged.keys().filter(|row| !rows.contains(row)).copied().collect()
    }
}
