//! Runs the sequences of `core` in the runtime's order, and turns their requests into calls.
//!
//! A chunk is a range of bytes, and its hash spells out that range.

use quorate_core::repository::{
    Answer, Begin, Commit, Directory, Inventory, Prune, Pruned, Request, Reuse, Role, Sequence,
    Standing, Step, Stop, TakeInventory, expired, sequence,
};

use super::Order;
use super::storage::{Action, Manifest, Reply};

const CHUNK_BYTES: usize = 32;

#[derive(Clone, Debug, Hash)]
pub(crate) enum Report {
    Committed(String, Manifest),
    Failed(Stop),
    Expired(Vec<String>),
    Pruned(Result<Pruned, Stop>),
    Reached(&'static str),
}

/// The results of the previous actions.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    pub(super) replies: Vec<Reply>,
    pub(super) was_retried: bool,
    pub(super) has_failed: bool,
}

pub(super) enum Next {
    /// Performs these actions, the last one first.
    Perform(Vec<Action>),
    End,
}

#[derive(Clone, Debug)]
enum Stage {
    New,
    Locking,
    Beginning(Begin),
    Uploading,
    Committing(Commit),
    Listing,
    Reading,
    Auditing(TakeInventory),
    Expiring,
    Pruning(Prune),
    Unlocking,
}

#[derive(Clone, Debug)]
pub(super) struct Job {
    order: Option<Order>,
    nonce: String,
    stage: Stage,
    /// The request of a sequence that is being performed.
    asked: Option<Request>,
    /// The backups that existed at the start.
    earlier: Vec<String>,
    id: String,
    manifest: Manifest,
    /// What retention has found, in the order of the ids.
    listed: Vec<(String, Manifest)>,
}

impl Job {
    pub(super) fn backup(order: Order, nonce: String) -> Job {
        let Order { series, is_complete, .. } = order;
        let manifest = Manifest { series, is_complete, chunks: Vec::new() };
        Job { order: Some(order), stage: Stage::New, manifest, ..Job::prune(nonce) }
    }

    pub(super) fn prune(nonce: String) -> Job {
        Job {
            order: None,
            nonce,
            stage: Stage::Expiring,
            asked: None,
            earlier: Vec::new(),
            id: String::new(),
            manifest: Manifest::default(),
            listed: Vec::new(),
        }
    }

    pub(super) fn held_lock(&self) -> Option<String> {
        match self.stage {
            Stage::Locking | Stage::Beginning(_) | Stage::Uploading | Stage::Committing(_) => {
                Some(Role::Backup.lock(&self.nonce))
            }
            Stage::Pruning(_) => Some(Role::Prune.lock(&self.nonce)),
            _ => None,
        }
    }

    fn enter(&mut self, stage: Stage, actions: Vec<Action>) -> Next {
        self.stage = stage;
        Next::Perform(actions)
    }

    pub(super) fn step(&mut self, outcome: Outcome, reports: &mut Vec<Report>) -> Next {
        let lock = self.held_lock().unwrap_or_default();
        let unlock = Action::Delete(Directory::Locks, lock.clone());
        let answer = self.answer(&outcome, reports);
        let step = match &mut self.stage {
            Stage::Beginning(begin) => begin.step(answer).map(|it| self.upload(&it, reports)),
            Stage::Committing(commit) => commit.step(answer).map(|()| {
                reports.push(Report::Committed(self.id.clone(), self.manifest.clone()));
                self.enter(Stage::Listing, vec![Action::List(Directory::Backups), unlock.clone()])
            }),
            Stage::Auditing(audit) => audit.step(answer).map(|it| self.expire(&it, reports)),
            Stage::Pruning(prune) => match prune.step(answer) {
                Step::Ask(request) => Step::Ask(request),
                Step::End(result) => {
                    reports.push(Report::Pruned(result));
                    return self.enter(Stage::Unlocking, vec![unlock]);
                }
            },
            _ if outcome.has_failed => Step::End(Err(Stop::Storage)),
            _ => return self.between_sequences(outcome, &lock),
        };
        match step {
            Step::Ask(request) => self.perform(request, lock, reports),
            Step::End(Ok(next)) => next,
            Step::End(Err(_)) if lock.is_empty() => Next::End,
            Step::End(Err(stop)) => {
                reports.push(Report::Failed(stop));
                self.enter(Stage::Expiring, vec![unlock])
            }
        }
    }

    fn between_sequences(&mut self, mut outcome: Outcome, lock: &str) -> Next {
        let mut ids: Vec<String> = match outcome.replies.last() {
            Some(Reply::Listed(objects)) => objects.iter().map(|it| it.name.clone()).collect(),
            _ => Vec::new(),
        };
        match self.stage {
            Stage::New => {
                let lock = Action::PutLock(Role::Backup.lock(&self.nonce));
                self.enter(Stage::Locking, vec![Action::List(Directory::Backups), lock])
            }
            Stage::Locking => {
                self.earlier = ids;
                self.enter(Stage::Beginning(Begin::new(lock)), Vec::new())
            }
            Stage::Uploading => {
                let commit = Commit::new(lock, self.manifest.chunks.clone());
                self.enter(Stage::Committing(commit), Vec::new())
            }
            Stage::Listing => {
                ids.sort_by_key(|id| (sequence(id), id.clone()));
                self.listed = ids.iter().map(|id| (id.clone(), Manifest::default())).collect();
                self.enter(Stage::Reading, ids.into_iter().map(Action::Get).collect())
            }
            Stage::Reading => {
                self.listed.retain_mut(|(_, manifest)| {
                    let Some(Reply::Got(Some(read))) = outcome.replies.pop() else { return false };
                    *manifest = read;
                    true
                });
                self.enter(Stage::Auditing(TakeInventory::default()), Vec::new())
            }
            Stage::Expiring => {
                let lock = Role::Prune.lock(&self.nonce);
                self.enter(Stage::Pruning(Prune::new(&lock, 1)), vec![Action::PutLock(lock)])
            }
            _ => Next::End,
        }
    }

    fn upload(&mut self, reuse: &Reuse, reports: &mut Vec<Report>) -> Next {
        let contents = self.order.map_or(0, |it| it.contents);
        let bits = (0..8).filter(|bit| contents & (1 << bit) != 0);
        let mut ranges: Vec<_> = bits.map(|bit| (bit * CHUNK_BYTES, CHUNK_BYTES)).collect();
        let mut uploads = Vec::new();
        while let Some((start, length)) = ranges.pop() {
            let hash = format!("{start:02x}{length:02x}{}", "f".repeat(60));
            if let Some(at) = reuse.split_at(&hash, length) {
                reports.push(Report::Reached("split"));
                ranges.extend([(start, at), (start + at, length - at)]);
                continue;
            }
            if reuse.stored_bytes(&hash).is_none() {
                uploads.push(Action::PutChunk(hash.clone(), length as u64));
            }
            self.manifest.chunks.push(hash);
        }
        self.enter(Stage::Uploading, uploads)
    }

    fn expire(&mut self, inventory: &Inventory, reports: &mut Vec<Report>) -> Next {
        let standing = |(id, it): &(String, Manifest)| Standing {
            is_whole: inventory.has_all(&it.chunks),
            is_replaced: self.earlier.contains(id)
                && (self.manifest.is_complete || !it.is_complete),
        };
        self.listed.retain(|(_, it)| it.series == self.manifest.series);
        let all: Vec<Standing> = self.listed.iter().map(standing).collect();
        let keep = self.order.map_or(1, |it| it.keep.into());
        let policy = |some: &[usize]| some[..some.len().saturating_sub(keep)].to_vec();
        let own = self.listed.iter().position(|(id, _)| *id == self.id);
        let indexes = own.map_or_default(|own| expired(&all, own, policy));
        let ids: Vec<String> = indexes.into_iter().map(|at| self.listed[at].0.clone()).collect();
        reports.push(Report::Expired(ids.clone()));
        self.enter(Stage::Expiring, deletions(Directory::Backups, ids))
    }

    fn perform(&mut self, request: Request, lock: String, reports: &mut Vec<Report>) -> Next {
        self.asked = Some(request.clone());
        Next::Perform(match request {
            Request::List(directory) => vec![Action::List(directory)],
            Request::Survey => vec![Action::List(Directory::Locks), Action::PutLock(lock)],
            Request::Expire(names) | Request::Lift(names) => deletions(Directory::Locks, names),
            Request::Read(id) => vec![Action::Get(id)],
            Request::Publish(number) => {
                self.id = format!("{number:06}-{}", self.nonce);
                vec![Action::PutManifest(self.id.clone(), self.manifest.clone())]
            }
            Request::Withdraw => {
                reports.push(Report::Reached("withdrawn"));
                deletions(Directory::Backups, vec![self.id.clone()])
            }
            Request::Condemn(names) => names.into_iter().map(Action::PutLock).collect(),
            Request::Delete(names) => deletions(Directory::Chunks, names),
            Request::SyncBackups => Vec::new(),
        })
    }

    fn answer(&mut self, outcome: &Outcome, reports: &mut Vec<Report>) -> Answer {
        match (self.asked.take(), outcome.replies.last()) {
            _ if outcome.has_failed => Answer::Failed,
            (Some(Request::Delete(_)), _) if outcome.was_retried => {
                reports.push(Report::Reached("unsettled"));
                Answer::Unsettled
            }
            (Some(_), Some(Reply::Listed(objects))) => Answer::Listed(objects.clone()),
            (Some(_), Some(Reply::Got(manifest))) => {
                Answer::Chunks(manifest.clone().unwrap_or_default().chunks)
            }
            _ => Answer::Done,
        }
    }
}

fn deletions(directory: Directory, names: Vec<String>) -> Vec<Action> {
    names.into_iter().map(|name| Action::Delete(directory, name)).collect()
}
