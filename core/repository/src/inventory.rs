//! Decides whether a backup is whole.

use alloc::string::String;

use quorate_machine::bug;
use quorate_machine::sorted::SortedSet;

use crate::locks::Condemned;
use crate::request::{Answer, Directory, Request, Sequence, Step, Stop};

/// The chunks that are stored and not condemned.
#[derive(Clone, Debug)]
pub struct Inventory(SortedSet<String>);

impl Inventory {
    /// Returns whether all of a backup's chunks are there. If its manifest existed before the
    /// inventory was begun, they stay for as long as the manifest does.
    pub fn has_all<'a>(&self, chunks: impl IntoIterator<Item = &'a String>) -> bool {
        chunks.into_iter().all(|hash| self.0.contains(hash))
    }
}

/// Takes an [`Inventory`].
///
/// The order matters. A prune that has missed a manifest had already condemned its chunks. Either
/// the first listing has that condemnation, or the prune has finished, and the second lacks them.
#[derive(Clone, Debug, Default)]
pub struct TakeInventory {
    condemned: Option<Condemned>,
}

impl TakeInventory {
    /// Continues after a listing of the locks.
    pub(crate) fn after(condemned: Condemned) -> TakeInventory {
        TakeInventory { condemned: Some(condemned) }
    }
}

impl Sequence for TakeInventory {
    type Output = Inventory;

    fn step(&mut self, answer: Answer) -> Step<Inventory> {
        match (&self.condemned, answer) {
            (None, Answer::Done) => Step::Ask(Request::List(Directory::Locks)),
            (None, Answer::Listed(locks)) => {
                self.condemned = Some(Condemned::of(&locks));
                Step::Ask(Request::List(Directory::Chunks))
            }
            (Some(_), Answer::Done) => Step::Ask(Request::List(Directory::Chunks)),
            (Some(condemned), Answer::Listed(chunks)) => {
                let is_safe = |hash: &String| {
                    bug!(condemned_chunks_count_as_stored => return true);
                    !condemned.contains(hash)
                };
                let stored = chunks.into_iter().filter(|it| it.bytes > 0).map(|it| it.name);
                Step::End(Ok(Inventory(stored.filter(is_safe).collect())))
            }
            _ => Step::End(Err(Stop::Storage)),
        }
    }
}
