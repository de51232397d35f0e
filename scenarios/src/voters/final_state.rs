//! Checks that a voter's final state is exactly what a restart would rebuild.

use quorate_core::log::Log;
use quorate_core::machine::Machine;
use quorate_sim::View;

use super::Voters;

impl Voters {
    /// Checks a voter for leaked state once no request is pending.
    pub(super) fn at_rest(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(log) = view.machine(node) else { return Ok(()) };
        log.check_at_rest();
        let is_gone = |other: &usize| !log.members().has(&view.id(*other));
        let is_kept = |other: &usize| *other != node && log.matched(&view.id(*other)).is_some();
        if let Some(removed) = (0..self.nodes).filter(is_gone).find(is_kept) {
            return Err(format!(
                "a leader must drop replication state for removed members: node {node} still has it for node {removed}"
            ));
        }
        let mut again = Log::new(self.timing, 0);
        view.log(node).iter().for_each(|(_, record)| again.restore(record.clone()));
        same_log(&again, log).map_err(|why| format!("node {node}: {why}"))
    }
}

/// Checks that `again`, restored from the journal of `log`, equals it.
pub(crate) fn same_log(again: &Log, log: &Log) -> Result<(), String> {
    let summary = |log: &Log| (log.base(), log.last(), log.promised(), log.members().clone());
    if summary(again) != summary(log) {
        return Err(format!(
            "a restart must preserve the log's (base, last, promised, members): expected {:?}, found {:?}",
            summary(log),
            summary(again)
        ));
    }
    let mut all = log.base().index + 1..=log.last().index;
    match all.find(|index| again.get(*index) != log.get(*index)) {
        Some(index) => {
            Err(format!("the log in memory must match the journal: entry {index} differs"))
        }
        None => Ok(()),
    }
}
