//! A process that works on the repository: it retries its calls and refreshes its lock, as the
//! runtime does. If it is unlucky, it stops for minutes just before a call, or the call is delayed.

use quorate_core::machine::Time;
use quorate_core::repository::{Directory, Role};
use quorate_sim::{Rng, Span};

use super::Op;
use super::job::{Job, Next, Outcome, Report};
use super::storage::{Action, Call, Reply};

const USUAL_MS: Span = Span::new(200, 600);
const LONG_MS: Span = Span::new(10_000, 400_000);
const TIMEOUT_MS: u64 = 3_000;
const REFRESH_MS: u64 = 15_000;
const MAX_ATTEMPTS: u8 = 2;
/// The pauses and delays of an unlucky job.
const MISHAPS: u8 = 3;

#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    job: Option<Job>,
    mishaps: u8,
    /// The actions of the job's request that are not complete. The last one is under way.
    actions: Vec<Action>,
    outcome: Outcome,
    call: u64,
    attempts: u8,
    /// When the next attempt is made.
    due: Time,
    is_paused: bool,
    refreshed: Time,
    pub(super) outbox: Vec<Call>,
    pub(super) reports: Vec<Report>,
}

impl Client {
    pub(super) fn start(&mut self, op: Op, now: Time, rng: &mut Rng) {
        let nonce = format!("{:08x}", rng.next_u64() >> 32);
        let (job, is_unlucky) = match op {
            _ if self.job.is_some() => return,
            Op::StaleLock => return self.put_lock(Role::Prune.lock(&nonce)),
            Op::Backup(order) => (Job::backup(order, nonce), order.is_unlucky),
            Op::Prune { is_unlucky } => (Job::prune(nonce), is_unlucky),
        };
        self.job = Some(job);
        self.mishaps = if is_unlucky { MISHAPS } else { 0 };
        self.refreshed = now;
        self.advance(now, rng);
    }

    fn put_lock(&mut self, name: String) {
        self.outbox.push(Call { id: 0, action: Action::PutLock(name), takes_ms: 0 });
    }

    pub(super) fn receive(&mut self, id: u64, reply: Reply, now: Time, rng: &mut Rng) {
        if id == self.call && self.attempts > 0 && self.actions.pop().is_some() {
            self.outcome.was_retried |= self.attempts > 1;
            self.outcome.replies.push(reply);
            self.advance(now, rng);
        }
    }

    /// Moves on to the next action.
    fn advance(&mut self, now: Time, rng: &mut Rng) {
        self.attempts = 0;
        self.due = now;
        while self.actions.is_empty() {
            let Some(job) = &mut self.job else { return };
            match job.step(std::mem::take(&mut self.outcome), &mut self.reports) {
                Next::Perform(actions) => self.actions = actions,
                Next::End => self.job = None,
            }
        }
        if self.has_mishap(rng) {
            self.is_paused = true;
            self.due = now.after_ms(rng.within(LONG_MS));
        }
    }

    /// Mishaps are likeliest where the process has just decided something.
    fn has_mishap(&mut self, rng: &mut Rng) -> bool {
        let rarity = match self.actions.last() {
            Some(Action::PutManifest(..) | Action::Delete(Directory::Chunks, _)) => 5,
            Some(Action::PutLock(name)) if name.starts_with("condemned") => 5,
            _ => 100,
        };
        let has_one = self.mishaps > 0 && rng.one_in(rarity);
        self.mishaps -= u8::from(has_one);
        has_one
    }

    pub(super) fn tick(&mut self, now: Time, rng: &mut Rng) {
        if self.is_paused && now < self.due {
            return;
        }
        self.is_paused = false;
        if let Some(job) = &self.job
            && now >= self.refreshed.after_ms(REFRESH_MS)
        {
            self.refreshed = now;
            if let Some(lock) = job.held_lock() {
                self.put_lock(lock);
            }
        }
        if self.job.is_some() && now >= self.due && self.attempts == MAX_ATTEMPTS {
            self.outcome.has_failed = true;
            self.actions.clear();
            self.advance(now, rng);
        }
        if let Some(action) = self.actions.last().filter(|_| now >= self.due).cloned() {
            let span = if self.has_mishap(rng) { LONG_MS } else { USUAL_MS };
            self.call = rng.next_u64() | 1;
            self.attempts += 1;
            self.due = now.after_ms(TIMEOUT_MS);
            self.outbox.push(Call { id: self.call, action, takes_ms: rng.within(span) });
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.job.as_ref().map(|_| self.due)
    }

    pub(super) fn describe(&self) -> String {
        let state = if self.is_paused { "paused before" } else { "waits for" };
        self.actions.last().map_or_else(|| "none".into(), |action| format!("{state} {action:?}"))
    }
}
