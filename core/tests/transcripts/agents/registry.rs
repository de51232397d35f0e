//! The agents' test environment: a registry that replies after a short delay, and programs whose
//! behaviour the test controls.

use std::collections::BTreeMap;

use quorate_core::apps::activation::Step;
use quorate_core::apps::lifecycle::agent::{Agent, Command, Event, Office};
use quorate_core::apps::record::{Key, Report, encode};
use quorate_core::apps::ring::protocol::{FromProgram, ToProgram};
use quorate_core::apps::ring::registry::{self as ring, Write, Written};
use quorate_core::apps::ring::{Order, RingInput};
use quorate_core::apps::values::Name;
use quorate_core::identity::Identity;

use crate::brief::Brief;
use crate::stage::{Host, LATENCY_MS, Stage};

/// The duration of every program step, in milliseconds.
const STEP_MS: u64 = 50;

/// The lease that a key is attached to: its node, and the application unless it is the node's own
/// lease.
type Lease = (usize, Option<Name>);

/// A candidate for a lock.
struct Candidate {
    n: usize,
    app: Name,
    name: String,
    priority: u8,
    holds: bool,
}

#[derive(Default)]
pub(super) struct Registry {
    revision: u64,
    keys: BTreeMap<String, (u64, Vec<u8>, Option<Lease>)>,
    candidates: Vec<Candidate>,
    tokens: u64,
    /// The ID of the run that started each node's latest program.
    pub(super) programs: BTreeMap<usize, u64>,
    /// The node and step at which starting and stopping hang.
    pub(super) hangs: Option<(usize, Step)>,
    /// The node and step at which starting fails.
    pub(super) fails: Option<(usize, Step)>,
    /// Whether programs refuse to release partitions.
    pub(super) refuses_release: bool,
    /// Whether the reply to the ring's next write is lost. The write itself succeeds.
    pub(super) loses_an_answer: bool,
}

impl Host for Registry {
    type Machine = Agent;

    fn machine(&self, _: usize, _: &[Identity]) -> Agent {
        Agent::default()
    }

    fn serve(stage: &mut Stage<Registry>, n: usize, event: Event) {
        let ended = |app, run| Command::Ended { app, run, result: Ok(()) };
        match event {
            Event::TakePart(is_up) => {
                let value = is_up.then(|| b"{}".to_vec());
                stage.set(Key::Up(stage.id(n)).text(), value, Some((n, None)));
            }
            Event::Place { tables, .. } => {
                for (name, table) in tables {
                    stage.write_key(&Key::Table(name), table.as_ref().map(encode));
                }
                stage.answer(n, LATENCY_MS, Command::Placed(true));
            }
            Event::Report { app, report } => {
                let key = Key::Report(app, stage.id(n)).text();
                stage.set(key, report.as_ref().map(encode), Some((n, None)));
            }
            Event::Campaign { app, name, priority, .. } => {
                stage.campaign(n, app, name.text(), priority);
            }
            Event::Leave { app } => {
                stage.revoke(|(of, its)| *of == n && its.as_ref() == Some(&app));
                stage.answer(n, LATENCY_MS, Command::Office { app, news: Office::Left });
            }
            Event::Do { step, .. } | Event::Undo { step, .. }
                if stage.host.hangs == Some((n, step)) => {}
            Event::Do { app, run, step, .. } => {
                stage.host.programs.extend((step == Step::Start).then_some((n, run)));
                let fails = stage.host.fails == Some((n, step));
                let result = if fails { Err("the step failed".to_owned()) } else { Ok(()) };
                stage.answer(n, STEP_MS, Command::Ended { app, run, result });
            }
            Event::Hook { .. } => unreachable!("these applications have no hooks"),
            Event::Undo { app, run, .. } | Event::Halt { app, run } => {
                stage.answer(n, STEP_MS, ended(app, run));
            }
            Event::Ring { app, order: Order::Ask { run, write, .. } } => {
                let written = stage.transact((n, Some(app.clone())), write);
                let written = (!std::mem::take(&mut stage.host.loses_an_answer)).then_some(written);
                stage.answer(
                    n,
                    LATENCY_MS,
                    Command::Ring { app, news: RingInput::Answered { run, written } },
                );
            }
            Event::Ring { app, order: Order::Tell(ToProgram::Release(partition)) }
                if !stage.host.refuses_release =>
            {
                let message = FromProgram::Released { partition, word: Some("flushed".to_owned()) };
                let news = RingInput::Said { run: stage.host.programs[&n], said: message };
                stage.answer(n, STEP_MS, Command::Ring { app, news });
            }
            Event::Ring { .. } | Event::Cancel { .. } | Event::RecordStop { .. } => {}
        }
    }

    fn command(brief: &mut Brief, command: &Command) -> String {
        match command {
            Command::Loaded(_) | Command::Changed(_) => "←registry".to_owned(),
            Command::Ring { news: RingInput::Answered { written, .. }, .. } => match written {
                Some(written) => format!("answered {}", if written.held { "yes" } else { "no" }),
                None => "not answered".to_owned(),
            },
            Command::Ring { news: RingInput::Said { said, .. }, .. } => brief.of(said),
            Command::Office { news, .. } => brief.of(news),
            Command::Ended { run, result: Ok(()), .. } => format!("run {run} ended"),
            Command::Ended { run, .. } => format!("run {run} failed"),
            other => brief.of(other),
        }
    }

    fn event(brief: &mut Brief, event: &Event) -> String {
        match event {
            Event::Report { app, report: None } => format!("Report({app}: none)"),
            Event::Report { app, report: Some(report) } => {
                let Report { state, .. } = report;
                let all = brief.of(report).replace(", failures 0", "").replace("since_ms", "since");
                all.replace(&format!("state {state:?}"), &format!("{app}: {state:?}"))
            }
            Event::Ring { order: Order::Tell(message), .. } => brief.of(message),
            Event::Ring { order, .. } => brief.of(order),
            other => brief.of(other).replace("(app ", "(").replace("step ", ""),
        }
    }
}

impl Stage<Registry> {
    pub(super) fn write_key(&mut self, key: &Key, value: Option<Vec<u8>>) {
        self.set(key.text(), value, None);
    }

    /// Crashes a node and revokes all its leases.
    pub(super) fn die(&mut self, n: usize) {
        self.stop(n);
        self.revoke(|(of, _)| *of == n);
    }

    /// Sends the whole registry to a node that has just started.
    pub(super) fn load(&mut self, n: usize) {
        let all = self.host.keys.iter().map(|(key, it)| (key.clone().into(), Some(it.1.clone())));
        self.answer(n, LATENCY_MS, Command::Loaded(all.collect()));
    }

    fn set(&mut self, key: String, value: Option<Vec<u8>>, lease: Option<Lease>) {
        self.apply(vec![(key, value, lease)]);
    }

    /// Changes keys in one revision, and notifies all nodes.
    fn apply(&mut self, changes: Vec<(String, Option<Vec<u8>>, Option<Lease>)>) {
        self.host.revision += 1;
        let mut entries = Vec::new();
        for (key, value, lease) in changes {
            entries.push((key.clone().into_bytes(), value.clone()));
            match value {
                Some(value) => self.host.keys.insert(key, (self.host.revision, value, lease)),
                None => self.host.keys.remove(&key),
            };
        }
        self.all().for_each(|n| self.answer(n, LATENCY_MS, Command::Changed(entries.clone())));
    }

    fn transact(&mut self, lease: Lease, write: Write) -> Written {
        let revision_of = |key: &String| self.host.keys.get(key).map_or(0, |it| it.0);
        let succeeded = write.given.iter().all(|(key, revision)| revision_of(key) == *revision);
        let (mut changes, mut got) = (Vec::new(), Vec::new());
        for step in if succeeded { write.then } else { write.otherwise } {
            match step {
                ring::Step::Put { key, value, leased } => {
                    changes.push((key, Some(value), leased.then(|| lease.clone())));
                }
                ring::Step::Delete(key) => changes.push((key, None, None)),
                ring::Step::Get(key) => {
                    got.push(self.host.keys.get(&key).map(|it| (it.0, it.1.clone())));
                }
            }
        }
        self.apply(changes);
        Written { revision: self.host.revision, held: succeeded, got }
    }

    fn campaign(&mut self, n: usize, app: Name, name: String, priority: u8) {
        if self.host.candidates.iter().any(|it| it.name == name) {
            self.answer(n, LATENCY_MS, Command::Office { app: app.clone(), news: Office::Queued });
        }
        self.host.candidates.push(Candidate { n, app, name, priority, holds: false });
        self.elect();
    }

    /// Revokes the matching leases, with their keys and candidacies.
    fn revoke(&mut self, ends: impl Fn(&Lease) -> bool) {
        self.host.candidates.retain(|it| !ends(&(it.n, Some(it.app.clone()))));
        let deleted = self.host.keys.iter().filter(|(_, it)| it.2.as_ref().is_some_and(&ends));
        let deleted = deleted.map(|(key, _)| (key.clone(), None, None)).collect();
        self.apply(deleted);
        self.elect();
    }

    /// Grants each free lock to the earliest candidate with the highest priority.
    fn elect(&mut self) {
        loop {
            let all = &self.host.candidates;
            let is_free = |name: &String| !all.iter().any(|it| it.holds && it.name == *name);
            let waiting = (0..all.len()).rev().filter(|at| is_free(&all[*at].name));
            let Some(next) = waiting.max_by_key(|at| all[*at].priority) else { return };
            let (n, app) = (all[next].n, all[next].app.clone());
            self.host.candidates[next].holds = true;
            self.host.tokens += 1;
            let news = Office::Won { token: self.host.tokens };
            self.answer(n, LATENCY_MS, Command::Office { app, news });
        }
    }
}
