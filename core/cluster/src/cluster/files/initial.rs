//! Writes the registry of a backup to a base file, and then creates a cluster from it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{FileName, Job, Manifest, SnapshotFile, run};
use crate::cluster::{Cluster, Error, Event, State, Step};

/// A restore whose file is being written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct InitialFile {
    ticket: u64,
    pub(super) name: FileName,
    state: State,
}

impl Cluster {
    pub(in crate::cluster) fn write_initial_file(
        &mut self,
        step: &mut Step<'_>,
        ticket: u64,
        state: State,
    ) {
        let Some(files) = self.files.as_mut().filter(|files| files.initial.is_none()) else {
            return step.emit_now(Event::Answer { ticket, result: Err(Error::Busy) });
        };
        let name = files.new_name(&mut step.cx.random("restored snapshot file"));
        run(step, Job::WriteBase { name, state: state.clone() });
        files.initial = Some(InitialFile { ticket, name, state });
    }

    /// Refuses the restore with [`Error::TooLarge`] if the file could not be written.
    pub(super) fn on_initial_file_written(
        &mut self,
        step: &mut Step<'_>,
        name: FileName,
        bytes: Option<u64>,
    ) {
        let Some(files) = &mut self.files else { return };
        let Some(InitialFile { ticket, state, .. }) = files.initial.take_if(|it| it.name == name)
        else {
            return;
        };
        let (None, Some(bytes)) = (self.id, bytes) else {
            let error = self.id.map_or(Error::TooLarge, Error::InCluster);
            return step.emit_now(Event::Answer { ticket, result: Err(error) });
        };
        let revision = state.revision();
        let manifest = Manifest {
            level: state.0.level().number(),
            files: [SnapshotFile { name, after: None, revision, bytes }].into(),
            inline: Bytes::new(),
        };
        files.loaded = Some(state.0);
        self.create_from_snapshot(step, ticket, revision, manifest.encode().into());
    }
}
