//! Writes the agent's [records of stops](quorate_apps::record::stop) to the registry.

use alloc::vec::Vec;

use quorate_apps::record::stop::{Stop, key};
use quorate_apps::record::{Key, encode};
use quorate_cluster::registry::{Command, Fence};
use quorate_machine::{NodeId, Time};

use crate::RETRY_MS;
use crate::io::Io;

/// The records of one application that are not written yet. There is at most one for each node.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopRecords {
    writes: Vec<Write>,
    /// Whether this node's own stop has begun, and is not over.
    is_stopping: bool,
    /// The fencing token of this node's last stop.
    token: u64,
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

    /// Returns whether this node is stopping, and the registry is known to have the record of that.
    pub(crate) fn is_recorded(&self, me: NodeId) -> bool {
        self.is_stopping && self.writes.iter().all(|write| write.node != me)
    }

    /// Starts the write at once, so that it precedes the report and the release of the lock that follow.
    pub(crate) fn set(&mut self, io: &mut Io<'_>, node: NodeId, stop: Option<Stop>) {
        if node == io.me() {
            self.is_stopping = stop.as_ref().is_some_and(|it| !it.is_over);
            self.token = stop.as_ref().map_or(self.token, |it| it.token);
        }

        self.writes.retain(|write| write.node != node);
        self.writes.push(Write { node, stop, phase: Phase::NotBefore(io.now()) });
        self.poll(io);
    }

    pub(crate) fn poll(&mut self, io: &mut Io<'_>) {
        self.writes.retain_mut(|write| !write.poll(io, self.token));
    }
}

impl Write {
    /// Returns whether the write has ended.
    fn poll(&mut self, io: &mut Io<'_>, token: u64) -> bool {
        match self.phase {
            Phase::NotBefore(at) if io.reached(at) => {
                let key = key(io.app, self.node).into();
                // Once this node has lost the lock, the other may have begun its next stop.
                let lock = || Fence { name: Key::App(io.app.clone()).text().into(), token };
                let fence = (self.node != io.me()).then(lock);
                self.phase = Phase::Writing(io.port.change(match &self.stop {
                    Some(stop) => {
                        let value = encode(stop).into();
                        Command::Put { key, value, lease: None, previous: None, fence: None }
                    }
                    None => Command::Delete { key, previous: None, fence },
                }));
            }
            Phase::NotBefore(_) => {}
            Phase::Writing(ticket) => match io.port.answer(ticket) {
                Some(Err(_)) if self.node != io.me() => return true,
                Some(Ok(_)) => return true,
                Some(Err(_)) => self.phase = Phase::NotBefore(io.after_ms(RETRY_MS)),
                None => {}
            },
        }
        false
    }
}
