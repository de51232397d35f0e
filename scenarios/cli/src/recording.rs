//! Presents a capsule of the flight recorder as a simulated run.
//!
//! Node 0 is the recorded one. Its peers are known only from their messages, so a received message
//! is shown as sent at the moment of its arrival, and a sent message has no delivery.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Write};
use std::hash::{Hash, Hasher};
use std::ops::Range;

use quorate_capsule::{Capsule, Ending, Header, MAGIC, Observed, Player, Verdict};
use quorate_core::machine::{Cx, NodeId};
use quorate_sim::cursor::Position;
use quorate_sim::picture::Caption;
use quorate_sim::trace::{TraceEvent, TraceHasher, What};
use quorate_sim::trial::{Keep, Walk};
use quorate_sim::{About, Failure, FailureKind, Outcome, SimTime, States, panics};
use quorate_sim_cli::{Recording, RecordingFormat};

pub(crate) const FORMAT: RecordingFormat = RecordingFormat { magic: MAGIC, open };

/// Number of steps between the saved positions from which the cursor moves backwards.
const SAVE_EVERY: u64 = 1_024;
/// Number of final steps in a diagram.
const DRAWN_STEPS: u64 = 20_000;
/// Number of final steps in a trace or ShiViz log.
const TRACED_STEPS: u64 = 200_000;
/// Length at which the text of an event is truncated, in bytes.
const MAX_TEXT_BYTES: usize = 1_000;

/// A position in the replay.
struct Point {
    player: Box<dyn Player>,
    events: u64,
    time: SimTime,
    hasher: TraceHasher,
    /// The context of the first step.
    first: Option<Cx>,
    /// The nodes seen so far, numbered in order of appearance.
    nodes: BTreeMap<NodeId, usize>,
}

impl Point {
    fn fork(&self) -> Point {
        let (player, hasher, nodes) = (self.player.fork(), self.hasher.clone(), self.nodes.clone());
        Point { player, hasher, nodes, ..*self }
    }

    fn is_done(&self) -> bool {
        self.player.verdict().is_some()
    }

    /// Runs one step, and appends its events to `trace`.
    fn step(&mut self, mut trace: Option<&mut Vec<TraceEvent>>) {
        let Point { player, events, time, hasher, first, nodes } = self;
        player.step(panics::catch, &mut |cx, observed| {
            *time = SimTime(cx.now.since_us(first.get_or_insert(*cx).now));
            let (what, peer, subject) = classify(observed);
            let next = nodes.len();
            let peer = peer.map(|peer| *nodes.entry(peer).or_insert(next));
            let mut add = |what: What, node: Option<usize>, peer: Option<usize>, about| {
                (*time, what, node, peer).hash(hasher);
                if let Some(trace) = &mut trace {
                    let (number, time, hash) = (*events, *time, hasher.finish());
                    let detail = truncated(subject);
                    trace.push(TraceEvent { number, time, what, node, peer, about, detail, hash });
                }
                *events += 1;
                *events - 1
            };
            let mut about = About::Nothing;
            if what == What::Deliver && peer != Some(0) {
                about = About::Message(add(What::Send, peer, Some(0), About::Nothing));
            }
            add(what, Some(0), peer, about);
        });
    }

    fn describe(&self) -> Vec<(&'static str, String)> {
        // A step that panicked may have left the state inconsistent.
        let mut lines = Vec::new();
        let described = panics::catch(&mut || lines = self.player.describe());
        described.map_or_else(|panic| vec![("unreadable", panic)], |()| lines)
    }
}

/// Text whose `Debug` form has no quotes.
struct Plain(&'static str);

impl Debug for Plain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

fn classify(observed: Observed<'_>) -> (What, Option<NodeId>, &dyn Debug) {
    match observed {
        Observed::Start => (What::Start, None, &Plain("the state restored from its disk")),
        Observed::Received(from, message) => (What::Deliver, Some(from), message),
        Observed::Command(command) => (What::Command, None, command),
        Observed::Link(peer, true) => (What::Link, Some(peer), &Plain("up")),
        Observed::Link(peer, false) => (What::Link, Some(peer), &Plain("down")),
        Observed::Tick => (What::Tick, None, &Plain("")),
        Observed::Persisted(record) => (What::Persist, None, record),
        Observed::Sent(to, message) => (What::Send, Some(to), message),
        Observed::Emitted(event) => (What::Emit, None, event),
    }
}

/// Formats `subject`, and stops at [`MAX_TEXT_BYTES`], because it may hold megabytes.
fn truncated(subject: &dyn Debug) -> String {
    struct Limited(String);
    impl Write for Limited {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let fits = text.floor_char_boundary(MAX_TEXT_BYTES - self.0.len());
            self.0.push_str(&text[..fits]);
            if fits == text.len() { Ok(()) } else { Err(fmt::Error) }
        }
    }
    let mut text = Limited(String::new());
    if write!(text, "{subject:?}").is_err() {
        text.0.push('…');
    }
    text.0
}

struct Cursor {
    header: Header,
    /// The position after each multiple of [`SAVE_EVERY`] steps.
    saved: Vec<Point>,
    now: Point,
    end: Point,
    failure: Option<Failure>,
}

/// Replays the whole capsule once, to find its nodes and its verdict.
fn open(file: Vec<u8>) -> Result<Box<dyn Recording>, String> {
    let capsule = Capsule::read(file).map_err(|error| error.to_string())?;
    let header = capsule.header().clone();
    let player = quorate_capsule::open(capsule).map_err(|error| error.to_string())?;
    let (hasher, nodes) = (TraceHasher::new(0), BTreeMap::from([(header.node, 0)]));
    let now = Point { player, events: 0, time: SimTime::ZERO, hasher, first: None, nodes };
    let (mut end, mut saved) = (now.fork(), Vec::new());
    while !end.is_done() {
        if end.player.steps().is_multiple_of(SAVE_EVERY) {
            saved.push(end.fork());
        }
        end.step(None);
    }
    let failure = match end.player.verdict() {
        Some(Verdict::Same) | None => None,
        Some(Verdict::Panic(panic)) => {
            Some((FailureKind::Panic, format!("reproduced the recorded panic: {panic}")))
        }
        Some(Verdict::Differs(how)) => {
            Some((FailureKind::Invariant, format!("this step differs from the recording: {how}")))
        }
    };
    let (step, time) = (end.player.steps(), end.time);
    let failure = failure.map(|(kind, reason)| Failure { step, time, node: Some(0), kind, reason });
    Ok(Box::new(Cursor { header, saved, now, end, failure }))
}

impl Cursor {
    /// Returns the last saved position that satisfies `is_early`, or else the start.
    fn resume(&self, is_early: impl Fn(&Point) -> bool) -> Point {
        self.saved[self.saved.partition_point(is_early).saturating_sub(1)].fork()
    }

    fn at_step(&self, step: u64) -> Point {
        let mut point = self.resume(|point| point.player.steps() <= step);
        while point.player.steps() < step && !point.is_done() {
            point.step(None);
        }
        point
    }
}

impl Recording for Cursor {
    fn caption(&self) -> Caption {
        let Header { release, node, discarded, steps, ending, .. } = &self.header;
        let cause = match ending {
            Ending::State(_) => "a capture",
            Ending::Panic(_) => "a panic",
        };
        let began = self.end.first.map_or(0, |cx| cx.wall.0);
        let mut about = format!(
            "{steps} steps of {} (Quorate {release}), from Unix time {}.{:03} until {cause}",
            node.short(),
            began / 1_000,
            began % 1_000,
        );
        if *discarded > 0 {
            about += &format!("; {discarded} earlier steps were discarded");
        }
        if *steps > DRAWN_STEPS {
            about += &format!(
                "; a diagram shows the last {DRAWN_STEPS} steps, a trace the last {TRACED_STEPS}"
            );
        }
        let mut names = vec![String::new(); self.nodes()];
        for (id, number) in &self.end.nodes {
            names[*number] = format!("node {number} ({})", id.short());
        }
        Caption { scenario: "flight recorder".to_owned(), about, replay: String::new(), names }
    }

    fn outcome(&self, keep: Keep) -> Outcome {
        let steps = self.end.player.steps();
        let (shown, mut states) = match keep {
            Keep::Outcome => (0, None),
            Keep::Events => (TRACED_STEPS, None),
            Keep::States => (DRAWN_STEPS, Some(States::default())),
        };
        let (mut point, mut trace) = (self.at_step(steps.saturating_sub(shown)), Vec::new());
        while !point.is_done() {
            let before = trace.len();
            point.step(Some(&mut trace));
            let input = trace[before..].iter().find(|event| event.what.begins_step());
            if let (Some(states), Some(input)) = (&mut states, input) {
                states.record(input.number, 0, &point.describe());
            }
        }
        let count = |what| {
            trace.iter().filter(|event| (event.what, event.node) == (what, Some(0))).count() as u64
        };
        Outcome {
            seed: 0,
            trace_hash: self.end.hasher.finish(),
            steps,
            sent: count(What::Send),
            delivered: count(What::Deliver),
            dropped: 0,
            duplicated: 0,
            faults: BTreeMap::new(),
            marks: BTreeMap::new(),
            time: self.end.time,
            excused: None,
            result: self.failure.clone().map_or(Ok(()), Err),
            trace: Some(trace),
            states,
        }
    }

    fn verdict(&self) -> &'static str {
        match &self.failure {
            None => "same",
            Some(failure) if failure.kind == FailureKind::Panic => "panic",
            Some(_) => "differs",
        }
    }
}

impl Walk for Cursor {
    fn place(&self) -> Position {
        Position { step: self.now.player.steps(), event: self.now.events, time: self.now.time }
    }

    fn seek(&mut self, step: u64) {
        self.now = self.at_step(step);
    }

    fn forward(&mut self, steps: u64) {
        self.seek(self.now.player.steps().saturating_add(steps));
    }

    fn back(&mut self, steps: u64) {
        self.seek(self.now.player.steps().saturating_sub(steps));
    }

    fn next_at(&mut self, node: usize) -> bool {
        let has_step = node == 0 && !self.done();
        if has_step {
            self.now.step(None);
        }
        has_step
    }

    fn finish(&mut self) {
        self.now = self.end.fork();
    }

    fn events(&self, numbers: Range<u64>) -> Vec<TraceEvent> {
        let (mut point, mut trace) =
            (self.resume(|point| point.events <= numbers.start), Vec::new());
        while point.events < numbers.end && !point.is_done() {
            point.step(Some(&mut trace));
        }
        trace.retain(|event| numbers.contains(&event.number));
        trace
    }

    fn nodes(&self) -> usize {
        self.end.nodes.len()
    }

    fn describe(&self, node: usize) -> String {
        if node != 0 {
            return format!("node {node} was not recorded");
        }
        let lines = self.now.describe().into_iter();
        let lines = lines.map(|(label, text)| format!("\n    {label:<10} {text}"));
        format!("node 0:{}", lines.collect::<String>())
    }

    fn trace_hash(&self) -> u64 {
        self.now.hasher.finish()
    }

    fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref().filter(|_| self.done())
    }

    fn done(&self) -> bool {
        self.now.is_done()
    }

    fn success(&self) -> &'static str {
        "the replay arrived at the recorded state, with the recorded effects"
    }
}
