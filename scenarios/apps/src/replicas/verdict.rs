//! What a replica says about its own file, before it can compare that with any other.

use quorate_core::replication::local::{Operation, ReportFlags};
use quorate_sim::{ensure, require};

use super::Outcome;
use super::program::LIMIT_MS;
use super::world::{World, id};
use crate::node::disk::FileFault;

pub(super) const TRUSTED: &str = "replica trusted";
pub(super) const MIGRATED: &str = "migration adopted";
pub(super) const LOST: &str = "replica lost";
pub(super) const REFUSED: &str = "seal broken";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Intact,
    /// It is trusted, and has a change that the other replicas lack.
    Migrated,
    /// It must not be used, even if there is no other replica.
    Damaged {
        is_edited: bool,
    },
    /// It must be compared with the other replicas, if there are any.
    Unknown {
        is_edited: bool,
    },
    Absent,
    /// The replica does not open.
    Refused,
    /// The log may be able to repair it. If so it is intact, and otherwise lost.
    IntactOrLost,
}

impl World {
    /// Opens a replica that is cut off from the others, and checks its verdict. A disturbance must not
    /// change that.
    pub(super) fn judge(&mut self, node: usize, expected: Verdict) -> Outcome {
        self.disturb(node, 10);
        self.judge_undisturbed(node, expected)
    }

    pub(super) fn judge_undisturbed(&mut self, node: usize, expected: Verdict) -> Outcome {
        self.tell(expected);
        self.connect(node, false);
        self.open(node);
        let has_verdict = |it: &World| it.is_at_rest(node) || it.nodes[node].alarms.refused;
        let is_judged = self.run_until(LIMIT_MS, has_verdict);
        self.calm();
        ensure(is_judged, "a replica opens", "a report", "none")?;
        let promise = "a replica refuses exactly the files that break their seals";
        require(promise, &(expected == Verdict::Refused), &self.nodes[node].alarms.refused)?;
        if expected == Verdict::Refused {
            self.marks.insert(REFUSED);
            return Ok(());
        }
        self.check_verdict(node, expected)
    }

    pub(super) fn check_verdict(&mut self, node: usize, expected: Verdict) -> Outcome {
        let status = self.nodes[node].status.clone().unwrap_or_default();
        let report = self.nodes[node].report.unwrap_or_default();
        let is_usable = status.is_trusted && status.exists;
        let is_alone = self.registry.in_sync.as_ref().is_some_and(|set| set.members.len() == 1);
        let (must_be_usable, edited) = match expected {
            Verdict::Intact => (true, false),
            Verdict::Migrated => (true, true),
            Verdict::Damaged { is_edited } => (false, is_edited),
            Verdict::Unknown { is_edited } => (is_alone, is_edited),
            Verdict::Absent | Verdict::Refused => (false, false),
            Verdict::IntactOrLost => (is_usable, false),
        };
        let is_member = self.registry.in_sync.iter().any(|set| set.members.contains(&id(node)));
        let lost = is_member && !must_be_usable;
        let flags = ReportFlags { edited, lost, absent: expected == Verdict::Absent, ..report };
        require("a replica is trusted exactly if it should be, and says so", &flags, &report)?;
        require(
            "a status agrees with the report",
            &(must_be_usable, edited),
            &(is_usable, status.edited),
        )?;
        self.marks.insert(if !is_usable {
            LOST
        } else if edited {
            MIGRATED
        } else {
            TRUSTED
        });

        let served = self.act(node, |it| it.serve()).ok_or("the power stays on")?;
        let backup = self.act(node, |it| it.back_up(false)).ok_or("the power stays on")?;
        if !status.exists {
            let why =
                self.act(node, |it| it.back_up(true)).and_then(Result::err).unwrap_or_default();
            let promise = "a backup says whether the file is missing or unusable";
            ensure(
                why.contains("does not exist") == report.absent && !why.is_empty(),
                promise,
                "that",
                why,
            )?;
        }
        if !is_usable {
            let promise = "a lost replica gives its pages to no replica and no backup";
            ensure(served.is_err() && backup.is_err(), promise, "refusals", "pages")?;
            return self.check_cannot_lead(node, status.may_lead && !is_alone);
        }
        let contents = self.contents(node);
        require("a trusted replica serves its pages", &Ok(&contents), &served.as_ref())?;
        let position = self.database(node).machine().and_then(|it| it.in_sync_position(id(node)));
        let promise = "a trusted replica's position describes its file";
        require(promise, &Some(contents.checksum()), &position.map(|it| it.checksum))?;
        require("a trusted member can take over", &is_member, &status.may_lead)?;
        if is_alone {
            let backup = self.act(node, |it| it.back_up(true));
            require("the only replica can be backed up", &Some(Ok(contents.clone())), &backup)?;
        }
        if is_alone && matches!(expected, Verdict::Unknown { .. } | Verdict::IntactOrLost) {
            // It has to continue with whatever is there.
            self.is_over = !self.is_complete(&contents);
            return Ok(());
        }
        let txid = position.map_or(0, |it| it.txid);
        ensure(txid >= self.txid, "a trusted replica keeps its history", self.txid, txid)?;
        self.check_complete("a trusted replica has every acknowledged row", &contents)
    }

    /// Checks that a lost replica which is cut off does not start a program, even if it is asked to.
    fn check_cannot_lead(&mut self, node: usize, may_lead: bool) -> Outcome {
        let position = self.database(node).machine().and_then(|it| it.in_sync_position(id(node)));
        let promise = "a lost replica offers no position and no takeover of its own";
        ensure(position.is_none() && !may_lead, promise, "neither", format_args!("{position:?}"))?;
        if self.is_single() || self.rng.one_in(3) {
            let primary = self.primary;
            self.token += 1;
            let why = self.prepare(node).err().unwrap_or_default();
            let is_refused = !why.is_empty() && !why.contains("no answer");
            ensure(is_refused, "a lost replica starts no program", "a refusal", why)?;
            let _ = self.perform(node, Operation::Detach);
            self.primary = primary;
        }
        self.is_over = self.is_single();
        Ok(())
    }

    /// Applies the manual's remedy for a file that waits for the operator's choice, or is refused.
    pub(super) fn discard_file(&mut self, node: usize) {
        self.is_over = self.is_single();
        self.close(node, true);
        self.inject(node, FileFault::Delete);
        self.nodes[node].alarms.refused = false;
    }
}
