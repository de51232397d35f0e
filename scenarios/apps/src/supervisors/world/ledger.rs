//! The commits of all databases, and which of them the program's clients were promised.

use std::collections::BTreeMap;

use quorate_core::apps::values::Name;
use quorate_core::replication::Position;

/// A state of a database. Its number is also its checksum.
pub(in crate::supervisors) type Commit = u64;

#[derive(Debug, Default)]
pub(in crate::supervisors) struct Ledger {
    /// The parent and the transaction number of each commit. Commits are numbered from 1.
    commits: Vec<(Option<Commit>, u64)>,
    /// The acknowledged commits of each database, with their times by the wall clock.
    acknowledged: BTreeMap<Name, Vec<(u64, Commit)>>,
    /// Whether the clients have stopped writing.
    pub(in crate::supervisors) is_idle: bool,
    /// Whether the next start may lack commits, as after a failover between zones.
    pub(in crate::supervisors) may_lose: bool,
    /// Whether two zones may run the program, as after a forced promotion.
    pub(in crate::supervisors) may_overlap: bool,
}

impl Ledger {
    pub(in crate::supervisors) fn append(&mut self, parent: Option<Commit>) -> Commit {
        self.commits.push((parent, parent.map_or(1, |it| self.position(it).txid + 1)));
        self.commits.len() as Commit
    }

    pub(super) fn position(&self, commit: Commit) -> Position {
        Position { txid: self.commits[commit as usize - 1].1, checksum: commit }
    }

    pub(in crate::supervisors) fn acknowledge(&mut self, database: &Name, commit: Commit, ms: u64) {
        self.acknowledged.entry(database.clone()).or_default().push((ms, commit));
    }

    pub(super) fn contains(&self, head: Option<Commit>, commit: Commit) -> bool {
        let mut history = std::iter::successors(head, |it| self.commits[*it as usize - 1].0);
        history.find(|it| *it <= commit) == Some(commit)
    }

    /// Returns whether `head` has the last commit that was acknowledged before `ms`.
    pub(in crate::supervisors) fn is_complete(
        &self,
        database: &Name,
        head: Option<Commit>,
        ms: u64,
    ) -> bool {
        let mut all = self.acknowledged.get(database).into_iter().flatten();
        all.rfind(|(at, _)| *at < ms).is_none_or(|(_, last)| self.contains(head, *last))
    }

    /// Gives up the commits that `head` lacks.
    pub(in crate::supervisors) fn continue_from(&mut self, database: &Name, head: Option<Commit>) {
        let mut all = self.acknowledged.remove(database).unwrap_or_default();
        all.retain(|(_, commit)| self.contains(head, *commit));
        self.acknowledged.insert(database.clone(), all);
    }
}
