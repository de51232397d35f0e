//! A test harness for state machines of any kind, with a clock, links and disks. It records a
//! transcript of all steps.
//!
//! Each line is one step: the time, the node, the input (`←B` for a message from B, `timer`, or a
//! host command), and after the colon the effects, in order. A message (`→ B`) or event (`emits`)
//! is released once the records that the machine `persists` are durable. `⇒ B` and `emits at once`
//! do not wait for that. Effects that a test declares routine are counted instead of shown.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use quorate_core::identity::Identity;
use quorate_core::machine::{Cx, Effect, Input, Machine, NodeId, Time, WallTime};

use crate::brief::{Brief, START_MS, name};

/// The latency of a message, in milliseconds.
pub(crate) const LATENCY_MS: u64 = 10;

/// 2⁶⁴ divided by the golden ratio. Multiplying by it scatters similar numbers, for machines that
/// use their entropy without hashing it.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// The column at which transcript lines are wrapped.
const COLUMNS: usize = 140;

pub(crate) type Message<H> = <<H as Host>::Machine as Machine>::Message;
pub(crate) type Record<H> = <<H as Host>::Machine as Machine>::Record;
pub(crate) type Command<H> = <<H as Host>::Machine as Machine>::Command;
pub(crate) type Event<H> = <<H as Host>::Machine as Machine>::Event;

/// The test host for one kind of machine, with custom formatting for values that [`Brief`] would
/// not make readable.
pub(crate) trait Host: Sized + 'static {
    type Machine: Machine<Message: Debug, Record: Debug, Command: Debug, Event: Debug>;

    /// Creates the machine of node `n`, before any record is restored.
    fn machine(&self, n: usize, identities: &[Identity]) -> Self::Machine;

    /// Handles an event that node `n` has emitted.
    fn serve(stage: &mut Stage<Self>, n: usize, event: Event<Self>);

    fn message(brief: &mut Brief, message: &Message<Self>) -> String {
        brief.of(message)
    }
    fn record(brief: &mut Brief, record: &Record<Self>) -> String {
        brief.of(record)
    }
    fn command(brief: &mut Brief, command: &Command<Self>) -> String {
        brief.of(command)
    }
    fn event(brief: &mut Brief, event: &Event<Self>) -> String {
        brief.of(event)
    }
}

type Action<H> = Box<dyn FnOnce(&mut Stage<H>)>;

/// A hook that may modify a message between two nodes. Returns whether the message is delivered.
type MessageHook<H> = fn(usize, usize, &mut Message<H>) -> bool;

/// One node's process and disk.
pub(crate) struct Seat<H: Host> {
    /// The running machine, or `None` while the node is down.
    machine: Option<H::Machine>,
    pub(crate) disk: Vec<Record<H>>,
    /// How far the node's wall clock is ahead, in milliseconds.
    pub(crate) ahead_ms: u64,
    incarnation: u64,
    /// The time of the node's last step, and the number of its earlier steps at that time.
    steps: (Time, u64),
}

pub(crate) struct Stage<H: Host> {
    pub(crate) host: H,
    pub(crate) seats: Vec<Seat<H>>,
    /// The nodes' identities, sorted by ID, so that anything sorted by ID reads A, B, C.
    pub(crate) identities: Vec<Identity>,
    pub(crate) now: Time,
    pub(crate) message_hook: MessageHook<H>,
    links: BTreeSet<(usize, usize)>,
    due: BTreeMap<(Time, u64), Action<H>>,
    scheduled_count: u64,
    /// The transcript, or `None` before the first narration.
    lines: Option<Vec<String>>,
    brief: Brief,
    routine: Vec<&'static str>,
    /// The nodes whose steps are shown. Other nodes' effects are only counted.
    shown: Vec<usize>,
    /// The routine effects counted since the last narration, and the time of the latest.
    counted: (BTreeMap<String, u64>, Time),
    /// The last step that was shown, without its time.
    last: String,
}

impl<H: Host> Stage<H> {
    /// Creates `count` started machines without links. Nothing is recorded before the first
    /// narration.
    pub(crate) fn new(host: H, count: usize) -> Stage<H> {
        let seed = |n: usize| Identity::from_seed([n as u8 + 1; 32]);
        let mut identities: Vec<Identity> = (0..count).map(seed).collect();
        identities.sort_by_key(Identity::id);
        let steps = (Time::ZERO, 0);
        let seat = |_| Seat { machine: None, disk: Vec::new(), ahead_ms: 0, incarnation: 0, steps };
        let mut stage = Stage {
            host,
            seats: (0..count).map(seat).collect(),
            brief: Brief::new(identities.iter().map(Identity::id).collect()),
            identities,
            now: Time::ZERO,
            message_hook: |_, _, _| true,
            links: BTreeSet::new(),
            due: BTreeMap::new(),
            scheduled_count: 0,
            lines: None,
            routine: Vec::new(),
            shown: (0..count).collect(),
            counted: (BTreeMap::new(), Time::ZERO),
            last: String::new(),
        };
        (0..count).for_each(|n| stage.start(n));
        stage
    }

    pub(crate) fn id(&self, n: usize) -> NodeId {
        self.brief.words.names[n]
    }

    pub(crate) fn seat_of(&self, id: NodeId) -> usize {
        self.brief
            .words
            .names
            .iter()
            .position(|other| *other == id)
            .expect("the node is on this stage")
    }

    pub(crate) fn all(&self) -> std::ops::Range<usize> {
        0..self.seats.len()
    }

    pub(crate) fn machine(&self, n: usize) -> &H::Machine {
        self.seats[n].machine.as_ref().expect("the node is running")
    }

    pub(crate) fn is_up(&self, n: usize) -> bool {
        self.seats[n].machine.is_some()
    }

    pub(crate) fn are_linked(&self, a: usize, b: usize) -> bool {
        self.links.contains(&(a.min(b), a.max(b)))
    }

    pub(crate) fn wall(&self) -> WallTime {
        WallTime(START_MS + self.now.0 / 1_000)
    }

    /// From now on, counts effects that start with one of these words instead of showing them.
    pub(crate) fn count(&mut self, routine: &[&'static str]) {
        self.routine.extend(routine);
    }

    /// From now on, shows effects that start with one of these words again.
    pub(crate) fn show(&mut self, words: &[&'static str]) {
        self.routine.retain(|word| !words.contains(word));
    }

    /// From now on, shows only these nodes' steps, and counts the others' effects.
    pub(crate) fn follow(&mut self, nodes: &[usize]) {
        self.shown = nodes.to_vec();
    }

    /// Adds a line of narration. The first one starts the transcript.
    pub(crate) fn say(&mut self, sentence: &str) {
        if self.lines.is_none() {
            (self.lines, self.brief.origin) = (Some(Vec::new()), self.now);
        }
        self.sum_up();
        self.write(format!("\n{sentence}"));
    }

    /// Records an observation of node `n`'s state.
    pub(crate) fn note(&mut self, n: usize, what: &str, value: &impl Debug) {
        let value = self.brief.of(value);
        self.line(n, &format!("{what} {value}"));
    }

    pub(crate) fn transcript(mut self) -> String {
        self.sum_up();
        self.lines.into_iter().flatten().map(|line| line + "\n").collect()
    }

    /// Starts or restarts node `n` from the records on its disk.
    pub(crate) fn start(&mut self, n: usize) {
        self.stop(n);
        let mut machine = self.host.machine(n, &self.identities);
        self.seats[n].disk.iter().for_each(|record| machine.restore(record.clone()));
        self.seats[n].machine = Some(machine);
        self.step(n, "starts", true, Input::Start);
    }

    /// Stops node `n` and closes its links.
    pub(crate) fn stop(&mut self, n: usize) {
        self.seats[n].machine = None;
        self.seats[n].incarnation += 1;
        self.isolate(n);
    }

    pub(crate) fn isolate(&mut self, n: usize) {
        self.all().for_each(|other| self.unlink(n, other));
    }

    pub(crate) fn link(&mut self, a: usize, b: usize) {
        if a != b && self.is_up(a) && self.is_up(b) && self.links.insert((a.min(b), a.max(b))) {
            self.notify_link(a, b, true);
        }
    }

    pub(crate) fn link_all(&mut self) {
        self.all().for_each(|a| self.all().for_each(|b| self.link(a, b)));
    }

    pub(crate) fn unlink(&mut self, a: usize, b: usize) {
        if self.links.remove(&(a.min(b), a.max(b))) {
            self.notify_link(a, b, false);
        }
    }

    fn notify_link(&mut self, a: usize, b: usize, up: bool) {
        for (n, other) in [(a, b), (b, a)] {
            let cause =
                format!("{} {}", if up { "linked to" } else { "disconnected from" }, name(other));
            self.step(n, &cause, false, Input::Link { peer: self.id(other), up });
        }
    }

    /// Delivers a command, which is shown even if it has no effects.
    pub(crate) fn ask(&mut self, n: usize, command: Command<H>) {
        let cause = H::command(&mut self.brief, &command);
        self.step(n, &cause, true, Input::Command(command));
    }

    /// Delivers a host's reply after a delay, unless the node has stopped or restarted. The reply
    /// is shown only if it has effects.
    pub(crate) fn answer(&mut self, n: usize, after_ms: u64, command: Command<H>) {
        let life = self.seats[n].incarnation;
        self.later(after_ms, move |stage| {
            if stage.seats[n].incarnation == life {
                let cause = H::command(&mut stage.brief, &command);
                stage.step(n, &cause, false, Input::Command(command));
            }
        });
    }

    pub(crate) fn later(&mut self, after_ms: u64, deed: impl FnOnce(&mut Stage<H>) + 'static) {
        self.scheduled_count += 1;
        self.due.insert((self.now.after_ms(after_ms), self.scheduled_count), Box::new(deed));
    }

    /// Runs the stage for `ms` milliseconds, delivering messages and firing timers.
    pub(crate) fn run_ms(&mut self, ms: u64) {
        let until = self.now.after_ms(ms);
        loop {
            let deed = self.due.first_key_value().map(|((at, _), _)| (*at, None));
            let timer = |n: usize| Some((self.seats[n].machine.as_ref()?.deadline()?, Some(n)));
            let next = self.all().filter_map(timer).chain(deed).min();
            let Some((at, whose)) = next.filter(|(at, _)| *at <= until) else { break };
            self.now = self.now.max(at);
            match whose {
                Some(n) => {
                    self.step(n, "timer", false, Input::Tick);
                    let next = self.machine(n).deadline();
                    assert!(
                        next.is_none_or(|at| at > self.now),
                        "a timer must not fire again at the same time"
                    );
                }
                None => self.due.pop_first().expect("an action is due").1(self),
            }
        }
        self.now = until;
    }

    /// Delivers a message, which `from` need not have sent.
    pub(crate) fn deliver(&mut self, from: usize, to: usize, message: Message<H>) {
        let input = Input::Message { from: self.id(from), message };
        self.step(to, &format!("←{}", name(from)), false, input);
    }

    fn step(&mut self, n: usize, cause: &str, always: bool, input: Input<H::Machine>) {
        let (me, now, wall) = (self.id(n), self.now, self.wall());
        let seat = &mut self.seats[n];
        let Some(machine) = &mut seat.machine else { return };
        // Derive the entropy from the time instead of a global step count, so that one extra step
        // does not change all later random choices.
        seat.steps = (now, if seat.steps.0 == now { seat.steps.1 + 1 } else { 0 });
        let mixed = ((now.0 << 20) ^ ((n as u64) << 12) ^ seat.steps.1).wrapping_mul(GOLDEN);
        let entropy = mixed ^ (mixed >> 32);
        let cx = Cx { me, now, wall: WallTime(wall.0 + seat.ahead_ms), entropy };
        let mut effects: Vec<Effect<H::Machine>> = Vec::new();
        machine.handle(cx, input, &mut effects);
        machine.check();
        if self.lines.is_some() {
            self.write_step(n, cause, always, &effects);
        }
        for effect in effects {
            match effect {
                Effect::Persist(record) => self.seats[n].disk.push(record),
                Effect::Send { to, message, .. } => self.send(n, self.seat_of(to), message),
                Effect::Emit { event, .. } => H::serve(self, n, event),
                _ => unreachable!("an unknown kind of effect"),
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, mut message: Message<H>) {
        let reaches = move |stage: &Stage<H>| from == to || stage.are_linked(from, to);
        if reaches(self) && (self.message_hook)(from, to, &mut message) {
            let life = self.seats[to].incarnation;
            // A machine's message to itself is delayed only by the disk.
            self.later(if from == to { 1 } else { LATENCY_MS }, move |stage| {
                if reaches(stage) && stage.seats[to].incarnation == life {
                    stage.deliver(from, to, message);
                }
            });
        }
    }

    fn write_step(&mut self, n: usize, cause: &str, always: bool, all: &[Effect<H::Machine>]) {
        let mut effects: Vec<(String, String)> = Vec::new();
        for effect in all {
            let (verb, text) = self.describe(n, effect);
            let word = text.split([' ', '(', ':']).next().unwrap_or_default();
            if self.routine.contains(&word) || !self.shown.contains(&n) {
                self.tally(word);
                continue;
            }
            let arrow = |verb: &str| verb.chars().next().filter(|first| !first.is_ascii());
            match effects.last_mut() {
                Some((last_verb, all)) if *last_verb == verb => *all += &format!(", {text}"),
                Some((last_verb, same))
                    if *same == text
                        && arrow(&verb).is_some()
                        && arrow(last_verb) == arrow(&verb) =>
                {
                    *last_verb += &format!(",{}", verb.trim_start_matches(['→', '⇒']));
                }
                _ => effects.push((verb, text)),
            }
        }
        if all.is_empty() && cause == "timer" {
            self.tally("idle timer");
        }
        let effects: Vec<String> =
            effects.iter().map(|(verb, text)| format!("{verb} {text}")).collect();
        if !effects.is_empty() {
            self.line(n, &format!("{cause}: {}", effects.join("; ")));
        } else if always && self.shown.contains(&n) {
            self.line(n, cause);
        }
    }

    fn describe(&mut self, n: usize, effect: &Effect<H::Machine>) -> (String, String) {
        match effect {
            Effect::Persist(record) => ("persists".to_owned(), H::record(&mut self.brief, record)),
            Effect::Send { to, message, waits } => {
                let to = self.seat_of(*to);
                let reaches = n == to || self.are_linked(n, to);
                let arrives = reaches && (self.message_hook)(n, to, &mut message.clone());
                let arrow = if *waits { '→' } else { '⇒' };
                let fate = if arrives { "" } else { "(lost)" };
                (format!("{arrow} {}{fate}", name(to)), H::message(&mut self.brief, message))
            }
            Effect::Emit { event, waits } => {
                let verb = if *waits { "emits" } else { "emits at once" };
                (verb.to_owned(), H::event(&mut self.brief, event))
            }
            _ => unreachable!("an unknown kind of effect"),
        }
    }

    fn tally(&mut self, word: &str) {
        *self.counted.0.entry(word.to_owned()).or_default() += 1;
        self.counted.1 = self.now;
    }

    fn sum_up(&mut self) {
        let counted = std::mem::take(&mut self.counted.0);
        let all: Vec<String> = counted.iter().map(|(word, n)| format!("{word} ×{n}")).collect();
        if !all.is_empty() {
            let last = self.brief.time(self.counted.1);
            self.write(format!("           (not shown, until {last}: {})", all.join(", ")));
        }
        self.last.clear();
    }

    /// Writes one line. If it repeats the previous line, appends only its time to that.
    fn line(&mut self, n: usize, text: &str) {
        let (time, text) = (self.brief.time(self.now), format!("{} {text}", name(n)));
        if text == self.last {
            let before = self.lines.as_mut().and_then(Vec::pop).unwrap_or_default();
            let again = if before.contains('—') { "," } else { " — again at" };
            return self.write(format!("{before}{again} {time}"));
        }
        self.write(format!("{time:>10} {text}"));
        self.last = text;
    }

    fn write(&mut self, mut line: String) {
        let Some(lines) = &mut self.lines else { return };
        let mut broken = String::new();
        // If the text is already wrapped, measure only its last line.
        if let Some(at) = line.rfind('\n') {
            broken = line.drain(..=at).collect();
        }
        while let Some((end, _)) = line.char_indices().nth(COLUMNS)
            && let Some(at) = line[..end].rfind(' ').filter(|at| *at > 16)
        {
            broken += &format!("{}\n", &line[..at]);
            line = format!("{:14}{}", "", &line[at..]);
        }
        lines.push(broken + &line);
    }
}
