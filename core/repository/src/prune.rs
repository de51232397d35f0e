//! Deletes the chunks that no backup uses.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::{bug, limit};

use crate::locks::{Survey, condemnation};
use crate::references::References;
use crate::request::{Answer, Directory, Object, Request, Sequence, Step, Stop, finish, is_chunk};

/// The chunks per condemnation. Its name then fits in the 143 bytes that some file systems allow.
const MAX_BATCH: usize = 8;
limit!(MAX_BATCH: usize, 1..=3);
/// The condemnations that a prune holds at a time, and leaves behind if it is killed.
const MAX_CONDEMNATIONS: usize = 8;
limit!(MAX_CONDEMNATIONS: usize, 1..=2);

/// How a prune has ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pruned {
    /// It has deleted the unused chunks.
    All,
    /// Another backup or prune is running.
    Busy,
    /// The manifest with this id is damaged, and may refer to any chunk.
    Blocked(String),
}

/// A prune whose lock is written.
#[derive(Clone, Debug)]
pub struct Prune {
    lock: String,
    single_byte: u64,
    stage: Stage,
    references: References,
    /// The chunks that have yet to be condemned.
    candidates: Vec<Object>,
    /// The condemnations whose chunks have yet to be deleted, the last one first.
    condemned: Vec<(String, Vec<Object>)>,
    /// The condemnations for which no deletion can be under way.
    settled: Vec<String>,
    freed_bytes: u64,
}

#[derive(Clone, Debug)]
enum Stage {
    Starting,
    Listing,
    Reading,
    Surveying(Survey),
    /// Reads the manifests of the backups that ended before the survey.
    Rereading,
    Condemning,
    /// Reads the manifests of the backups that may have missed the condemnations.
    Confirming,
    Syncing,
    Deleting,
    /// With the result, if this round is the last.
    Lifting(Option<Result<Pruned, Stop>>),
}

impl Prune {
    /// Creates the sequence for the holder of `lock`. `single_byte` is the stored length of a chunk
    /// of one byte. Those few are kept, because a backup [cannot avoid them](crate::Reuse::split_at).
    #[must_use]
    pub fn new(lock: &str, single_byte: u64) -> Prune {
        Prune {
            lock: lock.into(),
            single_byte,
            stage: Stage::Starting,
            references: References::default(),
            candidates: Vec::new(),
            condemned: Vec::new(),
            settled: Vec::new(),
            freed_bytes: 0,
        }
    }

    /// Returns the stored length of the chunks that it has deleted.
    #[must_use]
    pub fn freed_bytes(&self) -> u64 {
        self.freed_bytes
    }

    fn ask(&mut self, stage: Stage, request: Request) -> Step<Pruned> {
        self.stage = stage;
        Step::Ask(request)
    }

    fn enter(&mut self, stage: Stage) -> Step<Pruned> {
        self.stage = stage;
        self.step(Answer::Done)
    }

    fn read(&mut self, answer: Answer) -> Step<Pruned> {
        match (self.references.step(answer), &self.references.damaged) {
            (Step::Ask(request), _) => Step::Ask(request),
            (Step::End(Err(stop)), _) => self.end(Err(stop)),
            (_, Some(id)) => self.end(Ok(Pruned::Blocked(id.clone()))),
            (_, None) => match self.stage {
                Stage::Reading => self.enter(Stage::Surveying(Survey::new(&self.lock))),
                Stage::Rereading => self.condemn(),
                // A power failure could bring back a manifest without its chunks.
                _ => self.ask(Stage::Syncing, Request::SyncBackups),
            },
        }
    }

    fn condemn(&mut self) -> Step<Pruned> {
        while self.condemned.len() < MAX_CONDEMNATIONS::get() {
            let left = core::iter::from_fn(|| self.candidates.pop());
            let unused = left.filter(|it| !self.references.include(&it.name));
            let batch: Vec<Object> = unused.take(MAX_BATCH::get()).collect();
            if batch.is_empty() {
                break;
            }
            self.condemned.push((condemnation(&self.lock, &batch), batch));
        }
        if self.condemned.is_empty() {
            return Step::End(Ok(Pruned::All));
        }
        let names = self.condemned.iter().map(|(name, _)| name.clone()).collect();
        self.ask(Stage::Condemning, Request::Condemn(names))
    }

    fn delete(&mut self) -> Step<Pruned> {
        let Some((_, batch)) = self.condemned.last_mut() else { return self.lift(None) };
        batch.retain(|it| !self.references.include(&it.name));
        let names = batch.iter().map(|it| it.name.clone()).collect();
        self.ask(Stage::Deleting, Request::Delete(names))
    }

    fn deleted(&mut self, answer: &Answer) -> Step<Pruned> {
        let (name, batch) = self.condemned.pop().expect("a batch is being deleted");
        let is_settled = matches!(answer, Answer::Done | Answer::Refused);
        bug!(retried_deletions_count_as_settled => let is_settled = true);
        self.settled.extend(is_settled.then_some(name));
        if matches!(answer, Answer::Failed | Answer::Refused) {
            return self.end(Err(Stop::Storage));
        }
        self.freed_bytes += batch.iter().map(|it| it.bytes).sum::<u64>();
        self.delete()
    }

    /// Ends early. No deletion was requested for the condemnations that are left.
    fn end(&mut self, result: Result<Pruned, Stop>) -> Step<Pruned> {
        self.settled.extend(self.condemned.drain(..).map(|(name, _)| name));
        self.lift(Some(result))
    }

    fn lift(&mut self, result: Option<Result<Pruned, Stop>>) -> Step<Pruned> {
        match core::mem::take(&mut self.settled) {
            names if names.is_empty() => self.enter(Stage::Lifting(result)),
            names => self.ask(Stage::Lifting(result), Request::Lift(names)),
        }
    }
}

impl Sequence for Prune {
    type Output = Pruned;

    fn step(&mut self, answer: Answer) -> Step<Pruned> {
        match (&mut self.stage, answer) {
            (Stage::Starting, _) => self.ask(Stage::Listing, Request::List(Directory::Chunks)),
            (Stage::Listing, Answer::Listed(mut chunks)) => {
                chunks.retain(|it| is_chunk(&it.name) && it.bytes != self.single_byte);
                self.candidates = chunks;
                self.enter(Stage::Reading)
            }
            (Stage::Reading | Stage::Rereading | Stage::Confirming, answer) => self.read(answer),
            (Stage::Surveying(survey), answer) => match finish!(survey, answer).are_active() {
                true => Step::End(Ok(Pruned::Busy)),
                false => self.enter(Stage::Rereading),
            },
            (Stage::Condemning, Answer::Done) => {
                bug!(prunes_trust_their_lock => return self.delete());
                self.enter(Stage::Confirming)
            }
            (Stage::Syncing, Answer::Done) => self.delete(),
            (Stage::Deleting, answer) => self.deleted(&answer),
            (Stage::Lifting(Some(result)), _) => Step::End(result.clone()),
            (Stage::Lifting(None), Answer::Done) => self.condemn(),
            _ => self.end(Err(Stop::Storage)),
        }
    }
}
