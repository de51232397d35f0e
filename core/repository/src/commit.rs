//! The end of a backup: it writes its manifest, and then verifies that it is whole.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::bug;

use crate::inventory::TakeInventory;
use crate::locks::Survey;
use crate::request::{Answer, Directory, Request, Sequence, Step, Stop, finish, sequence};

/// Commits a backup whose chunks are durable. If it succeeds, no prune deletes any of them while
/// the manifest exists.
#[derive(Clone, Debug)]
pub struct Commit {
    chunks: Vec<String>,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    Surveying(Survey),
    /// Proves nothing, but usually keeps a backup that has lost chunks from becoming visible.
    Checking(TakeInventory),
    Numbering,
    Publishing,
    Verifying(TakeInventory),
    Withdrawing,
}

impl Commit {
    /// Creates the sequence for the holder of `lock`, whose manifest refers to `chunks`.
    #[must_use]
    pub fn new(lock: &str, chunks: Vec<String>) -> Commit {
        Commit { chunks, stage: Stage::Surveying(Survey::new(lock)) }
    }

    fn ask(&mut self, stage: Stage, request: Request) -> Step<()> {
        self.stage = stage;
        Step::Ask(request)
    }
}

impl Sequence for Commit {
    type Output = ();

    fn step(&mut self, answer: Answer) -> Step<()> {
        match (&mut self.stage, answer) {
            (Stage::Surveying(survey), answer) => {
                let others = finish!(survey, answer);
                self.stage = Stage::Checking(TakeInventory::after(others.condemned));
                self.step(Answer::Done)
            }
            (Stage::Checking(inventory), answer) => {
                match finish!(inventory, answer).has_all(&self.chunks) {
                    true => self.ask(Stage::Numbering, Request::List(Directory::Backups)),
                    false => Step::End(Err(Stop::ChunksLost)),
                }
            }
            (Stage::Numbering, Answer::Listed(manifests)) => {
                let last = manifests.iter().filter_map(|it| sequence(&it.name)).max().unwrap_or(0);
                self.ask(Stage::Publishing, Request::Publish(last.saturating_add(1)))
            }
            (Stage::Publishing, Answer::Done) => {
                bug!(backups_trust_their_lock => return Step::End(Ok(())));
                self.stage = Stage::Verifying(TakeInventory::default());
                self.step(Answer::Done)
            }
            (Stage::Verifying(inventory), answer) => {
                match finish!(inventory, answer).has_all(&self.chunks) {
                    true => Step::End(Ok(())),
                    false => self.ask(Stage::Withdrawing, Request::Withdraw),
                }
            }
            (Stage::Withdrawing, _) => Step::End(Err(Stop::ChunksLost)),
            (Stage::Numbering | Stage::Publishing, _) => Step::End(Err(Stop::Storage)),
        }
    }
}
