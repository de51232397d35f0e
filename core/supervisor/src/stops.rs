//! Writes the agent's [records of stops](quorate_apps::record::stop) to the registry.

use alloc::vec::Vec;

use quorate_apps::record::encode;
use quorate_apps::record::stop::{Stop, key};
use quorate_cluster::cluster::Error;
use quorate_cluster::registry::Command;
use quorate_machine::{NodeId, Time};

use crate::RETRY_MS;
use crate::io::Io;

/// The records of one application that are not written yet. There is at most one for each node.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopRecords {
    writes: Vec<Write>,
    /// Whether this node's own stop has begun, and is not over.
    is_stopping: bool,
}

#[derive(Clone, Debug)]
struct Write {
    node: NodeId,
    stop: Option<Stop>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    NotBefore(Time),
    Writing(u64),
}

impl StopRecords {
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Starts the write at once, so that it precedes the report and the release of the lock that follow.
    pub(crate) fn set(&mut self, io: &mut Io<'_>, node: NodeId, stop: Option<Stop>) {
        if node == io.me() {
            self.is_stopping = stop.as_ref().is_some_and(|it| !it.is_over);
        }
        self.writes.retain(|write| write.node != node);
        self.writes.push(Write { node, stop, phase: Phase::NotBefore(io.now()) });
        self.poll(io);
    }

    pub(crate) fn poll(&mut self, io: &mut Io<'_>) {
        self.writes.retain_mut(|write| !write.poll(io));
    }
}

impl Write {
    /// Returns whether the write has ended.
    fn poll(&mut self, io: &mut Io<'_>) -> bool {
        match self.phase {
            Phase::NotBefore(at) if io.reached(at) => {
                let key = key(io.app, self.node).into();
                self.phase = Phase::Writing(io.port.change(match &self.stop {
                    Some(stop) => {
                        let value = encode(stop).into();
                        Command::Put { key, value, lease: None, previous: None, fence: None }
                    }
                    None => Command::Delete { key, previous: None, fence: None },
                }));
            }
            Phase::NotBefore(_) => {}
            Phase::Writing(ticket) => match io.port.answer(ticket) {
                // By the time of a retry, the other node may have begun its next stop.
                Some(Err(_)) if self.node != io.me() => return true,
                Some(Ok(_) | Err(Error::NoCluster)) => return true,
                Some(Err(_)) => self.phase = Phase::NotBefore(io.after_ms(RETRY_MS)),
                None => {}
            },
        }
        false
    }
}
