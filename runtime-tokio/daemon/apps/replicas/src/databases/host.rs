//! Hosts the state machine of a replica: queues its records for the file thread, folds its events,
//! and publishes its status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_core::machine::NodeId;
use quorate_core::replication::local::{
    FileStatus, ReplicaEvent, ReplicaLog, ReplicaMachine, ReplicaProgress, Status,
};
use quorate_core::replication::{Event, Message, Record};
use quorate_platform::sys::Sender;
use quorate_runtime_tokio::host::delegate::{Actions, Delegate};
use quorate_runtime_tokio::net::frame::{Codec, Lane, WireError, decode, encode};
use tokio::sync::watch;
use tracing::info;

use super::job::Job;
use super::replica::publish_status;

/// Maximum total size of the changes waiting to be applied, in bytes. Above it the replica is
/// reopened and replays its log.
const MAX_WAITING_BYTES: usize = 256 << 20;

/// Encodes messages and records with postcard.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaCodec;

impl Codec<ReplicaMachine> for ReplicaCodec {
    fn encode_message(&self, message: &Message, out: &mut Vec<u8>) {
        encode(message, out);
    }

    fn decode_message(&self, bytes: Bytes) -> Result<Message, WireError> {
        decode(&bytes)
    }

    fn encode_record(&self, record: &Record, out: &mut Vec<u8>) {
        encode(record, out);
    }

    fn decode_record(&self, _: Lane, bytes: Bytes) -> Result<Record, WireError> {
        decode(&bytes)
    }
}

/// The adapter between a replica's host and its file thread.
#[derive(Debug)]
pub(super) struct ReplicaDelegate {
    pub(super) progress: watch::Sender<ReplicaProgress>,
    /// Set if changes arrive faster than the disk can apply them.
    pub(super) overrun: watch::Sender<bool>,
    /// The other nodes that have replicas. Only they may connect.
    pub(super) peers: BTreeSet<NodeId>,
    /// The size of the records in the file thread's queue. Invariant: [`body_bytes`] is added before a record
    /// is queued, and subtracted when the thread takes it.
    pub(super) waiting: Arc<AtomicUsize>,
    pub(super) log: ReplicaLog,
    jobs: Sender<Job>,
    /// Whether the log is being replayed at startup. Invariant: it is never set again, so the replayed records
    /// precede all others in the queue.
    restoring: bool,
    file: FileStatus,
    status: watch::Sender<Option<Status>>,
    /// Invariant: `status` is changed only while it belongs to this opening.
    opening: u64,
}

/// Returns the number of bytes that a record adds to the file thread's queue.
pub(super) fn body_bytes(record: &Record) -> usize {
    match record {
        Record::Change(change) | Record::Replaced { change, .. } => change.body.len(),
        Record::Promised(_) | Record::Kept(_) | Record::Lost => 0,
    }
}

impl ReplicaDelegate {
    pub(super) fn new(
        jobs: Sender<Job>,
        log: ReplicaLog,
        status: watch::Sender<Option<Status>>,
        opening: u64,
    ) -> ReplicaDelegate {
        ReplicaDelegate {
            progress: watch::Sender::default(),
            overrun: watch::Sender::default(),
            peers: BTreeSet::new(),
            waiting: Arc::default(),
            log,
            jobs,
            restoring: true,
            file: FileStatus::default(),
            status,
            opening,
        }
    }

    pub(super) fn set_file_status(&mut self, file: FileStatus) {
        self.file = file;
        self.publish();
    }

    pub(super) fn publish(&self) {
        let now = Status::of(self.opening, &self.progress.borrow(), &self.file);
        publish_status(&self.status, now);
    }
}

impl Delegate for ReplicaDelegate {
    type Machine = ReplicaMachine;

    fn event(&mut self, event: ReplicaEvent, _: &mut Actions<'_, ReplicaMachine>) {
        match &event {
            ReplicaEvent::Copy(Event::Deposed(token)) => {
                info!(token, "another node has taken over the database");
            }
            ReplicaEvent::Copy(Event::Replaced { from, to, aside }) => {
                let from = from.position.txid;
                let to = to.position.txid;
                info!(from, to, aside, "replacing the database replica with another node's state");
            }
            _ => {}
        }
        let is_commit = matches!(event, ReplicaEvent::Copy(Event::Durable(_)));
        self.progress.send_modify(|progress| progress.apply(event));
        if !is_commit {
            self.publish();
        }
    }

    fn turned(&mut self, _: &mut Actions<'_, ReplicaMachine>) {
        self.restoring = false;
    }

    fn admits(&mut self, peer: NodeId) -> bool {
        self.peers.contains(&peer)
    }

    fn record(&mut self, _: Lane, position: u64, record: &Record) {
        if !self.log.record(position, record) {
            return;
        }
        let bytes = body_bytes(record);
        let waiting = self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if waiting > MAX_WAITING_BYTES && !self.restoring {
            self.overrun.send_replace(true);
            return;
        }
        // If the file thread has failed, that is reported elsewhere.
        let record = Box::new(record.clone());
        let redo = self.restoring;
        let _ = self.jobs.send(Job::Record { position, record, redo });
    }
}
