//! A standby zone's replicas of the primary zone's databases.

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::Followed;
use quorate_core::apps::zone::standby::{Files, LocalFile};
use quorate_core::replication::Position;
use quorate_core::supervisor::protocol::RequestKind;
use quorate_core::supervisor::{Output, Task};

use super::{Cost, World, index};

impl World {
    /// Returns the result of a task, or `None` if it must wait.
    pub(super) fn perform_on_standby(
        &mut self,
        node: usize,
        task: Task,
    ) -> Option<Result<Output, &'static str>> {
        let needs_files = !matches!(task, Task::OpenStandby(_) | Task::ReleaseStandby(_));
        let is_open = self.nodes[node].disk.standby.is_some();
        self.demand(node, is_open || !needs_files, "standby replicas are opened before their use");
        let disk = &mut self.nodes[node].disk;
        Some(Ok(match task {
            Task::OpenStandby(definition) => {
                disk.is_marked = true;
                disk.standby = Some(definition.database.keys().cloned().collect());
                let saved = disk.saved.clone();
                let is_free = self.nodes[node].replicas.is_empty() && !is_open;
                self.demand(node, is_free, "files that are open do not become standby replicas");
                self.note(node, "standby opened");
                Output::Standby(saved, self.files(node))
            }
            Task::ReleaseStandby(_) => {
                disk.is_marked = false;
                disk.saved = None;
                disk.files.values_mut().for_each(|file| file.is_copy = false);
                Output::Done
            }
            Task::VerifyStandby if disk.is_corrupt => {
                disk.is_corrupt = false;
                disk.files.clear();
                return Some(Err("a page is corrupt"));
            }
            // The source has answered. A slow transfer hangs if it has died since.
            Task::Fetch(gate, request) => {
                let source = index(gate.node.0);
                let RequestKind::Pages(database) = &request.what else { unreachable!() };
                let head = self.nodes[source].disk.head(database);
                let arrives = self.nodes[node].link.transfer_ms == 0 || self.reaches(node, source);
                Output::Fetched(self.ledger.position(head.filter(|_| arrives)?))
            }
            Task::Apply { database, to, is_lost } => {
                let path = self.overwrite(node, &database, to, is_lost);
                Output::Files(self.files(node), path)
            }
            _ => Output::Files(self.files(node), None),
        }))
    }

    /// Returns the path of the file that was quarantined, if any.
    fn overwrite(
        &mut self,
        node: usize,
        database: &Name,
        to: Position,
        is_lost: bool,
    ) -> Option<String> {
        let disk = &mut self.nodes[node].disk;
        let file = disk.file(database);
        let own = file.head.replace(to.checksum).filter(|_| !file.is_copy);
        file.is_copy = true;
        let is_quarantined = is_lost && own.is_some();
        disk.quarantined += u64::from(is_quarantined);
        let is_kept = own.is_none_or(|it| is_lost || self.ledger.contains(Some(to.checksum), it));
        self.demand(node, is_kept, "commits that the new primary zone lacks are quarantined");
        is_quarantined.then(|| format!("{database}.aside"))
    }

    fn files(&self, node: usize) -> Files {
        let disk = &self.nodes[node].disk;
        let describe = |database: &Name| {
            let file = disk.files.get(database).copied().unwrap_or_default();
            let changes =
                file.head.filter(|_| file.is_copy).map(|it| self.ledger.position(it).txid);
            (database.clone(), LocalFile { changes, checksum: file.head.unwrap_or(0) })
        };
        disk.standby.iter().flatten().map(describe).collect()
    }

    pub(super) fn save_report(&mut self, node: usize, report: Followed) {
        self.nodes[node].charge(Cost::Save);
        let disk = &self.nodes[node].disk;
        let is_true = |it: &Name| self.ledger.is_complete(it, disk.head(it), report.at_ms);
        let holds =
            self.ledger.may_lose || self.ledger.may_overlap || report.stands.keys().all(is_true);
        self.demand(node, holds, "a standby has every commit from before the time that it reports");
        self.nodes[node].disk.saved = Some(report);
    }
}
