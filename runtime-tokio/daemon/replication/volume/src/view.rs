//! A consistent state of a volume, which can be read while the program goes on writing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use quorate_volume::{Error, File, Patch, Source, Store};

use crate::files::Files;
use crate::host::{Failure, Volume};

/// No ID is used twice, so a view of a replica that has been reopened is not mistaken for another.
static LAST_ID: AtomicU64 = AtomicU64::new(0);

/// A view in a replica's store, which is closed when this is dropped. Its methods block.
#[derive(Debug)]
pub struct View {
    volume: Volume,
    id: u64,
}

impl View {
    /// Reserves an ID, for [`Replica::snapshot`](quorate_volume::Replica::snapshot) or [`open`](Self::open).
    #[must_use]
    pub fn new(volume: Volume) -> View {
        View { volume, id: LAST_ID.fetch_add(1, Ordering::Relaxed) }
    }

    /// Returns the view's ID.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns whether this is a view of `volume`, and not of an earlier opening.
    #[must_use]
    pub fn is_of(&self, volume: &Volume) -> bool {
        std::ptr::eq(self.volume.files(), volume.files())
    }

    /// Returns the view as the source of a restore.
    #[must_use]
    pub fn source(&self) -> Source {
        Source::View(self.id)
    }

    /// Makes this a view of a restore point.
    pub fn open(&self, point: u64) -> Result<(), Failure> {
        let id = self.id;
        self.query(move |store, files| store.open_view(files, id, point))
    }

    pub(crate) fn root(&self) -> Result<u64, Failure> {
        let id = self.id;
        self.query(move |store, _| store.root(id))
    }

    /// Calls `visit` for each leaf that differs from `base`, with the number and checksum of each block
    /// that does.
    pub(crate) fn for_each_change<E: From<Failure>>(
        &self,
        base: Option<&View>,
        mut visit: impl FnMut(Vec<(u32, u64)>) -> Result<(), E>,
    ) -> Result<(), E> {
        let id = self.id;
        let base = base.map(View::id);
        for leaf in self.query(move |store, _| store.changed_leaves(id, base))? {
            visit(self.query(move |store, files| store.changed_blocks(files, id, base, leaf))?)?;
        }
        Ok(())
    }

    /// Reads and verifies blocks of one leaf.
    pub(crate) fn read(&self, blocks: Vec<u32>) -> Result<Patch, Failure> {
        let id = self.id;
        let first = blocks.first().copied().unwrap_or(0);
        let end = blocks.last().map_or(first, |last| last + 1);
        let read = self.query(move |store, files| store.read_view(files, id, &blocks));
        if let Err(Failure::Replica(Error::Damaged(File::Image))) = read {
            // This starts the repair, so that another attempt succeeds.
            self.volume.submit(move |replica, io| replica.scrub(io, first..end).map(drop))?;
        }
        read
    }

    /// Runs a query on the store's thread. Its errors concern only the view.
    fn query<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store, &mut Files) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let (reply, result) = mpsc::sync_channel(1);
        self.volume.submit_to_store(move |store, files| {
            // The receiver waits for it.
            let _ = reply.send(work(store, files));
            Ok(())
        })?;
        Ok(result.recv().map_err(|_| Failure::Stopped)??)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let id = self.id;
        // A replica that has stopped has no views.
        let _ = self.volume.submit_to_store(move |store, _| {
            store.close_view(id);
            Ok(())
        });
    }
}
