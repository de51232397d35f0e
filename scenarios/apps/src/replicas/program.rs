//! What a supervisor and its program do with the replicas, and what they may expect of them.

use quorate_core::replication::ChangeId;
use quorate_core::replication::local::{self, Operation, ReportFlags};
use quorate_sim::{ensure, require};

use super::world::{Alarms, World, id};
use super::{OperationResult, Outcome};
use crate::node::disk::pages::Pages;
use crate::node::replica::DatabaseCommand;

/// The origin of the replicated database.
pub(super) const ORIGIN: u32 = 5;
/// Time within which anything happens that is going to, in milliseconds. A lagging file needs most of it.
pub(super) const LIMIT_MS: u64 = 60_000;
/// Time after which applied changes are durable and the log is trimmed, in milliseconds.
const REST_MS: u64 = 1_300;
const MAX_STARTS: u64 = 6;

impl World {
    pub(super) fn tell(&mut self, what: impl std::fmt::Debug) {
        self.story.push(format!("{what:?}"));
    }

    pub(super) fn next_row(&mut self) -> u32 {
        self.last_row += 1;
        self.last_row
    }

    pub(super) fn contents(&self, node: usize) -> Pages {
        self.database(node).contents().unwrap_or_default()
    }

    pub(super) fn last_change(&self, node: usize) -> Option<ChangeId> {
        self.database(node).machine().map(|it| it.replication().stand())
    }

    pub(super) fn submit(&mut self, node: usize, command: impl FnOnce(u64) -> DatabaseCommand) {
        self.ticket += 1;
        self.result = None;
        self.command(node, command(self.ticket));
    }

    fn request(&mut self, node: usize, command: impl FnOnce(u64) -> DatabaseCommand) -> Outcome {
        let boots = self.nodes[node].boots;
        self.submit(node, command);
        self.run_until(LIMIT_MS, |it| it.result.is_some() || it.nodes[node].boots != boots);
        self.command(node, DatabaseCommand::Cancel { ticket: self.ticket });
        let is_up = self.nodes[node].boots == boots;
        self.result.take().filter(|_| is_up).unwrap_or_else(|| Err("no answer".to_owned()))
    }

    pub(super) fn perform(&mut self, node: usize, operation: Operation) -> Outcome {
        let result = self.request(node, |ticket| DatabaseCommand::Perform { ticket, operation });
        result.map_err(|why| format!("{operation:?} on node {node}: {why}"))
    }

    /// Returns whether a step has succeeded, as it must unless the incident is disturbed.
    pub(super) fn expect(&self, result: OperationResult) -> Outcome<bool> {
        match result {
            Err(why) if !self.is_disturbed => {
                Err(format!("an operation on healthy replicas must succeed: {why}"))
            }
            result => Ok(result.is_ok()),
        }
    }

    /// Takes the steps that precede a program's start under the current token.
    pub(super) fn prepare(&mut self, node: usize) -> Outcome {
        let token = self.token;
        self.primary = node;
        self.perform(node, Operation::Lead(token))?;
        self.perform(node, Operation::CatchUp)?;
        self.perform(node, Operation::AwaitCopies(token))?;
        self.perform(node, Operation::Attach(token))
    }

    pub(super) fn is_complete(&self, pages: &Pages) -> bool {
        pages.is_consistent() && self.acknowledged.is_subset(&pages.rows())
    }

    pub(super) fn check_complete(&self, promise: &str, pages: &Pages) -> Outcome {
        let expected = format_args!("the rows {:?}", self.acknowledged);
        ensure(self.is_complete(pages), promise, expected, format_args!("{pages:?}"))
    }

    /// Starts the program under the current token, and checks what it finds.
    pub(super) fn restart(&mut self, node: usize) -> Outcome<OperationResult> {
        let started = self.prepare(node);
        if started.is_ok() {
            let promise = "a program starts with every acknowledged row";
            self.check_complete(promise, &self.contents(node))?;
            // Otherwise a replica that receives only this state would later count as diverged.
            let has_token = self.last_change(node).is_none_or(|it| it.token > 0);
            ensure(has_token, "a program starts from a state that has a token", "one", "none")?;
        }
        Ok(started)
    }

    pub(super) fn start(&mut self, node: usize) -> Outcome<OperationResult> {
        self.token += 1;
        self.story.push(format!("start on {node}"));
        self.restart(node)
    }

    pub(super) fn stop(&mut self) -> Outcome {
        self.command(self.primary, DatabaseCommand::ProgramExited);
        let flushed = self.perform(self.primary, Operation::Flush);
        self.perform(self.primary, Operation::Detach)?;
        let machine = self.database(self.primary).machine();
        let is_leading = machine.is_some_and(|it| it.replication().is_leading());
        assert!(!is_leading, "a replica must resign when its program has stopped");
        flushed
    }

    pub(super) fn commit(&mut self) -> Outcome {
        let row = self.next_row();
        if !self.database(self.primary).is_attached() {
            return Err("the program is not running".to_owned());
        }
        self.request(self.primary, |ticket| DatabaseCommand::Write { ticket, row })?;
        self.acknowledged = self.database(self.primary).rows();
        self.txid = self.last_change(self.primary).map_or(0, |it| it.position.txid);
        Ok(())
    }

    /// Commits up to `most` rows.
    pub(super) fn work(&mut self, most: u64) -> Outcome {
        (0..=self.rng.below(most)).try_for_each(|_| self.commit())
    }

    /// Waits until all replicas are in sync. One that had to compare pages may have left the set for a while.
    pub(super) fn await_members(&mut self) {
        self.run_until(LIMIT_MS, |it| {
            let members = it.registry.in_sync.as_ref().map_or(0, |set| set.members.len());
            let is_equal = |node| it.last_change(node) == it.last_change(0);
            members == it.nodes.len() && it.all().all(is_equal)
        });
    }

    pub(super) fn close(&mut self, node: usize, stopped: bool) {
        self.nodes[node].is_wanted = false;
        self.command(node, DatabaseCommand::Close { stopped });
        self.run_until(LIMIT_MS, |it| it.database(node).machine().is_none());
        self.act(node, |_| ());
    }

    /// Ends all faults, starts the program, preferably on `node`, and waits until all is well.
    pub(super) fn recover(&mut self, node: usize) -> Outcome {
        self.calm();
        // It fails if the replica has, which also ends the program.
        let _ = self.stop();
        for node in self.all() {
            self.connect(node, true);
            self.open(node);
        }
        self.is_disturbed |= !self.run_until(LIMIT_MS, |it| it.all().all(|n| it.is_at_rest(n)));
        // Replicas dial each other twice a second.
        self.wait_ms(510);
        let mut started = Ok(());
        for attempt in 0..MAX_STARTS {
            let may_lead =
                |it: &usize| self.nodes[*it].status.as_ref().is_some_and(|it| it.may_lead);
            let mut order = self.all().cycle().skip(node + attempt as usize).take(self.nodes.len());
            let chosen = order.find(may_lead).ok_or("some replica must be able to take over")?;
            started = self.start(chosen)?.and_then(|()| self.commit());
            if self.expect(started.clone())? {
                return self.settle();
            }
            let _ = self.stop();
            self.wait_ms(2_000);
        }
        started.map_err(|why| format!("the program must start once the faults have ended: {why}"))
    }

    /// Waits until the replicas of a running program are equal, and checks their state.
    pub(super) fn settle(&mut self) -> Outcome {
        let expected = Some(self.contents(self.primary));
        let is_in_sync = |world: &World, node: usize| {
            let set = world.registry.in_sync.as_ref();
            world.is_at_rest(node)
                && world.nodes[node].report == Some(ReportFlags::default())
                && set.is_some_and(|set| set.members.contains(&id(node)))
                && world.database(node).contents() == expected
        };
        if !self.run_until(LIMIT_MS, |it| it.all().all(|node| is_in_sync(it, node))) {
            let reports: Vec<_> = self.nodes.iter().map(|it| it.report).collect();
            return Err(format!("all replicas must become equal and in sync: {reports:?}"));
        }
        self.wait_ms(REST_MS);
        self.run_until(LIMIT_MS, |it| it.all().all(|node| it.is_at_rest(node)));
        for node in self.all() {
            self.check_at_rest(node)?;
        }
        Ok(())
    }

    fn check_at_rest(&self, node: usize) -> Outcome {
        let it = &self.nodes[node];
        let status = it.status.clone().unwrap_or_default();
        let is_healthy = status.exists && status.may_lead && status.is_trusted && !status.edited;
        let is_registered = status.has_in_sync_set == Some(true);
        let is_deposed = status.is_deposed && node == self.primary;
        let promise = "an in-sync replica says that it can take over";
        ensure(
            is_healthy && is_registered && !is_deposed,
            promise,
            "that",
            format_args!("{status:?}"),
        )?;
        let why = it.database.file_status().map(|it| it.why.as_str());
        require("a usable file has no complaint", &Some(""), &why)?;
        let promise = "a file is durable within a second";
        require(promise, &it.database.contents(), &it.durable.contents())?;
        let disk = it.database.files();
        ensure(disk.snapshots() <= 2, "a log is trimmed", "two snapshots", disk.snapshots())?;
        ensure(!local::is_edited(disk), "an edit is forgotten once it is resolved", false, true)?;
        let promise = "the program's user owns the file";
        ensure(self.is_disturbed || !disk.details.has_wrong_owner, promise, "that", "the node")
    }

    /// Checks that replicas in sync leave their disks alone while nothing is committed.
    pub(super) fn check_idle(&mut self) -> Outcome {
        let work = |world: &World| -> Vec<(u64, u64)> {
            world
                .nodes
                .iter()
                .map(|it| (it.writes, it.database.files().details.whole_reads))
                .collect()
        };
        // A large file is still being verified.
        self.wait_ms(3_000);
        let before = work(self);
        self.wait_ms(REST_MS);
        require("an idle replica writes nothing, and does not read its file", &before, &work(self))
    }

    /// Begins an incident.
    pub(super) fn begin(&mut self) {
        self.is_disturbed = false;
        self.has_io_errors = false;
        for node in &mut self.nodes {
            node.alarms = Alarms::default();
            node.database.counters = Default::default();
            node.database.files_mut().details = Default::default();
        }
    }

    /// Checks that a replica which nobody has touched raised no alarm.
    pub(super) fn check_quiet(&self, node: usize) -> Outcome {
        let alarms = self.nodes[node].alarms;
        let allowed = Alarms { failed: alarms.failed && self.has_io_errors, ..Alarms::default() };
        require("an intact replica never fails, and is never declared lost", &allowed, &alarms)
    }

    pub(super) fn check_others_quiet(&self, victim: usize) -> Outcome {
        self.all().filter(|node| *node != victim).try_for_each(|node| self.check_quiet(node))
    }

    /// Checks that the node has quarantined a file with these rows, and has said so.
    pub(super) fn check_quarantined(&self, node: usize, pages: &Pages) -> Outcome {
        let database = self.database(node);
        let rows = pages.rows();
        let promise = "rows that no other replica has are quarantined, not overwritten";
        let is_kept = database.quarantined_rows().any(|it| rows.is_subset(&it));
        ensure(is_kept, promise, format_args!("a file with {rows:?}"), "none")?;
        let is_reported = self.is_disturbed || database.counters.quarantines > 0;
        ensure(is_reported, "a quarantined file is reported", "a notice", "none")
    }

    /// Returns a database with other rows and an earlier schema.
    pub(super) fn foreign(&mut self) -> Pages {
        let count = self.acknowledged.len().max(1);
        (0..count).fold(Pages::new(ORIGIN - 1), |pages, _| pages.with_row(self.next_row()))
    }
}
