//! Capsules: text files that contain everything needed to reproduce a failing run.
//!
//! A seed reproduces a failure only as long as the code generates the same run from it. A capsule
//! stores the generated [`Run`], with one line per schedule element, together with the failure, the
//! trace hash and the version of the code. It is text so that it can be read, diffed and edited:
//!
//! ```text
//! quorate capsule 1
//! scenario "counters"
//! seed 17
//! draws 17
//! …
//! at 2.000000s {"Fault":{"Crash":{"node":0,"when":"Now","loses":"Drawn","down_us":50000}}}
//! at 2.010000s {"Op":{"node":0,"op":null}}
//! ```
//!
//! Each line is a key and a JSON value; an `at` line has a time before the value. A run that was
//! forked by a [`guided`](crate::explore::guided) search has one `fork` line per fork. All other
//! keys are required and may appear in any order. Empty lines and lines that start with `#` are
//! ignored. A capsule is untrusted input: its size and its numbers are bounded ([`limits`]), and it
//! is validated against its system before it runs.
//!
//! **A replay reports how closely it reproduced the run.** The [`Origin`] identifies the code that
//! wrote the capsule. With the same code, the trace must be identical. With different code, the
//! replay reports that the code changed and whether the run still fails in the same way
//! ([`Fingerprint`]).

use core::fmt;
use core::str::FromStr;
use std::fmt::Write as _;

use quorate_machine::sorted::SortedMap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::SimTime;
use crate::clock::Skew;
use crate::fingerprint::Fingerprint;
use crate::latency::Regions;
use crate::network::NetworkConditions;
use crate::outcome::{Failure, Outcome};
use crate::run::Sim;
use crate::scenario::Scenario;
use crate::schedule::{Conditions, Fork, Run, Schedule, in_order};
use crate::system::System;

pub mod limits;

/// The version of the capsule format that this crate reads and writes.
pub const VERSION: u32 = 1;
/// Maximum size of a capsule, in bytes.
pub const CAPSULE_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a line in a capsule, in bytes.
pub const LINE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of elements in a capsule's schedule.
pub const ELEMENTS_MAX: usize = 100_000;

const TITLE: &str = "quorate capsule";
/// The failure reason stored in the capsule of a run that passed.
pub(crate) const NO_FAILURE: &str = "none";
/// Prefix of the keys of the network conditions.
const NETWORK: &str = "network.";
/// Prefix of a line that describes a fork.
const FORK: &str = "fork ";

/// Identifies the version of the code that performed a run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    /// The program's version, for display.
    pub program: String,
    /// A fingerprint of all code that affects a run: machines, simulator and scenarios. Ideally a
    /// hash of their sources, but any version that changes with them is enough.
    pub machine: String,
}

/// A failing run, with its result and the version of the code that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capsule<O> {
    /// The scenario's name. Together with [`Run::seed`] it determines the system.
    pub scenario: String,
    /// The version of the code that failed.
    pub origin: Origin,
    /// The run's failure.
    pub failure: Failure,
    /// The trace hash at the time of the failure.
    pub trace_hash: u64,
    /// The run's conditions and schedule.
    pub run: Run<O>,
}

impl<O: Clone> Capsule<O> {
    /// Runs `seed` of `scenario`, whose name is `name`, and returns a capsule of its failure.
    ///
    /// # Errors
    /// Returns the outcome if the run does not fail.
    pub fn record<C>(
        scenario: &C,
        name: &str,
        origin: Origin,
        seed: u64,
    ) -> Result<Capsule<O>, Box<Outcome>>
    where
        C: Scenario,
        C::System: System<Op = O>,
    {
        let (system, plan) = scenario.build(seed);
        let run = plan.draw(&system, seed);
        let outcome = Sim::new(system, run.clone(), false).with_limits_of(scenario).finish();
        match &outcome.result {
            Ok(()) => Err(Box::new(outcome)),
            Err(failure) => Ok(Capsule {
                scenario: name.to_owned(),
                origin,
                failure: failure.clone(),
                trace_hash: outcome.trace_hash,
                run,
            }),
        }
    }

    /// Builds the capsule's cluster, positioned before its first event. `system` must be the one
    /// that the scenario builds for [`Run::seed`]. See also [`Sim::with_limits_of`].
    ///
    /// # Errors
    /// If the run is incompatible with the system, because the capsule was edited or was written by
    /// different code.
    pub fn prepare<S: System<Op = O>>(&self, system: S, record: bool) -> Result<Sim<S>, Unfit> {
        self.run.fits(system.nodes(), |op| system.mentions(op)).map_err(Unfit)?;
        let mut probe = system.clone();
        if let Some(node) = self.run.absent.iter().find(|&&node| !probe.leave_out(node)) {
            return Err(Unfit(format!("node {node} cannot be removed from this system")));
        }
        Ok(Sim::new(system, self.run.clone(), record))
    }

    /// Compares the capsule with `outcome`, the result of running [`prepare`](Capsule::prepare)'s
    /// cluster with the code `origin`.
    #[must_use]
    pub fn judge(&self, origin: &Origin, outcome: &Outcome) -> Judgement {
        let verdict = match &outcome.result {
            Ok(())
                if self.failure.reason == NO_FAILURE && outcome.trace_hash == self.trace_hash =>
            {
                Verdict::ToTheLetter
            }
            Ok(()) => Verdict::Passes,
            Err(failure) if failure.fingerprint() != self.failure.fingerprint() => {
                Verdict::FailsOtherwise(failure.fingerprint())
            }
            Err(failure) => {
                let same = outcome.trace_hash == self.trace_hash && *failure == self.failure;
                if same { Verdict::ToTheLetter } else { Verdict::Fails }
            }
        };
        let (then, now) = (self.origin.machine.clone(), origin.machine.clone());
        Judgement { then, now, verdict }
    }
}

/// Error: a capsule's run is incompatible with the system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfit(pub String);

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the capsule is incompatible with its scenario: {}", self.0)
    }
}

impl core::error::Error for Unfit {}

/// How a replay compares with the run saved in the capsule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An exact reproduction: the same result and the same trace.
    ToTheLetter,
    /// The same failure, with a different trace.
    Fails,
    /// A different failure, with this fingerprint.
    FailsOtherwise(Fingerprint),
    /// The run did not fail.
    Passes,
}

/// The result of a replay and the code versions involved. `Display` formats it as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgement {
    /// The code fingerprint stored in the capsule.
    pub then: String,
    /// The fingerprint of the code that replayed the capsule.
    pub now: String,
    /// How the replay compares with the saved run.
    pub verdict: Verdict,
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Judgement { then, now, verdict } = self;
        let same = then == now;
        match verdict {
            Verdict::ToTheLetter if same => {
                return write!(f, "exact replay: same code ({now}), same trace");
            }
            _ if same => write!(
                f,
                "same code ({now}) but a different trace: the capsule was edited, or the run is not deterministic; "
            )?,
            _ => write!(f, "the code has changed since (fingerprint {then}, now {now}); ")?,
        }
        match verdict {
            Verdict::ToTheLetter => {
                write!(f, "the trace and the result are identical")
            }
            Verdict::Fails => write!(f, "the run still fails in the same way"),
            Verdict::FailsOtherwise(other) => write!(f, "the run now fails differently: {other}"),
            Verdict::Passes => write!(f, "the run passes"),
        }
    }
}

impl<O: Serialize> fmt::Display for Capsule<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.with::<()>(Vec::new(), Vec::new()).head())?;
        for (at, action) in &self.run.schedule {
            writeln!(f, "at {at} {}", action.json())?;
        }
        for fork in &self.run.forks {
            writeln!(f, "{FORK}{}", fork.json())?;
        }
        Ok(())
    }
}

impl<O> Capsule<O> {
    /// Returns a copy with a different schedule and forks.
    fn with<P>(&self, schedule: Schedule<P>, forks: Vec<Fork<P>>) -> Capsule<P> {
        Capsule {
            scenario: self.scenario.clone(),
            origin: self.origin.clone(),
            failure: self.failure.clone(),
            trace_hash: self.trace_hash,
            run: self.run.with(schedule, forks),
        }
    }
}

/// A capsule without its schedule and forks. This part does not depend on the operation type, so
/// the code that reads and writes it is compiled once.
type Head = Capsule<()>;

impl Head {
    /// Formats all lines except those of the schedule and the forks.
    fn head(&self) -> String {
        let Capsule { scenario, origin, failure, trace_hash, run } = self;
        let mut text = String::new();
        let mut line = |key: &str, value: &dyn ErasedJson| {
            let _ = writeln!(text, "{key} {}", value.json());
        };
        line("scenario", scenario);
        line("seed", &run.seed);
        line("draws", &run.draws);
        line("program", &origin.program);
        line("machine", &origin.machine);
        line("kind", &failure.kind);
        line("reason", &failure.reason);
        line("node", &failure.node);
        line("time", &failure.time.to_string());
        line("steps", &failure.step);
        line("trace", &format!("{trace_hash:016x}"));
        line("topology", &run.topology);
        line("active", &run.active.to_string());
        line("settle_us", &run.settle_us);
        line("poll_us", &run.poll_us);
        line("heal_clocks", &run.heal_clocks);
        line("steps_max", &run.steps_max);
        line("absent", &run.absent);
        line("sync_us", &run.conditions.sync_us);
        line("skew", &run.conditions.skew);
        line("regions", &run.conditions.regions);
        line("atlas", &run.conditions.atlas);
        for (field, value) in fields(&run.conditions.network) {
            line(&format!("{NETWORK}{field}"), &value);
        }
        format!("{TITLE} {VERSION}\n{text}\n")
    }
}

/// Object-safe JSON serialization.
trait ErasedJson {
    fn json(&self) -> String;
}

impl<T: Serialize> ErasedJson for T {
    /// Serialization fails only for maps with non-string keys, which can occur only in a
    /// user-defined operation type.
    fn json(&self) -> String {
        serde_json::to_string(self).expect("operations must be serializable as JSON")
    }
}

/// Returns the fields of the network conditions by name.
pub(crate) fn fields(network: &NetworkConditions) -> Map<String, Value> {
    match serde_json::to_value(network) {
        Ok(Value::Object(fields)) => fields,
        _ => unreachable!("`NetworkConditions` serializes as a JSON object"),
    }
}

/// Error: a text is not a valid capsule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The problem with that line.
    pub problem: Problem,
}

/// The ways in which a capsule or one of its lines can be invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The text is longer than [`CAPSULE_BYTES_MAX`].
    TooLong,
    /// The line is longer than [`LINE_BYTES_MAX`].
    LineTooLong,
    /// There are more elements than [`ELEMENTS_MAX`].
    TooManyElements,
    /// The first line is not the capsule header.
    NotACapsule,
    /// The format version is not supported.
    Version(String),
    /// The line has a key but no value.
    NoValue,
    /// The line has an unknown key.
    Unknown(String),
    /// The key occurred on an earlier line.
    Repeated(String),
    /// A required key is missing.
    Missing(String),
    /// The value is invalid, for the given reason.
    Value(String),
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: ", self.line)?;
        match &self.problem {
            Problem::TooLong => {
                write!(f, "the capsule exceeds the limit of {CAPSULE_BYTES_MAX} bytes")
            }
            Problem::LineTooLong => {
                write!(f, "the line exceeds the limit of {LINE_BYTES_MAX} bytes")
            }
            Problem::TooManyElements => {
                write!(f, "the schedule exceeds the limit of {ELEMENTS_MAX} elements")
            }
            Problem::NotACapsule => {
                write!(f, "not a capsule: the first line must be `{TITLE} {VERSION}`")
            }
            Problem::Version(version) => {
                write!(
                    f,
                    "unsupported format version `{version}`; this program reads version {VERSION}"
                )
            }
            Problem::NoValue => write!(f, "expected a value after the key"),
            Problem::Unknown(key) => write!(f, "unknown capsule key `{key}`"),
            Problem::Repeated(key) => write!(f, "duplicate capsule key `{key}`"),
            Problem::Missing(key) => write!(f, "the capsule has no `{key}` line"),
            Problem::Value(why) => write!(f, "{why}"),
        }
    }
}

impl core::error::Error for ParseError {}

/// The capsule's lines that have not been consumed yet, by key.
struct Lines<'a> {
    found: SortedMap<&'a str, (usize, &'a str)>,
    last: usize,
}

/// Receives the schedule and fork lines of a capsule.
trait Elements {
    /// Parses and adds a schedule element at time `at`.
    fn element(&mut self, at: SimTime, text: &str) -> Result<(), Problem>;
    /// Parses and adds a fork.
    fn fork(&mut self, text: &str) -> Result<(), Problem>;
}

impl<O: DeserializeOwned> Elements for (Schedule<O>, Vec<Fork<O>>) {
    fn element(&mut self, at: SimTime, text: &str) -> Result<(), Problem> {
        if self.0.len() == ELEMENTS_MAX {
            return Err(Problem::TooManyElements);
        }
        let action = serde_json::from_str(text)
            .map_err(|error| Problem::Value(json_error_message(&error)))?;
        limits::element(at, &action).map_err(Problem::Value)?;
        self.0.push((at, action));
        Ok(())
    }

    fn fork(&mut self, text: &str) -> Result<(), Problem> {
        let added: usize = self.1.iter().map(|fork| 1 + fork.added.len()).sum();
        if added >= ELEMENTS_MAX {
            return Err(Problem::TooManyElements);
        }
        let fork: Fork<O> = serde_json::from_str(text)
            .map_err(|error| Problem::Value(json_error_message(&error)))?;
        for (at, action) in &fork.added {
            limits::element(*at, action).map_err(Problem::Value)?;
        }
        self.1.push(fork);
        Ok(())
    }
}

impl<'a> Lines<'a> {
    /// Splits `text` into lines by key. Schedule and fork lines are passed to `elements` instead.
    fn read(text: &'a str, elements: &mut dyn Elements) -> Result<Lines<'a>, ParseError> {
        let mut lines = Lines { found: SortedMap::new(), last: 1 };
        let mut titled = false;
        for (index, line) in text.lines().enumerate() {
            lines.last = index + 1;
            if line.len() > LINE_BYTES_MAX {
                return Err(parse_error(lines.last, Problem::LineTooLong));
            }
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if !titled {
                let version = line.strip_prefix(TITLE).map(str::trim);
                let version =
                    version.ok_or_else(|| parse_error(lines.last, Problem::NotACapsule))?;
                if version.parse() != Ok(VERSION) {
                    return Err(parse_error(lines.last, Problem::Version(version.to_owned())));
                }
                titled = true;
            } else if let Some(element) = line.strip_prefix("at ") {
                let (at, action) = element.split_once(' ').unwrap_or((element, ""));
                let at = at.parse::<SimTime>().map_err(Problem::Value);
                at.and_then(|at| elements.element(at, action))
                    .map_err(|problem| parse_error(lines.last, problem))?;
            } else if let Some(fork) = line.strip_prefix(FORK) {
                elements.fork(fork).map_err(|problem| parse_error(lines.last, problem))?;
            } else {
                let split = line.split_once(' ');
                let (key, value) =
                    split.ok_or_else(|| parse_error(lines.last, Problem::NoValue))?;
                if lines.found.insert(key, (lines.last, value)).is_some() {
                    return Err(parse_error(lines.last, Problem::Repeated(key.to_owned())));
                }
            }
        }
        if titled { Ok(lines) } else { Err(parse_error(1, Problem::NotACapsule)) }
    }

    /// Removes the line with `key` and parses its value.
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Result<T, ParseError> {
        self.take_as(key, Ok)
    }

    fn take_as<T: DeserializeOwned, U>(
        &mut self,
        key: &str,
        read: impl FnOnce(T) -> Result<U, String>,
    ) -> Result<U, ParseError> {
        let Some((line, text)) = self.found.remove(key) else {
            return Err(parse_error(self.last, Problem::Missing(key.to_owned())));
        };
        let value = serde_json::from_str(text).map_err(|error| json_error_message(&error));
        value.and_then(read).map_err(|why| parse_error(line, Problem::Value(why)))
    }

    /// Like `take`, and also checks the value with `limit`.
    fn take_within<T: DeserializeOwned>(
        &mut self,
        key: &str,
        limit: impl FnOnce(&T) -> Result<(), String>,
    ) -> Result<T, ParseError> {
        self.take_as(key, |value| limit(&value).map(|()| value))
    }

    fn conditions(&mut self) -> Result<Conditions, ParseError> {
        let off =
            |skew: &Vec<Skew>| skew.iter().try_for_each(|off| limits::jump(off.wall_offset_us));
        let far = |regions: &Option<Regions>| {
            let rows = regions.iter().flat_map(|regions| &regions.latency_us);
            rows.flatten().try_for_each(|span| limits::span(*span))
        };
        Ok(Conditions {
            network: self.network()?,
            sync_us: self.take_within("sync_us", |span| limits::span(*span))?,
            skew: self.take_within("skew", off)?,
            regions: self.take_within("regions", far)?,
            atlas: self.take("atlas")?,
        })
    }

    /// Parses the network conditions, which have one line per field.
    fn network(&mut self) -> Result<NetworkConditions, ParseError> {
        let mut network = NetworkConditions::CALM;
        for field in fields(&NetworkConditions::CALM).into_iter().map(|(field, _)| field) {
            network = self.take_as(&format!("{NETWORK}{field}"), |value: Value| {
                let mut fields = fields(&network);
                fields.insert(field, value);
                let network = serde_json::from_value(fields.into())
                    .map_err(|error| json_error_message(&error))?;
                limits::network(&network).map(|()| network)
            })?;
        }
        Ok(network)
    }
}

/// Returns a JSON error's message without its position, which is relative to the value and would be
/// mistaken for a line number in the file.
fn json_error_message(error: &serde_json::Error) -> String {
    let suffix = format!(" at line {} column {}", error.line(), error.column());
    let text = error.to_string();
    text.strip_suffix(&suffix).unwrap_or(&text).to_owned()
}

fn parse_error(line: usize, problem: Problem) -> ParseError {
    ParseError { line, problem }
}

impl<O: DeserializeOwned> FromStr for Capsule<O> {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Capsule<O>, ParseError> {
        let mut elements: (Schedule<O>, Vec<Fork<O>>) = (Vec::new(), Vec::new());
        let head = Head::read(text, &mut elements)?;
        let (schedule, forks) = elements;
        Ok(head.with(in_order(schedule), forks))
    }
}

impl Head {
    /// Parses a capsule, passing its schedule and forks to `elements`.
    fn read(text: &str, elements: &mut dyn Elements) -> Result<Head, ParseError> {
        if text.len() > CAPSULE_BYTES_MAX {
            return Err(ParseError { line: 1, problem: Problem::TooLong });
        }
        let mut lines = Lines::read(text, elements)?;
        let time = |text: String| text.parse::<SimTime>();
        let within = |text: String| {
            let time = text.parse::<SimTime>()?;
            limits::time(time.0).map(|()| time)
        };
        let hash = |text: String| {
            u64::from_str_radix(&text, 16)
                .map_err(|_| format!("`{text}` is not a valid trace hash"))
        };
        let settle_us = lines.take_within("settle_us", |us| limits::time(*us))?;
        let capsule = Capsule {
            scenario: lines.take("scenario")?,
            origin: Origin { program: lines.take("program")?, machine: lines.take("machine")? },
            failure: Failure {
                step: lines.take("steps")?,
                time: lines.take_as("time", time)?,
                node: lines.take("node")?,
                kind: lines.take("kind")?,
                reason: lines.take("reason")?,
            },
            trace_hash: lines.take_as("trace", hash)?,
            run: Run {
                seed: lines.take("seed")?,
                draws: lines.take("draws")?,
                topology: lines.take("topology")?,
                conditions: lines.conditions()?,
                schedule: Vec::new(),
                active: lines.take_as("active", within)?,
                settle_us,
                poll_us: lines.take_within("poll_us", |us| limits::polls(settle_us, *us))?,
                heal_clocks: lines.take("heal_clocks")?,
                steps_max: lines.take_within("steps_max", |steps| limits::steps(*steps))?,
                absent: lines.take("absent")?,
                forks: Vec::new(),
            },
        };
        match lines.found.first_key_value() {
            Some((key, (line, _))) => Err(parse_error(*line, Problem::Unknown((*key).to_owned()))),
            None => Ok(capsule),
        }
    }
}
