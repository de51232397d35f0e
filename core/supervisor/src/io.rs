//! What an application's procedures can do while they are polled.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::lifecycle::agent;
use quorate_apps::record::View;
use quorate_apps::values::Name;
use quorate_cluster::client::{Port, Session};
use quorate_cluster::cluster::ClusterId;
use quorate_machine::{NodeId, Time};

use crate::decoded::Decoded;
use crate::message::{Event, Notice, Output, Task};
use crate::protocol::ClockReading;

/// The ticket and result of a finished task.
pub(crate) type Finished = (u64, Result<Output, String>);

/// A procedure's access to the cluster and the host, on behalf of one application.
pub(crate) struct Io<'a> {
    pub(crate) port: &'a mut Port,
    pub(crate) app: &'a Name,
    pub(crate) decoded: &'a mut Decoded,
    pub(crate) wall_ms: u64,
    pub(crate) finished: &'a mut Option<Finished>,
    pub(crate) events: &'a mut Vec<Event>,
}

/// The parts of the supervisor that all applications share.
pub(crate) struct Shared<'a> {
    pub(crate) view: &'a View,
    /// Increases whenever `view` may have changed.
    pub(crate) view_version: u64,
    /// Whether `view` is that of a cluster. Otherwise it says nothing about which applications exist.
    pub(crate) is_loaded: bool,
    pub(crate) cluster: Option<ClusterId>,
    /// The number of its members, once the host has reported that.
    pub(crate) cluster_size: Option<usize>,
    pub(crate) addresses: &'a BTreeMap<NodeId, String>,
    pub(crate) presence: &'a mut Session,
    pub(crate) to_agent: &'a mut VecDeque<agent::Command>,
    /// Whether this node's platform can replicate databases.
    pub(crate) replicates: bool,
    pub(crate) is_placer: bool,
    pub(crate) is_stopping: bool,
    /// Whether the application that is being polled waits for its turn to start.
    pub(crate) awaits_turn: bool,
}

impl Io<'_> {
    pub(crate) fn now(&self) -> Time {
        self.port.now()
    }

    pub(crate) fn clocks(&self) -> ClockReading {
        ClockReading { monotonic: self.now(), wall_ms: self.wall_ms }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.port.me()
    }

    /// Returns the time `ms` milliseconds from now, and arranges for a poll then.
    pub(crate) fn after_ms(&mut self, ms: u64) -> Time {
        self.port.progress();
        self.now().after_ms(ms)
    }

    pub(crate) fn reached(&mut self, at: Time) -> bool {
        self.port.reached(at)
    }

    /// Starts a task on the host, and returns its ticket.
    pub(crate) fn start(&mut self, task: Task) -> u64 {
        let ticket = self.port.next_id();
        self.events.push(Event::Task { ticket, app: self.app.clone(), task });
        ticket
    }

    /// Takes the result of a task, if it has finished.
    pub(crate) fn result(&mut self, ticket: u64) -> Option<Result<Output, String>> {
        let (_, result) = self.finished.take_if(|(finished, _)| *finished == ticket)?;
        self.port.progress();
        Some(result)
    }

    pub(crate) fn cancel(&mut self, ticket: u64) {
        self.events.push(Event::Cancel(ticket));
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        self.events.push(Event::Notice(self.app.clone(), notice));
    }
}

/// Stops the node because the host answered a task with the output of another kind of task.
pub(crate) fn wrong_output(output: &Output) -> ! {
    panic!("the host answered a task with the wrong kind of output: {output:?}")
}
