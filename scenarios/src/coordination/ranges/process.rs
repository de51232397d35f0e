//! A cluster node with snapshot files, and the disk that holds them.

use std::convert::identity;

use quorate_core::cluster::files::{FileJob, FileName, SnapshotDisk};
use quorate_core::cluster::{Cluster, Command, Event, Message, Record};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effects, Input, Machine, Through, Time};
use quorate_core::registry::Level;
use quorate_sim::{Damage, Rng};

/// Small, so that a transfer has many pieces.
pub(super) const PIECE_BYTES: u32 = 700;

/// Snapshot files, each with whether it is durable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    files: SortedMap<FileName, (Vec<u8>, bool)>,
    pub(crate) is_full: bool,
    pub(super) has_failed_a_read: bool,
}

impl Disk {
    /// Loses or truncates the files that were not synced.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        self.files.retain(|_, (bytes, is_durable)| {
            if !*is_durable {
                bytes.truncate(rng.below(bytes.len() as u64 + 1) as usize);
            }
            *is_durable || rng.below(2) == 0
        });
    }

    pub(crate) fn damage(&mut self, damage: Damage) {
        let chosen = damage.choose(self.files.len()).and_then(|n| self.files.keys().nth(n));
        let Some((name, (bytes, is_durable))) =
            chosen.copied().and_then(|name| self.files.remove_entry(&name))
        else {
            return;
        };
        self.files.extend(damage.apply(&bytes, None).map(|bytes| (name, (bytes, is_durable))));
    }

    pub(super) fn file_count(&self) -> usize {
        self.files.len()
    }
}

impl SnapshotDisk for Disk {
    fn list(&mut self) -> Vec<FileName> {
        self.files.keys().copied().collect()
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Option<()> {
        let (file, is_durable) = self.files.entry(name).or_default();
        let (start, end) = (offset as usize, offset as usize + bytes.len());
        *is_durable = false;
        (!self.is_full).then(|| {
            file.resize(file.len().max(end), 0);
            file[start..end].copy_from_slice(bytes);
        })
    }

    fn sync(&mut self, name: FileName) -> Option<()> {
        let file = self.files.get_mut(&name).filter(|_| !self.is_full);
        file.map(|(_, is_durable)| *is_durable = true)
    }

    fn read(&mut self, name: FileName, offset: u64, length: usize) -> Option<Vec<u8>> {
        let range = offset as usize..offset as usize + length;
        let bytes = self.files.get(&name).and_then(|(file, _)| file.get(range));
        self.has_failed_a_read |= bytes.is_none();
        bytes.map(<[u8]>::to_vec)
    }

    fn remove(&mut self, name: FileName) {
        self.files.remove(&name);
    }
}

/// A command from the host.
#[derive(Clone, Debug, Hash)]
pub(crate) enum HostCommand {
    Cluster(Command),
    /// Returns a job to the host. A job that is delayed this way is lost in a crash.
    Requeue(Box<FileJob>),
}

/// One run of a node.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) cluster: Cluster,
    /// The files as they were at boot.
    pub(crate) disk: Disk,
}

impl Machine for Process {
    type Message = Message;
    type Record = Record;
    type Command = HostCommand;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.cluster.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let cluster = &mut self.cluster;
        let fx: &mut Through<'_, Process, Cluster> =
            &mut Through { fx, message: identity, record: identity, event: identity };
        match input.try_cast::<Cluster>() {
            Ok(Input::Start) => {
                cluster.attach_snapshot_disk(&mut std::mem::take(&mut self.disk), PIECE_BYTES);
                cluster.handle(cx, Input::Start, fx);
                cluster.handle(cx, Input::Command(Command::Publish), fx);
            }
            Ok(Input::Link { peer, up }) => {
                let level = Level::LATEST.number();
                cluster.handle(cx, Input::Command(Command::PeerLevel { peer, level }), fx);
                cluster.handle(cx, Input::Link { peer, up }, fx);
            }
            Ok(input) => cluster.handle(cx, input, fx),
            Err(HostCommand::Requeue(job)) => fx.emit_now(Event::FileJob(job)),
            Err(HostCommand::Cluster(it)) => cluster.handle(cx, Input::Command(it), fx),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.cluster.deadline()
    }

    fn check(&self) {
        self.cluster.check();
    }
}
