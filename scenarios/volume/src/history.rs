//! An operator's use of views and restore points.

use quorate_volume::{Error, Install, Point, Source};

use crate::disk::SimDisk;
use crate::jbd2;
use crate::model::Model;
use crate::state::Open;
use crate::system::{Host, Volumes};

const SNAPSHOT_VIEW: u64 = 1;
const HISTORY_VIEW: u64 = 2;
pub(crate) const RESTORE_VIEW: u64 = 3;

/// Returns whether a view has exactly a state that the volume once had.
fn is_past_state(
    open: &Open,
    disk: &mut SimDisk,
    view: u64,
    (model, has_journal): (&Model, bool),
) -> Result<bool, Error> {
    let Some(state) = model.find(open.store.root(view)?, 0) else { return Ok(false) };
    let mut found = Vec::new();
    for leaf in open.store.changed_leaves(view, None)? {
        let blocks = open.store.changed_blocks(disk, view, None, leaf)?;
        let blocks: Vec<u32> = blocks.into_iter().map(|(block, _)| block).collect();
        let patch = open.store.read_view(disk, view, &blocks)?;
        found.extend(patch.blocks().map(|(block, _, data)| (block, data.to_vec())));
    }
    found.retain(|(block, _)| !(has_journal && jbd2::is_own(*block)));
    let contents = &model.states[state].contents;
    Ok(contents.blocks().map(|block| (block, contents.block(block))).eq(found))
}

impl Volumes {
    pub(crate) fn snapshot(&mut self, cx: &mut Host<'_>) {
        let Some(open) = &mut self.nodes[cx.node()].open else { return };
        match open.view {
            None if open.replica.exists() => {
                open.view = Some(false);
                self.call(cx, |open, io| open.replica.snapshot(io, SNAPSHOT_VIEW));
            }
            Some(true) => {
                open.view = None;
                self.verify_and_close(SNAPSHOT_VIEW, cx);
            }
            _ => {}
        }
    }

    fn verify_and_close(&mut self, view: u64, cx: &mut Host<'_>) {
        let node = &mut self.nodes[cx.node()];
        let Some(open) = &mut node.open else { return };
        let verdict = is_past_state(open, &mut node.disk, view, (&self.model, self.has_journal));
        open.store.close_view(view);
        match verdict {
            Ok(true) => cx.mark("view verified"),
            Err(Error::GaveWay) => cx.mark("view gave way"),
            // A lost replica has a restore point of whatever it had, and catching up copies bad blocks.
            Ok(false) | Err(Error::Damaged(_)) if self.bad_disk.is_some() => {}
            Ok(false) => cx.fail("a view must have a state that the volume once had"),
            Err(error) => self.fail(&error, cx),
        }
    }

    fn open_random_point(&mut self, view: u64, cx: &mut Host<'_>) -> Option<Point> {
        let node = &mut self.nodes[cx.node()];
        let open = node.open.as_mut()?;
        let point = *cx.rng().pick(&open.store.points().collect::<Vec<_>>())?;
        match open.store.open_view(&mut node.disk, view, point.number) {
            Ok(()) => return Some(point),
            Err(Error::Damaged(_)) if self.bad_disk == Some(cx.node()) => {
                cx.mark("history damaged");
            }
            Err(error) => self.fail(&error, cx),
        }
        None
    }

    pub(crate) fn read_history(&mut self, cx: &mut Host<'_>) {
        if self.open_random_point(HISTORY_VIEW, cx).is_some() {
            self.verify_and_close(HISTORY_VIEW, cx);
        }
    }

    pub(crate) fn restore(&mut self, cx: &mut Host<'_>) -> Option<()> {
        let open = self.nodes[cx.node()].open.as_ref().filter(|open| !open.is_loading)?;
        let token = open.replica.machine().replication().writes_under()?;
        // As in production, the program's last writes are flushed before its data is replaced.
        let current = open.program.as_ref().filter(|program| program.is_idle())?.state;
        if current != self.model.flushed {
            return None;
        }
        let point = self.open_random_point(RESTORE_VIEW, cx)?;
        let Some(earlier) = self.model.find(point.root, 0) else {
            self.nodes[cx.node()].open.as_mut()?.store.close_view(RESTORE_VIEW);
            return None;
        };
        self.model.restore(current, earlier);
        cx.mark("restored");
        self.call(cx, |open, io| {
            open.is_loading = true;
            open.replica.load(io, Source::View(RESTORE_VIEW), Install::AsPrimary(token))
        })
    }
}
