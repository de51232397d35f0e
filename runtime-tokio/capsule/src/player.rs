//! Replays a capsule, and compares each step with the recording.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_machine::{Cx, Effect, Input, NodeId, on_effect};
use quorate_store::identity::Tape;

use crate::format::{Capsule, CapsuleError, Ending, StepHead, StepTail, append, fingerprint, take};
use crate::machine::{Digest, KeyResults, Recordable, panic_message};

/// The result of a replay. It refers to the last step that ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every step had the recorded effects, and the final state is the recorded one.
    Same,
    /// Every step had the recorded effects, until the last one panicked as recorded.
    Panic(String),
    /// The step is the first that differs from the recording, in the way described.
    Differs(String),
}

/// An input or effect of a replayed step.
#[derive(Clone, Copy, Debug)]
pub enum Observed<'a> {
    /// The machine started.
    Start,
    /// A message arrived from this node.
    Received(NodeId, &'a dyn Debug),
    /// The host gave a command.
    Command(&'a dyn Debug),
    /// The link to this node went up or down.
    Link(NodeId, bool),
    /// A timer fired.
    Tick,
    /// The machine wrote a record.
    Persisted(&'a dyn Debug),
    /// The machine sent a message to this node.
    Sent(NodeId, &'a dyn Debug),
    /// The machine emitted an event.
    Emitted(&'a dyn Debug),
}

/// Runs a function. If it panics, returns a text that starts with the panic's message.
pub type Catch = fn(&mut dyn FnMut()) -> Result<(), String>;

/// The default [`Catch`], which lets the panic hook print the panic.
///
/// # Errors
///
/// The message, if `body` panics.
pub fn catch(body: &mut dyn FnMut()) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(body)).map_err(|payload| panic_message(&*payload))
}

/// A position in the replay of a capsule.
pub trait Player {
    /// Runs the next step, unless there is a verdict. Passes its input and effects to `observe`.
    fn step(&mut self, catch: Catch, observe: &mut dyn FnMut(&Cx, Observed<'_>));
    /// Returns the number of steps that have run.
    fn steps(&self) -> u64;
    /// Returns the result, once the replay has ended.
    fn verdict(&self) -> Option<&Verdict>;
    /// Summarizes the machine's state as labelled lines.
    fn describe(&self) -> Vec<(&'static str, String)>;
    /// Returns a player that continues from the same position.
    fn fork(&self) -> Box<dyn Player>;

    /// Runs all remaining steps.
    fn finish(&mut self) -> Verdict {
        loop {
            match self.verdict() {
                Some(verdict) => return verdict.clone(),
                None => self.step(catch, &mut |_, _| {}),
            }
        }
    }
}

/// Creates a player at the start of a capsule of the machine `M`.
///
/// # Errors
///
/// If the capsule records another machine, or `M` has changed its structure.
pub fn player<M: Recordable>(capsule: Capsule) -> Result<Box<dyn Player>, CapsuleError> {
    if capsule.header().machine != M::NAME {
        return Err(CapsuleError::Machine(capsule.header().machine.clone()));
    }
    let (mut machine, rest) = take::<M>(capsule.body()).ok_or(CapsuleError::Layout)?;
    let offset = capsule.body().len() - rest.len();
    // The encoding has no field names, so the state of another build may decode by accident.
    let mut encoded = Vec::with_capacity(offset);
    append(&machine, &mut encoded);
    if encoded != capsule.body()[..offset] {
        return Err(CapsuleError::Layout);
    }
    let key_results = KeyResults::replaying();
    machine.attach(&(Arc::clone(&key_results) as Arc<dyn Tape>));
    let capsule = Arc::new(capsule);
    Ok(Box::new(Replay { capsule, key_results, machine, offset, steps: 0, verdict: None }))
}

#[derive(Clone)]
struct Replay<M> {
    capsule: Arc<Capsule>,
    /// Shared with forks, and refilled before each step.
    key_results: Arc<KeyResults>,
    machine: M,
    /// The position of the next step in the capsule's body.
    offset: usize,
    steps: u64,
    verdict: Option<Verdict>,
}

impl<M: Recordable> Replay<M> {
    /// Compares the step that has just run with the recording. `result` is its panic, or whether
    /// its effects were the recorded ones.
    fn judge(&self, result: Result<bool, String>) -> Option<Verdict> {
        let header = self.capsule.header();
        let ending = (self.steps >= header.steps).then_some(&header.ending);
        let difference = match (result, ending) {
            (Ok(true), None) => return None,
            (Ok(true), Some(Ending::State(state))) if fingerprint(&self.machine) == *state => {
                return Some(Verdict::Same);
            }
            (Err(panic), Some(Ending::Panic(recorded))) if panic.starts_with(recorded) => {
                return Some(Verdict::Panic(panic));
            }
            (Err(panic), _) => format!("it panics in a way that was not recorded: {panic}"),
            (Ok(_), Some(Ending::Panic(recorded))) => format!(
                "the recorded panic does not recur, so it was fixed or occurred in the host: \
                 {recorded}"
            ),
            (Ok(false), _) => "its effects are not the recorded ones".to_owned(),
            (Ok(true), Some(Ending::State(_))) => {
                "all effects were the recorded ones, but the final state is not".to_owned()
            }
        };
        Some(Verdict::Differs(difference))
    }
}

impl<M: Recordable> Player for Replay<M> {
    fn step(&mut self, catch: Catch, observe: &mut dyn FnMut(&Cx, Observed<'_>)) {
        if self.verdict.is_some() {
            return;
        }
        self.steps += 1;
        let body = self.capsule.body();
        let Some(((head, input, tail), rest)) =
            take::<(StepHead, Input<M>, StepTail<'_>)>(&body[self.offset..])
        else {
            let why = "its input has a different structure in this build";
            self.verdict = Some(Verdict::Differs(why.to_owned()));
            return;
        };
        self.offset = body.len() - rest.len();
        *self.key_results.bytes() = tail.key_results.iter().copied().collect();
        let StepHead { now, wall, entropy, check } = head;
        let cx = Cx { me: self.capsule.header().node, now, wall, entropy };
        let observed = match &input {
            Input::Start => Observed::Start,
            Input::Message { from, message } => Observed::Received(*from, message),
            Input::Command(command) => Observed::Command(command),
            Input::Link { peer, up } => Observed::Link(*peer, *up),
            Input::Tick => Observed::Tick,
        };
        observe(&cx, observed);
        let mut observer = on_effect(|effect: Effect<M>| match &effect {
            Effect::Persist(record) => observe(&cx, Observed::Persisted(record)),
            Effect::Send { to, message, .. } => observe(&cx, Observed::Sent(*to, message)),
            Effect::Emit { event, .. } => observe(&cx, Observed::Emitted(event)),
            _ => {}
        });
        let (mut digest, mut input) = (Digest::new(&mut observer), Some(input));
        let result = catch(&mut || {
            let input = input.take().expect("a step runs once");
            quorate_machine::step(&mut self.machine, cx, input, check, &mut digest);
        });
        self.verdict = self.judge(result.map(|()| digest.finish() == tail.effects));
    }

    fn steps(&self) -> u64 {
        self.steps
    }

    fn verdict(&self) -> Option<&Verdict> {
        self.verdict.as_ref()
    }

    fn describe(&self) -> Vec<(&'static str, String)> {
        self.machine.describe()
    }

    fn fork(&self) -> Box<dyn Player> {
        Box::new(self.clone())
    }
}
