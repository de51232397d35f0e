//! Faults of a node's disk and power.

use quorate_volume::{BLOCK_BYTES, Disk, Error, File};

use crate::jbd2;
use crate::system::{Host, Volumes};

impl Volumes {
    /// Stops the node's replica after this many writes and fsyncs.
    pub(crate) fn light_fuse(&mut self, after: u32, loses_power: bool, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        node.disk.fuse = Some(after);
        node.loses_power = loses_power;
        if after == 0 {
            self.interrupt_job(cx);
            self.nodes[cx.node()].disk.fuse = Some(0);
            self.fail(&Error::Io(File::Image, "the machine has stopped".to_owned()), cx);
        }
    }

    /// Runs a part of the store's next job, for a node that stops now.
    pub(crate) fn interrupt_job(&mut self, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        if let Some(open) = &mut node.open
            && let Some(job) = open.jobs.pop_front()
        {
            node.disk.fuse = Some(cx.rng().below(24) as u32);
            // Nothing is left to receive the result.
            let _ = open.store.run(&mut node.disk, job);
        }
        node.disk.fuse = None;
    }

    /// Returns a file of this node, if its disk is the bad one and another replica has the volume.
    fn victim(&self, cx: &mut Host<'_>) -> Option<File> {
        let is_due = self.bad_disk == Some(cx.node()) && self.model.flushed > 0;
        let mut files = self.nodes[cx.node()].disk.files();
        files.extend([File::Image; 4]);
        is_due.then(|| cx.rng().any(&files))
    }

    pub(crate) fn flip(&mut self, cx: &mut Host<'_>) {
        let Some(file) = self.victim(cx) else { return };
        let disk = &mut self.nodes[cx.node()].disk;
        let mut sectors = disk.sectors(file);
        // A block that was never flushed may have no other copy.
        let flushed = &self.model.states[self.model.flushed].contents;
        sectors.retain(|offset| {
            let block = offset / BLOCK_BYTES as u64;
            let mut found = [0; BLOCK_BYTES];
            file != File::Image
                || self.has_journal && jbd2::is_in_ring(block as u32)
                || disk.read(file, block * BLOCK_BYTES as u64, &mut found).is_ok()
                    && found[..] == flushed.block(block as u32)
        });
        let Some(sector) = cx.rng().pick(&sectors).copied() else { return };
        // Recovery cannot distinguish damage to an unsynced seal from a torn write, so sync first.
        disk.write_back();
        let within = cx.rng().below(512) >> cx.rng().below(5);
        disk.flip(file, sector + within, cx.rng().below(8));
        cx.mark("bit flipped");
    }

    /// Damages a block that waits in the image for its commit. Random flips seldom meet one.
    pub(crate) fn flip_in_journal(&mut self, cx: &mut Host<'_>) -> Option<()> {
        self.victim(cx)?;
        let disk = &mut self.nodes[cx.node()].disk;
        let mut sectors = disk.sectors(File::Image);
        sectors.retain(|offset| jbd2::is_in_ring((offset / BLOCK_BYTES as u64) as u32));

        let sector = *cx.rng().pick(&sectors)?;
        disk.flip(File::Image, sector, cx.rng().below(8));
        Some(())
    }

    pub(crate) fn delete(&mut self, cx: &mut Host<'_>) {
        if let Some(file) = self.victim(cx) {
            self.nodes[cx.node()].doomed = Some(file);
            self.light_fuse(0, false, cx);
        }
    }
}
