//! The start of a backup: which chunks it may reuse, and which it must avoid.

use alloc::string::String;

use quorate_machine::bug;
use quorate_machine::sorted::SortedMap;

use crate::locks::{Condemned, Survey};
use crate::references::References;
use crate::request::{Answer, Directory, Request, Sequence, Step, Stop, finish};

/// What a backup knows of the existing chunks. A mistake here only makes its commit fail.
#[derive(Clone, Debug, Default)]
pub struct Reuse {
    stored: SortedMap<String, u64>,
    condemned: Condemned,
    /// Present if a prune is running, which may condemn any other chunk.
    referenced: Option<References>,
}

impl Reuse {
    /// Returns the stored length of a chunk, if it exists.
    #[must_use]
    pub fn stored_bytes(&self, hash: &str) -> Option<u64> {
        self.stored.get(hash).copied()
    }

    /// Returns where to cut a chunk of `length` bytes in two, if a prune may delete it. Uploading it
    /// again would not help, since the deletion may arrive later still. Its halves have other names,
    /// and every version reads them. A single byte is never deleted.
    #[must_use]
    pub fn split_at(&self, hash: &str, length: usize) -> Option<usize> {
        let is_condemned = self.condemned.contains(hash);
        bug!(condemned_chunks_are_used_again => let is_condemned = false);
        let is_unused = self.referenced.as_ref().is_some_and(|it| !it.include(hash));
        let is_at_risk = is_condemned || is_unused && self.stored.contains_key(hash);
        (is_at_risk && length > 1).then_some(length / 2)
    }
}

/// Begins a backup whose lock is written. It never waits.
#[derive(Clone, Debug)]
pub struct Begin {
    stage: Stage,
    reuse: Reuse,
}

#[derive(Clone, Debug)]
enum Stage {
    Surveying(Survey),
    Listing,
    Reading,
}

impl Begin {
    /// Creates the sequence for the holder of `lock`.
    #[must_use]
    pub fn new(lock: &str) -> Begin {
        Begin { stage: Stage::Surveying(Survey::new(lock)), reuse: Reuse::default() }
    }
}

impl Sequence for Begin {
    type Output = Reuse;

    fn step(&mut self, answer: Answer) -> Step<Reuse> {
        match (&mut self.stage, answer) {
            (Stage::Surveying(survey), answer) => {
                let others = finish!(survey, answer);
                self.reuse.referenced = others.are_pruning().then(References::default);
                bug!(backups_ignore_running_prunes => self.reuse.referenced = None);
                self.reuse.condemned = others.condemned;
                self.stage = Stage::Listing;
                Step::Ask(Request::List(Directory::Chunks))
            }
            (Stage::Listing, Answer::Listed(chunks)) => {
                self.reuse.stored = chunks.into_iter().map(|it| (it.name, it.bytes)).collect();
                self.stage = Stage::Reading;
                self.step(Answer::Done)
            }
            (Stage::Listing, _) => Step::End(Err(Stop::Storage)),
            (Stage::Reading, answer) => {
                if let Some(references) = &mut self.reuse.referenced {
                    finish!(references, answer);
                }
                Step::End(Ok(core::mem::take(&mut self.reuse)))
            }
        }
    }
}
