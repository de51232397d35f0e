//! Properties of mirrors and owners at the end of a run.

use std::collections::BTreeSet;

use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Machine as _, NodeId};
use quorate_core::mirror::Mirror;
use quorate_core::mirror::accounting::{Accounting, NEW_STORE_BYTES};
use quorate_core::mirror::audit::Verdict;
use quorate_sim::{HostCx, System as _, View, secs};

use super::{ENTRY_BYTES, Mirrors, coverage};

impl Mirrors {
    pub(super) fn audited(
        &mut self,
        owner: usize,
        mirror: usize,
        verdict: Verdict,
        cx: &mut HostCx<'_, Self>,
    ) {
        let lost = self.lost.contains_key(&mirror);
        if verdict == Verdict::Failed && !lost {
            cx.fail(format!("a mirror that has all data must pass audits: mirror {mirror} failed an audit by owner {owner}"));
        }
        cx.mark(coverage::judged(&verdict));
        if verdict == Verdict::Failed {
            self.failed.insert((owner, mirror));
        }
    }

    /// Checks that a mirror's accounts match its disk.
    pub(super) fn books_equal_disk(&self, mirror: usize, reception: &Mirror) -> Result<(), String> {
        let accounting =
            reception.accounting().ok_or("a mirror must have accounts, but this one has none")?;
        let written: SortedMap<Hash, (u64, bool)> = accounting
            .stores()
            .map(|(store, mirrored)| (*store, (mirrored.bytes, mirrored.leaving.is_some())))
            .collect();
        let on_disk = self.disks.iter().filter(|((at, _), _)| *at == mirror);
        let on_disk: SortedMap<Hash, (u64, bool)> =
            on_disk.map(|((_, store), copy)| (*store, (copy.bytes, copy.aside))).collect();
        if written == on_disk {
            return Ok(());
        }
        Err(format!(
            "a mirror's accounts must match its disk: mirror {mirror} accounts for (bytes, \
             shelved) {written:?}, and the disk has {on_disk:?}"
        ))
    }

    /// Checks that an owner's store is complete, up to its quota, on every mirror that it uses and
    /// that accepts it, and that the receipts are accurate.
    pub(super) fn has_all(&self, owner: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(reception) = view.machine(owner) else { return Ok(()) };
        let (entries, store) = (self.chain(owner).len() as u64, self.founding(owner).store());
        let used: BTreeSet<NodeId> =
            reception.mirror.sides().map(|side| side.using.mirror).collect();
        let reached = self.reached.iter().filter(|(of, _)| *of == owner);
        let reached: BTreeSet<NodeId> = reached.map(|(_, mirror)| *mirror).collect();
        if used != reached {
            return Err(format!(
                "an owner must stay connected to exactly the mirrors that it uses: owner {owner} \
                 uses {used:?}, and its host connects to {reached:?}"
            ));
        }
        for mirror in self.uses.get(&owner).into_iter().flatten().copied() {
            let Some(machine) = view.machine(mirror) else { continue };
            let side = reception.mirror.sides().find(|side| side.using.mirror == self.id(mirror));
            let until = side.and_then(|side| side.until);
            let believes =
                until.is_some_and(|until| until > view.monotonic(owner).after_us(secs(5)));
            let token = self.using(owner, mirror).token;
            let taken = machine.seen.takes(&self.id(owner), &store, token.as_ref());
            let leased = machine.seen.is_leased(&self.id(owner), &store);
            if taken.is_err() && (leased || !believes) {
                continue;
            }
            let entries = entries.min(Self::entries_for(mirror, &store, view));
            let receipted =
                side.and_then(|side| side.receipt.as_ref()).map(|receipt| receipt.entries);
            let replica = self.disks.get(&(mirror, store)).filter(|copy| !copy.aside);
            let stored = replica.map(|copy| copy.entries);
            // A mirror keeps entries that it accepted under a larger quota.
            if stored < Some(entries) || receipted != stored || !leased {
                return Err(format!(
                    "a mirror must store, lease and confirm an owner's entries: expected at least \
                     {entries} entries of owner {owner} on mirror {mirror}, found {stored:?} on \
                     disk and {receipted:?} in the receipt; leased: {leased}, refusal: {:?}",
                    side.map(|side| side.refusal)
                ));
            }
            let lacks = (1..=entries).any(|seq| self.is_lost(mirror, seq));
            if lacks && !self.failed.contains(&(owner, mirror)) {
                return Err(format!(
                    "audits must detect data loss: owner {owner} did not detect the loss on mirror {mirror}"
                ));
            }
        }
        Ok(())
    }

    /// Returns how many entries of a store a mirror has reserved space for.
    pub(super) fn entries_for(mirror: usize, store: &Hash, view: &View<'_, Self>) -> u64 {
        let seen = view.machine(mirror).map(|party| &party.seen);
        let seen = seen.filter(|seen| !seen.promises_too_much());
        let room = seen.map_or(0, |seen| seen.room_for(store));
        room.saturating_sub(NEW_STORE_BYTES) / ENTRY_BYTES
    }

    /// Checks that a restart preserves a node's state, and that its log has no obsolete records.
    pub(super) fn restarts_as_it_is(
        &self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(party) = view.machine(node) else { return Ok(()) };
        let mut restored = self.boot(node);
        let records =
            view.log(node).iter().map(|(_, record)| restored.restore(record.clone())).count();
        let (now, then) = (known(&party.mirror), known(&restored.mirror));
        if now != then {
            return Err(quorate_sim::mismatch(
                format!("a restart must preserve the persistent state of node {node}"),
                &now,
                &then,
            ));
        }
        let promised = |mirror: &Mirror| -> Vec<(NodeId, u64)> {
            let accounts = mirror.accounting().into_iter().flat_map(Accounting::accounts);
            accounts.map(|(owner, account)| (*owner, account.quota_bytes)).collect()
        };
        let (now_promised, then_promised) = (promised(&party.mirror), promised(&restored.mirror));
        if now_promised != then_promised {
            return Err(format!(
                "a restart must preserve reserved quotas: on node {node} expected \
                 {now_promised:?}, found {then_promised:?} (bytes)"
            ));
        }
        // The clock record and the last record carry no state of their own.
        let most = now.len() + SPARE_RECORDS;
        if records > most {
            return Err(format!(
                "obsolete records must be dropped: expected at most {most} on node {node}, found {records}"
            ));
        }
        Ok(())
    }
}

/// Number of records allowed beyond the live ones: the clock, the last record, and those being
/// dropped.
const SPARE_RECORDS: usize = 4;

/// Returns a node's persistent state, as one string per live record.
fn known(mirror: &Mirror) -> Vec<String> {
    let mut lines = Vec::new();
    for (store, mirrored) in mirror.accounting().into_iter().flat_map(Accounting::stores) {
        lines.push(format!("{store:?}"));
        lines.extend(mirrored.leases.iter().map(|lease| format!("{store:?}: {lease:?}")));
        lines.extend(mirrored.leaving.map(|leaving| format!("{store:?}: {leaving:?}")));
    }
    let trusted =
        mirror.accounting().into_iter().flat_map(|accounting| accounting.trusted().iter());
    lines.extend(trusted.map(|trusted| format!("{trusted:?}")));
    lines.extend(mirror.evictions().map(|eviction| format!("{eviction:?}")));
    for side in mirror.sides() {
        lines.push(format!("{:?}", side.using));
        lines.extend(side.receipt.as_ref().map(|receipt| format!("{receipt:?}")));
        lines.extend(side.lost.map(|notice| format!("{notice:?}")));
    }
    lines
}
