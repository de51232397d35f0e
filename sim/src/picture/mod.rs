//! Renders a recorded run as a self-contained, interactive HTML page.
//!
//! The page is a space-time diagram: each node is a line, and each message an arrow from its send
//! to its delivery or loss. [`html`] serializes the run as columns of numbers (`PageData`) and embeds it
//! in a page assembled from the files in this directory: `page.html`, `page.css` and the scripts,
//! which have no dependencies. This module precomputes the duration of each fault (`bands`), the
//! failing event, and how much event text fits.

mod bands;

use quorate_machine::sorted::SortedMap;
use serde::Serialize;

use crate::outcome::{Failure, FailureKind, Outcome};
use crate::picture::bands::{Band, bands};
use crate::recording::{About, StateChange, States};
use crate::trace::{TraceEvent, What};

/// Maximum number of events on a page. A longer recording shows only its last events.
pub const PICTURE_EVENTS_MAX: usize = 150_000;
/// Budget for event texts on a page, in bytes. Beyond it, texts are truncated, with priority given
/// to later events.
pub const PICTURE_TEXT_MAX: usize = 6 << 20;
/// Maximum length of any event text, in bytes.
const LONG_TEXT_MAX: usize = 4_000;
/// Length in bytes to which event texts are truncated once the budget is spent.
const SHORT_TEXT_MAX: usize = 30;

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPTS: [&str; 5] = [
    include_str!("run.js"),
    include_str!("view.js"),
    include_str!("draw.js"),
    include_str!("panel.js"),
    include_str!("page.js"),
];

/// Information about a run that the page shows in addition to the recording.
#[derive(Clone, Debug, Default)]
pub struct Caption {
    /// The scenario's name.
    pub scenario: String,
    /// A description of what the scenario tests.
    pub about: String,
    /// The command that replays the run.
    pub replay: String,
    /// The nodes' names. A node without one is shown by its number.
    pub names: Vec<String>,
}

/// Renders a recorded run as an HTML page. It also shows node states if [they were
/// recorded](crate::Sim::keep_states).
#[must_use]
pub fn html(outcome: &Outcome, caption: &Caption) -> String {
    let title = format!("{} seed {}", caption.scenario, outcome.seed);
    render(&PageData::of(outcome, caption), &title)
}

/// Like [`html`], for the replay of a production run, which has no seed.
#[must_use]
pub fn html_without_seed(outcome: &Outcome, caption: &Caption) -> String {
    render(&PageData { seed: String::new(), ..PageData::of(outcome, caption) }, &caption.scenario)
}

fn render(data: &PageData<'_>, title: &str) -> String {
    // In JSON, `<` occurs only inside strings, where it can be escaped. Then no text can close the
    // script element.
    let run = serde_json::to_string(data).unwrap_or_default();
    let run = run.replace('<', "\\u003c");
    let title = escaped(title);
    let mut page = String::with_capacity(run.len() + (128 << 10));
    for part in PAGE.split("<!--") {
        match part.split_once("-->") {
            None => page += part,
            Some((mark, rest)) => {
                match mark {
                    "title" => page += &title,
                    "style" => page += STYLE,
                    "run" => page += &run,
                    "scripts" => SCRIPTS.iter().for_each(|script| page += script),
                    mark => unreachable!("unknown placeholder `{mark}` in page.html"),
                }
                page += rest;
            }
        }
    }
    page
}

/// Escapes `text` for HTML.
#[must_use]
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Returns a message's kind from its `Debug` text: the first word, plus the second if the first
/// only wraps it, as in `Sync(Reply { … })`. An envelope with a `body` field has the kind of its
/// body.
#[must_use]
pub fn kind_of(text: &str) -> String {
    let text = contents(text);
    let first_word = |text: &str| {
        let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
        (text[..end].to_owned(), end)
    };
    let (first, end) = first_word(text);
    let inner = text[end..].strip_prefix('(').map_or_default(|inner| first_word(inner).0);
    if inner.starts_with(char::is_uppercase) && inner != first && inner != "None" {
        return format!("{first} {inner}");
    }
    if first.is_empty() { "message".to_owned() } else { first }
}

/// Returns the text from an envelope's `body` field on, or all of `text` if it has no such field.
fn contents(text: &str) -> &str {
    let names = |name: &str| name.chars().all(char::is_alphanumeric);
    let fields = text.split_once(" { ").filter(|(name, _)| names(name));
    let Some((before, body)) = fields.and_then(|(_, fields)| fields.split_once("body: ")) else {
        return text;
    };
    let count = |any: [char; 3]| before.matches(any).count();
    let outermost = count(['(', '[', '{']) == count([')', ']', '}']);
    if outermost && (before.is_empty() || before.ends_with(", ")) { body } else { text }
}

/// Returns the index of the event at which the run failed, or `None` if a check at the end of the
/// run failed.
#[must_use]
pub fn failing_event(events: &[TraceEvent], failure: &Failure) -> Option<usize> {
    let node = failure.node?;
    let reported = failure.kind == FailureKind::Reported;
    let acts = |what: What| match what {
        What::Emit | What::Op | What::Crash | What::Start => reported,
        what => what.begins_step() && !reported,
    };
    let at = events.iter().rposition(|event| {
        let starts = event.what == What::Start;
        event.node == Some(node) && (acts(event.what) || starts)
    });
    at.or_else(|| events.len().checked_sub(1))
}

/// A run in the format that the page's scripts read. Events are stored as columns, by index; -1
/// means none.
#[derive(Serialize)]
struct PageData<'a> {
    scenario: &'a str,
    about: &'a str,
    replay: &'a str,
    seed: String,
    hash: String,
    failure: Option<String>,
    /// Index of the failing event; the number of events if a final check failed, and -1 if the run
    /// passed.
    failed_at: i64,
    nodes: Vec<String>,
    /// Notes about data that the page omits.
    notes: Vec<String>,
    /// The trace number of the first event shown.
    first: u64,
    whats: Vec<String>,
    /// Time since the previous event, in microseconds.
    time: Vec<u64>,
    what: Vec<u8>,
    node: Vec<i32>,
    peer: Vec<i32>,
    text: Vec<u32>,
    /// Index of the event that sent the message concerned; for a send, its own index.
    message: Vec<i32>,
    /// For a send, the index of the message's kind in `kinds`.
    kind: Vec<i32>,
    kinds: Vec<String>,
    texts: Vec<String>,
    bands: Vec<Band>,
    labels: &'a [&'static str],
    values: &'a [String],
    /// State changes, as consecutive groups of event index, node, label and value.
    states: Vec<i64>,
}

/// All event kinds, indexed by their discriminant.
const EVENT_KINDS: [What; 18] = [
    What::Send,
    What::Drop,
    What::Duplicate,
    What::Deliver,
    What::Tick,
    What::Command,
    What::Link,
    What::Connect,
    What::Persist,
    What::Sync,
    What::Forget,
    What::Emit,
    What::Start,
    What::Crash,
    What::Op,
    What::Fault,
    What::Undo,
    What::Heal,
];

impl<'a> PageData<'a> {
    fn of(outcome: &'a Outcome, caption: &'a Caption) -> PageData<'a> {
        let all = outcome.trace.as_deref().unwrap_or_default();
        let skipped = all.len().saturating_sub(PICTURE_EVENTS_MAX);
        let events = &all[skipped..];
        let first = events.first().map_or(0, |event| event.number);
        let states = outcome.states.as_ref();
        let count = all.iter().filter_map(|event| event.node).max().map_or(0, |node| node + 1);
        let named = |node: usize| {
            caption.names.get(node).cloned().unwrap_or_else(|| format!("node {node}"))
        };
        let mut run = PageData {
            scenario: &caption.scenario,
            about: &caption.about,
            replay: &caption.replay,
            seed: outcome.seed.to_string(),
            hash: format!("{:016x}", outcome.trace_hash),
            failure: outcome.result.as_ref().err().map(Failure::to_string),
            failed_at: -1,
            nodes: (0..count.max(caption.names.len())).map(named).collect(),
            notes: notes(outcome, skipped),
            first,
            whats: EVENT_KINDS.iter().map(|what| format!("{what:?}")).collect(),
            time: Vec::with_capacity(events.len()),
            what: events.iter().map(|event| event.what as u8).collect(),
            node: events.iter().map(|event| index_or_none(event.node)).collect(),
            peer: events.iter().map(|event| index_or_none(event.peer)).collect(),
            text: Vec::new(),
            message: Vec::with_capacity(events.len()),
            kind: Vec::with_capacity(events.len()),
            kinds: Vec::new(),
            texts: Vec::new(),
            bands: bands(all, skipped),
            labels: states.map_or(&[], |states| &states.labels),
            values: states.map_or(&[], |states| &states.values),
            states: states.map_or_default(|states| flat(states, first)),
        };
        if let Err(failure) = &outcome.result {
            run.failed_at = failing_event(events, failure).unwrap_or(events.len()) as i64;
        }
        run.columns(events, first);
        run.texts(events);
        run
    }

    fn columns(&mut self, events: &[TraceEvent], first: u64) {
        let mut kind_ids: SortedMap<String, i32> = SortedMap::new();
        let mut before = 0;
        for (index, event) in events.iter().enumerate() {
            self.time.push(event.time.0 - before);
            before = event.time.0;
            let (mut message, mut kind) = (-1, -1);
            if event.what == What::Send {
                message = index as i32;
                kind = *kind_ids.entry(kind_of(&event.detail)).or_insert_with_key(|name| {
                    self.kinds.push(name.clone());
                    self.kinds.len() as i32 - 1
                });
            } else if let About::Message(sent) = event.about
                && sent >= first
            {
                message = (sent - first) as i32;
            }
            self.message.push(message);
            self.kind.push(kind);
        }
    }

    /// Stores the deduplicated event texts. Later events use the budget first, because they are
    /// closest to the failure.
    fn texts(&mut self, events: &[TraceEvent]) {
        let mut text_ids: SortedMap<&str, u32> = SortedMap::new();
        let (mut room, mut cut) = (PICTURE_TEXT_MAX, 0);
        self.text = vec![0; events.len()];
        for (index, event) in events.iter().enumerate().rev() {
            self.text[index] = *text_ids.entry(&event.detail).or_insert_with_key(|detail| {
                let most = if room > 0 { LONG_TEXT_MAX } else { SHORT_TEXT_MAX };
                cut += u32::from(detail.len() > most && most == SHORT_TEXT_MAX);
                let text = shortened(detail, most);
                room = room.saturating_sub(text.len());
                self.texts.push(text);
                self.texts.len() as u32 - 1
            });
        }
        if cut > 0 {
            self.notes.push(format!(
                "{cut} texts of earlier events are truncated to limit the page size"
            ));
        }
    }
}

fn notes(outcome: &Outcome, skipped: usize) -> Vec<String> {
    let mut notes = Vec::new();
    match &outcome.trace {
        None => notes.push("the run was not recorded".to_owned()),
        Some(trace) if trace.len() >= crate::trace::RECORDED_EVENTS_MAX => {
            notes.push("the recording reached its event limit before the run ended".to_owned());
        }
        Some(_) => {}
    }
    if skipped > 0 {
        notes.push(format!("the first {skipped} events are not shown"));
    }
    if let Some(ended) = outcome.states.as_ref().and_then(|states| states.ended) {
        notes.push(format!(
            "states are recorded only up to event {ended}, where they reached the size limit"
        ));
    }
    notes
}

fn index_or_none(node: Option<usize>) -> i32 {
    node.map_or(-1, |node| node as i32)
}

/// Truncates `text` to at most `most` bytes, and appends the number of bytes removed.
fn shortened(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(most);
    format!("{}… ({} bytes more)", &text[..end], text.len() - end)
}

/// Flattens the state changes into numbers. Changes before the first event shown get the index -1.
fn flat(states: &States, first: u64) -> Vec<i64> {
    let numbers = |change: &StateChange| {
        let value = change.value.map_or(-1, |value| value as i64);
        let index = change.event as i64 - first as i64;
        [index.max(-1), change.node as i64, change.label as i64, value]
    };
    states.changes.iter().flat_map(numbers).collect()
}

#[cfg(test)]
mod tests {
    use quorate_machine::{Cx, Effects, Input, Machine, Never, Time};

    use super::*;
    use crate::{Plan, SimTime, System, many};

    #[test]
    fn every_kind_has_its_number() {
        assert!(EVENT_KINDS.iter().enumerate().all(|(place, what)| *what as usize == place));
    }

    #[test]
    fn a_kind_is_the_first_word_and_what_it_wraps() {
        assert_eq!(kind_of("Ping { nonce: 3 }"), "Ping");
        assert_eq!(kind_of("Sync(Reply { to: 1 })"), "Sync Reply");
        assert_eq!(kind_of("News(News { run: [] })"), "News");
        assert_eq!(kind_of("Say(5)"), "Say");
        let envelope = "Message { cluster: ClusterId([7]), body: Log(Prepare { last: 3 }) }";
        assert_eq!(kind_of(envelope), "Log Prepare");
        assert_eq!(kind_of("Message { body: Hello, to: 3 }"), "Hello");
        assert_eq!(kind_of("News { of: [Item { id: 1, body: Old }] }"), "News");
        assert_eq!(kind_of("Heard(None)"), "Heard");
        assert_eq!(kind_of("[1, 2]"), "message");
        assert_eq!(kind_of(""), "message");
    }

    #[test]
    fn the_largest_page_has_its_bounds() {
        let nothing = |_: u64| (Idle, Plan::calm(SimTime::ms(1)));
        let mut outcome = many::record(&nothing, 1);
        let mut states = States::default();
        let event = |number: u64| TraceEvent {
            number,
            time: SimTime(number * 1_000),
            what: if number.is_multiple_of(2) { What::Send } else { What::Deliver },
            node: Some((number % 7) as usize),
            peer: Some(((number + 1) % 7) as usize),
            about: About::Message(number & !1),
            detail: format!("Entry {{ {} \"{}\" }}", number / 2, "\\x".repeat(400)),
            hash: 0,
        };
        let count = PICTURE_EVENTS_MAX as u64 + 1_000;
        outcome.trace = Some((0..count).map(event).collect());
        for number in 0..count {
            let lines = ["a", "b", "c"].map(|label| (label, format!("{label} {number}")));
            states.record(number, (number % 7) as usize, &lines);
        }
        assert!(states.ended.is_some());
        outcome.states = Some(states);
        let page = html(&outcome, &Caption::default());
        assert!(page.len() < 30 << 20, "{} bytes", page.len());
        for note in [
            "the first 1000 events are not shown",
            "are truncated to limit",
            "states are recorded only up to",
        ] {
            assert!(page.contains(note), "{note}");
        }
    }

    /// A cluster that does nothing.
    #[derive(Clone)]
    struct Idle;

    impl Machine for Idle {
        type Message = Never;
        type Record = ();
        type Command = ();
        type Event = ();
        fn restore(&mut self, (): ()) {}
        fn handle(&mut self, _: Cx, _: Input<Self>, _: &mut dyn Effects<Self>) {}
        fn deadline(&self) -> Option<Time> {
            None
        }
    }

    impl System for Idle {
        type Machine = Idle;
        type Op = ();
        fn nodes(&self) -> usize {
            1
        }
        fn boot(&self, _: usize) -> Idle {
            Idle
        }
    }

    #[test]
    fn texts_are_cut_between_characters() {
        assert_eq!(shortened("äöü", 3), "ä… (4 bytes more)");
        assert_eq!(shortened("äöü", 6), "äöü");
    }
}
