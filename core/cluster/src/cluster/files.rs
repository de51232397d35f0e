//! Snapshots in files of their own, so that a registry of gigabytes never stalls the journal or the
//! machine. Feature level 3.
//!
//! **Layout.** A snapshot is a *base* file with the registry's records, and *increments* with the
//! log entries that followed. The log and its journal see only a manifest that lists them. A
//! compaction usually writes just one more increment: see `writing`.
//!
//! **Transfer.** The log sends the manifest as it would any snapshot. The receiver holds it back
//! until it has downloaded, synced and loaded the files, and so never acknowledges a state that it
//! does not have: see `download`.
//!
//! **Jobs.** All file access is in [`FileJob`]s, which the host runs in the background and in any
//! order. That is safe because no name is ever reused, and a file is deleted only after the journal
//! record that stops listing it is durable. Files that a crash leaves unlisted are deleted at startup.
//!
//! **Why increments.** A compaction then costs only what was written since the last one, and a
//! lagging follower fetches only that. Values in a file of pages would turn reads into effects, and
//! need defragmentation. The cost is that the registry must fit in memory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;
use rand_core::Rng;
use serde::{Deserialize, Serialize};

use super::applying::Compacting;
use super::{Cluster, Event, Step};
use crate::registry::Registry;
use crate::registry::blocks::BlockWriter;

mod checking;
mod download;
mod initial;
mod jobs;
mod writing;

use download::Download;
use initial::InitialFile;
pub use jobs::{BlockSink, SnapshotDisk, read_blocks, verify_blocks};

use super::message::files::{Done, Job, MAX_FILES, Manifest, SnapshotFile};
pub use super::message::files::{FileJob, FileJobDone, FileMessage, FileName};

/// The maximum size of the pieces in which files are transferred, in bytes.
pub const PIECE_BYTES: u32 = 512 << 10;

/// The state of a node whose host stores snapshots in files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SnapshotFiles {
    piece_bytes: u32,
    /// The files that may be on the disk.
    stored: SortedSet<FileName>,
    /// The snapshot's index when unused files were last deleted. `None` if some may be unused.
    swept_at: Option<u64>,
    /// The registry for the snapshot that the log is about to restore.
    loaded: Option<Registry>,
    download: Option<Download>,
    initial: Option<InitialFile>,
    /// The number of pieces that are being read for peers.
    reads: usize,
    /// The files that are being verified.
    verifying: SortedSet<FileName>,
    /// A file of the snapshot that is damaged.
    damaged: Option<FileName>,
}

impl SnapshotFiles {
    pub(super) fn reset(&mut self) {
        (self.loaded, self.download, self.swept_at) = (None, None, None);
        self.damaged = None;
    }

    pub(super) fn check_at_rest(&self) {
        assert!(self.download.is_none(), "an unneeded snapshot is still being downloaded");
        assert!(self.initial.is_none(), "a restore has not been answered");
    }

    fn new_name(&mut self, entropy: &mut impl Rng) -> FileName {
        let name = FileName(entropy.next_u64().to_be_bytes());
        self.stored.insert(name);
        name
    }
}

fn run(step: &mut Step<'_>, job: Job) {
    let event = Event::FileJob(Box::new(FileJob(job)));
    if event.at_once() { step.emit_now(event) } else { step.fx.emit(event) }
}

impl Cluster {
    /// Loads the journal's snapshot from `disk`, and deletes the files that it does not list. Call
    /// it after restoring the journal and before the start. If a file is damaged, the node halts
    /// when it starts, unless it has a [seal](Cluster::restore_seal) and other voters.
    ///
    /// The host must run [`Event::FileJob`]s from then on. Without this call a node keeps snapshots
    /// in its journal, and cannot catch up from a member that does not.
    pub fn attach_snapshot_disk(&mut self, disk: &mut dyn SnapshotDisk, piece_bytes: u32) {
        assert!(!self.started, "the disk must be attached before the node starts");
        assert!((1..=PIECE_BYTES).contains(&piece_bytes), "peers refuse larger pieces");
        let files = self.manifest().map_or_default(|manifest| manifest.files);
        let stored: SortedSet<FileName> = files.iter().map(|file| file.name).collect();
        // A snapshot of a later level may list files that this version does not see.
        if self.supports(self.level).is_some() {
            disk.list()
                .into_iter()
                .filter(|name| !stored.contains(name))
                .for_each(|name| disk.remove(name));
        }
        let loaded = jobs::load(disk, None, &files);
        self.files = Some(SnapshotFiles {
            piece_bytes,
            stored,
            swept_at: None,
            loaded,
            download: None,
            initial: None,
            reads: 0,
            verifying: SortedSet::new(),
            damaged: None,
        });
    }

    /// Returns the number and the total size in bytes of the latest snapshot's files.
    #[must_use]
    pub fn snapshot_files(&self) -> (usize, u64) {
        let files = self.manifest().map_or_default(|manifest| manifest.files);
        (files.len(), files.iter().map(|file| file.bytes).sum())
    }

    fn manifest(&self) -> Option<Manifest> {
        Manifest::decode(&self.log.snapshot_data())
    }

    /// Returns the registry at `index` for a snapshot that the log restores, if its files are loaded.
    pub(super) fn take_loaded_state(
        &mut self,
        manifest: &Manifest,
        index: u64,
    ) -> Option<Registry> {
        let files = self.files.as_mut()?;
        let downloaded = files.download.take().and_then(Download::into_state);
        let mut registry = files.loaded.take().or(downloaded)?;
        files.swept_at = None;
        jobs::replay(&mut registry, &manifest.inline).ok()?;
        (registry.index() == index).then_some(registry)
    }

    /// Encodes the snapshot of a cluster that is recovered from this node's whole log.
    pub(super) fn encode_recovered(&mut self, registry: Registry) -> Bytes {
        let (Some(manifest), Some(files)) = (self.manifest(), &mut self.files) else {
            return registry.encode();
        };
        let (mut data, base) = (manifest.encode(), self.log.base().index);
        BlockWriter::append_to(&mut data, |out| {
            jobs::write_entries(out, base, &self.log.pages(base, self.log.last().index))?;
            out.record(&jobs::Increment::Recovery(registry.index()))
        });
        files.loaded = Some(registry);
        data.into()
    }

    pub(super) fn on_file_job_done(&mut self, step: &mut Step<'_>, FileJobDone(done): FileJobDone) {
        let Some(files) = &mut self.files else { return };
        if let Done::Written { name, .. } | Done::Stored { name, .. } = done {
            // The job may have created a file that was abandoned and deleted in the meantime.
            if files.stored.insert(name) || matches!(done, Done::Written { .. }) {
                files.swept_at = None;
            }
        }
        match done {
            Done::Written { name, bytes } => {
                self.on_file_written(name, bytes);
                self.on_initial_file_written(step, name, bytes);
            }
            Done::Read { peer, name, offset, data } => {
                if data.is_none() {
                    self.on_file_damaged(name);
                }
                self.send_piece(step, peer, name, offset, data);
            }
            Done::Stored { name, offset, is_ok } => self.on_piece_stored(step, name, offset, is_ok),
            Done::Loaded { last, state } => {
                self.on_download_loaded(step, last, state.map(|it| it.0));
            }
            Done::Deleted => {}
            Done::Verified { name, is_intact } => self.on_file_verified(name, is_intact),
        }
    }

    /// Deletes the files that neither the snapshot, nor one in progress, lists.
    pub(super) fn delete_unused_files(&mut self, step: &mut Step<'_>) {
        self.drop_overtaken_download();
        let base = Some(self.log.base().index);
        // A halted node may not understand its snapshot, and a discarded one may yet be needed.
        let is_kept = self.halted.is_some() || self.resilience.is_discard_pending;
        if is_kept || self.files.as_ref().is_none_or(|files| files.swept_at == base) {
            return;
        }
        self.forget_replaced_damage();
        let listed = self.manifest().into_iter().flat_map(|manifest| manifest.files);
        let mut used: SortedSet<FileName> = listed.map(|file| file.name).collect();
        if let Some(Compacting::Files(compaction)) = &self.compacting {
            used.extend(compaction.names());
        }
        let Some(files) = &mut self.files else { return };
        used.extend(files.download.iter().flat_map(Download::names));
        used.extend(files.initial.iter().map(|it| it.name));
        let unused: Vec<FileName> = files.stored.extract_if(|name| !used.contains(name)).collect();
        files.swept_at = base;
        if !unused.is_empty() {
            run(step, Job::Delete(unused));
        }
    }
}
