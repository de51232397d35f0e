//! The tasks that a supervisor gives its host. A drill can delay them or make them fail.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::proof::Positions;
use quorate_core::replication::local::Operation;
use quorate_core::supervisor::protocol::RequestKind;
use quorate_core::supervisor::{Command, Output, Task};

use super::{Action, Cost, World, index};

/// Interval at which a waiting task is tried again, in milliseconds.
const RETRY_MS: u64 = 40;

/// Selects tasks.
type Filter = fn(&Task) -> bool;

/// What a probe of a disk finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::supervisors) enum Probe {
    Full,
    Isolated,
    /// The write takes this many milliseconds.
    Takes(u64),
}

#[derive(Debug, Default)]
pub(in crate::supervisors) struct Tasks {
    pub(in crate::supervisors) running: BTreeMap<u64, Task>,
    /// The tasks that do not end for now.
    pub(in crate::supervisors) held: Option<Filter>,
    /// The tasks that fail, and how many more of them.
    pub(in crate::supervisors) failing: Option<(Filter, u64)>,
    /// The results of the next probes. Later ones succeed at once.
    pub(in crate::supervisors) probes: VecDeque<Probe>,
}

impl Tasks {
    pub(in crate::supervisors) fn is_running(&self, filter: Filter) -> bool {
        self.running.values().any(filter)
    }
}

fn cost(task: &Task) -> Cost {
    match task {
        Task::Probe(_) => Cost::Probe,
        Task::Positions | Task::InspectStandby => Cost::Sample,
        Task::Fetch(..) => Cost::Fetch,
        Task::Send(_, request) => match request.what {
            RequestKind::Status(_, Some(_)) => Cost::Poll,
            RequestKind::Status(_, None) => Cost::Greeting,
            RequestKind::Services => Cost::Import,
            RequestKind::Meet => Cost::Heartbeat,
            _ => Cost::Vote,
        },
        _ => Cost::Other,
    }
}

fn is_on_standby(task: &Task) -> bool {
    !matches!(
        task,
        Task::Database(..) | Task::Positions | Task::Send(..) | Task::Probe(_) | Task::Stage(..)
    )
}

impl World {
    pub(super) fn start_task(&mut self, node: usize, ticket: u64, task: Task) {
        let overlaps = is_on_standby(&task) && self.nodes[node].tasks.is_running(is_on_standby);
        self.demand(node, !overlaps, "the tasks on standby replicas never overlap");
        let host = &mut self.nodes[node];
        host.charge(cost(&task));
        host.tasks.running.insert(ticket, task.clone());
        let delay_ms = match (task, host.tasks.probes.front()) {
            (Task::Send(gate, request) | Task::Fetch(gate, request), _) => {
                return self.send(node, ticket, index(gate.node.0), request);
            }
            (Task::Probe(_), Some(Probe::Takes(ms))) => *ms,
            (Task::Database(database, operation), _) => {
                if let Some(replica) = host.replicas.get_mut(&database) {
                    replica.is_flushed |= operation == Operation::Flush;
                }
                1 + self.rng.below(20)
            }
            _ => 1,
        };
        self.schedule(delay_ms, node, Action::Attempt(ticket));
    }

    pub(super) fn finish(&mut self, node: usize, ticket: u64, result: Result<Output, String>) {
        if self.nodes[node].tasks.running.remove(&ticket).is_some() {
            self.answer(0, node, ticket, |ticket| Command::Done { ticket, result });
        }
    }

    pub(super) fn attempt(&mut self, node: usize, ticket: u64) {
        let host = &mut self.nodes[node];
        let Some(task) = host.tasks.running.get(&ticket).cloned() else { return };
        let waits = host.disk.is_hung || host.tasks.held.is_some_and(|is_held| is_held(&task));
        let result = match &mut host.tasks.failing {
            _ if waits => None,
            Some((fails, count @ 1..)) if fails(&task) => {
                *count -= 1;
                Some(Err("an I/O error"))
            }
            _ => self.perform(node, task),
        };
        match result {
            Some(result) => self.finish(node, ticket, result.map_err(str::to_owned)),
            None => self.schedule(RETRY_MS, node, Action::Attempt(ticket)),
        }
    }

    /// Returns the result of a task, or `None` if it must wait.
    fn perform(&mut self, node: usize, task: Task) -> Option<Result<Output, &'static str>> {
        Some(Ok(match task {
            Task::Database(database, operation) => {
                return Some(self.operate(node, &database, operation)?.map(|()| Output::Done));
            }
            Task::Probe(_) => match self.nodes[node].tasks.probes.pop_front() {
                Some(Probe::Full) => Output::Full,
                Some(Probe::Isolated) => Output::Isolated,
                _ => Output::Done,
            },
            Task::Positions => Output::Positions(self.positions(node)),
            Task::Stage(other, _) if self.nodes[index(other)].is_up() => Output::Done,
            Task::Stage(..) => Output::Unreachable("no connection".to_owned()),
            task => return self.perform_on_standby(node, task),
        }))
    }

    fn positions(&self, node: usize) -> Option<Positions> {
        let host = &self.nodes[node];
        let position = |database: &Name| {
            let position = self.ledger.position(host.disk.head(database)?);
            Some((database.clone(), (position.txid, position.checksum)))
        };
        host.replicas
            .keys()
            .map(position)
            .collect::<Option<Positions>>()
            .filter(|it| !it.is_empty())
    }
}
