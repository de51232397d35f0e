//! Runs jobs: makes their calls, repeats them where that is safe, and answers by the deadline.

use alloc::vec::Vec;

use quorate_cluster::client;
use quorate_cluster::cluster::{Counters, Error, Reach};
use quorate_cluster::registry::{Refusal, Reply};
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Cx, Time};

use crate::api::{Call, Failure, Outcome, Response};
use crate::connection::Outbox;
use crate::job::{Job, Step};
use crate::message::Event;
use crate::mirror::Mirror;
use crate::session::Session;

/// Maximum time for which an answer waits until a local read would see its write, in milliseconds.
const MIRROR_WAIT_MS: u64 = 250;

/// What tasks use of the backend.
pub(super) struct Context<'a> {
    pub(super) cx: &'a Cx,
    pub(super) is_ready: bool,
    pub(super) session: &'a mut Session,
    pub(super) mirror: &'a Mirror,
    pub(super) out: &'a mut Outbox,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tasks {
    last_id: u64,
    tasks: SortedMap<u64, Task>,
    /// The task of each call in flight.
    calls: SortedMap<u64, u64>,
    deadlines: SortedSet<(Time, u64)>,
    /// The tasks that wait for the connection, the session or the mirror.
    waiting: SortedSet<u64>,
    pub(super) counters: Counters,
}

#[derive(Clone, Debug)]
struct Task {
    job: Job,
    /// `None` for the backend's own jobs.
    ticket: Option<u64>,
    deadline: Time,
    call: Option<u64>,
    state: State,
    /// Whether a write has taken effect, or may have.
    has_written: bool,
    /// The revision of the last write that is known to have taken effect.
    written_at: u64,
}

#[derive(Clone, Debug)]
enum State {
    /// The job has to be started, or started again.
    New,
    Reading,
    Revoking,
    /// `after` is the mirror's revision when the write was sent.
    Writing {
        epoch: u64,
        after: u64,
    },
    /// The write is overdue. Its call stays open, because the response may still come.
    Fencing {
        epoch: u64,
        after: u64,
    },
    /// The write is fenced, but may have taken effect before. Only its response can tell.
    Undecided {
        epoch: u64,
    },
    /// The answer waits for the mirror.
    Done(Result<Reply, Error>),
}

impl Tasks {
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn add(&mut self, job: Job, ticket: Option<u64>, deadline: Time) {
        self.last_id += 1;
        let (call, state) = (None, State::New);
        let task = Task { job, ticket, deadline, call, state, has_written: false, written_at: 0 };
        self.insert(self.last_id, task);
    }

    fn insert(&mut self, id: u64, task: Task) {
        self.deadlines.insert((task.deadline, id));
        self.calls.extend(task.call.map(|call| (call, id)));
        if matches!(task.state, State::New | State::Fencing { .. } | State::Done(_)) {
            self.waiting.insert(id);
        }
        self.tasks.insert(id, task);
    }

    /// Changes a task, and removes it if `change` returns its answer.
    fn update(
        &mut self,
        id: u64,
        context: &mut Context<'_>,
        change: impl FnOnce(&mut Task, &mut Context<'_>) -> Option<Result<Reply, Error>>,
    ) {
        let mut task = self.tasks.remove(&id).expect("only existing tasks are indexed");
        self.deadlines.remove(&(task.deadline, id));
        task.call.inspect(|call| _ = self.calls.remove(call));
        self.waiting.remove(&id);
        let Some(result) = change(&mut task, context) else { return self.insert(id, task) };
        task.cancel(context.out);
        if let Some(ticket) = task.ticket {
            self.counters.unavailable += u64::from(matches!(result, Err(Error::Unavailable(_))));
            self.counters.unknown += u64::from(matches!(result, Err(Error::Unknown(_))));
            context.out.events.push(Event::Client(client::Response::Answer(ticket, result)));
        }
    }

    pub(super) fn has_call(&self, call: u64) -> bool {
        self.calls.contains_key(&call)
    }

    pub(super) fn on_response(
        &mut self,
        call: u64,
        result: Result<Response, Failure>,
        context: &mut Context<'_>,
    ) {
        let Some(&id) = self.calls.get(&call) else { return };
        self.counters.retried += u64::from(matches!(result, Err(Failure::Lost(_))));
        self.update(id, context, |task, context| {
            task.call = None;
            task.on_response(result, context)
        });
    }

    /// Gives up on the calls in flight, which went to another member or to a deposed leader.
    pub(super) fn interrupt(&mut self, context: &mut Context<'_>) {
        for id in self.calls.values().copied().collect::<Vec<_>>() {
            self.counters.retried += 1;
            self.update(id, context, Task::interrupt);
        }
    }

    pub(super) fn expire(&mut self, context: &mut Context<'_>) {
        while let Some(&(at, id)) = self.deadlines.first()
            && at <= context.cx.now
        {
            self.update(id, context, |task, context| Some(task.expire(context.session)));
        }
    }

    /// Continues the waiting tasks that can.
    pub(super) fn resume(&mut self, context: &mut Context<'_>) {
        let can_resume = |id: &&u64| self.tasks[id].can_resume(context);
        for id in self.waiting.iter().filter(can_resume).copied().collect::<Vec<_>>() {
            self.update(id, context, Task::resume);
        }
    }
}

impl Task {
    fn cancel(&mut self, out: &mut Outbox) {
        if let Some(call) = self.call.take() {
            out.cancel(call);
        }
    }

    fn can_resume(&self, context: &Context<'_>) -> bool {
        let revision = context.mirror.revision();
        match (&self.state, context.session.epoch) {
            (State::Done(_), _) => revision >= self.written_at,
            // Reads work without a session, which a full etcd refuses.
            (State::New, None) => context.is_ready && !self.job.needs_session(),
            (State::New, Some(_)) => context.is_ready && context.mirror.is_loaded(),
            (State::Fencing { epoch, .. }, Some(current)) => {
                current > *epoch && revision >= current
            }
            _ => false,
        }
    }

    fn resume(&mut self, context: &mut Context<'_>) -> Option<Result<Reply, Error>> {
        match self.state.clone() {
            State::Done(result) => return Some(result),
            State::Fencing { epoch, after } => match self.job.unrepeatable_keys() {
                None => self.has_written = true,
                Some(keys) if context.mirror.is_unchanged(&keys, after) => {}
                Some(_) => {
                    bug!(lost_writes_always_repeated => return self.advance(None, context));
                    self.state = State::Undecided { epoch };
                    return self.call.is_none().then(|| self.expire(context.session));
                }
            },
            _ => {}
        }
        self.cancel(context.out);
        self.advance(None, context)
    }

    fn interrupt(&mut self, context: &mut Context<'_>) -> Option<Result<Reply, Error>> {
        match self.state {
            State::Reading | State::Revoking => {
                self.has_written |= matches!(self.state, State::Revoking);
                self.cancel(context.out);
                self.state = State::New;
            }
            State::Writing { epoch, after } => {
                context.session.end(epoch);
                self.state = State::Fencing { epoch, after };
            }
            State::Undecided { .. } if self.call.is_none() => {
                return Some(self.expire(context.session));
            }
            _ => {}
        }
        None
    }

    fn expire(&mut self, session: &mut Session) -> Result<Reply, Error> {
        match &self.state {
            State::Done(result) => return result.clone(),
            State::Writing { epoch, .. } => session.end(*epoch),
            State::New | State::Reading if !self.has_written => {
                return Err(Error::Unavailable(Reach::default()));
            }
            _ => {}
        }
        Err(Error::Unknown(Reach::default()))
    }

    fn on_response(
        &mut self,
        result: Result<Response, Failure>,
        context: &mut Context<'_>,
    ) -> Option<Result<Reply, Error>> {
        let mut response = match result {
            Ok(response) => response,
            Err(Failure::Refused(Refusal::UnknownLease)) if self.job.rereads_leases() => {
                return self.advance(None, context);
            }
            Err(Failure::Refused(refusal)) => return Some(Err(refusal.into())),
            Err(Failure::TooLarge) => return Some(Err(Error::TooLarge)),
            Err(Failure::Compacted | Failure::Lost(_)) => return self.interrupt(context),
        };
        match (&mut response, &self.state) {
            (Response::Txn { held: false, outcomes, .. }, state) => {
                let (State::Writing { epoch, .. }
                | State::Fencing { epoch, .. }
                | State::Undecided { epoch }) = *state
                else {
                    return self.advance(Some(response), context);
                };
                if Session::had_ended(epoch, outcomes) {
                    context.session.end(epoch);
                    return self.advance(None, context);
                }
            }
            (Response::Txn { header, outcomes, .. }, _)
                if outcomes.iter().any(Outcome::is_change) =>
            {
                (self.has_written, self.written_at) = (true, header.revision);
            }
            (Response::Lease(header), State::Revoking) => self.written_at = header.revision,
            _ => {}
        }
        self.advance(Some(response), context)
    }

    fn advance(
        &mut self,
        response: Option<Response>,
        context: &mut Context<'_>,
    ) -> Option<Result<Reply, Error>> {
        let (call, state) = match (self.job.next(response, self.has_written), context.session.epoch)
        {
            (Step::Answer(result), _) if context.mirror.revision() >= self.written_at => {
                return Some(result);
            }
            (Step::Answer(result), _) => {
                self.deadline = self.deadline.min(context.cx.now.after_ms(MIRROR_WAIT_MS));
                (None, State::Done(result))
            }
            _ if !context.is_ready => (None, State::New),
            (Step::Read(call), _) => (Some(call), State::Reading),
            (Step::Revoke(lease), _) => (Some(Call::Revoke(lease)), State::Revoking),
            (Step::Write(txn), Some(epoch)) => {
                let call = Call::Txn(Session::guard(context.cx, epoch, txn));
                (Some(call), State::Writing { epoch, after: context.mirror.revision() })
            }
            (Step::Write(_), None) => (None, State::New),
        };
        (self.call, self.state) = (call.map(|call| context.out.call(call)), state);
        None
    }
}
