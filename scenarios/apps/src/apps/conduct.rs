//! The reference for a node's part in applications, by the words of `docs/guides/applications.md` and
//! `docs/protocols/applications.md`. It hears what the machine hears, by the same clock, and judges all that it does.
//!
//! What must hold: a program comes up by the steps of its definition, under the token that was won; it goes down when there is
//! a reason, and only then; it is ended by force when its time is over, and not before; failures are counted, and pauses and
//! rests are as long as the guide says; whoever is in a table stands by; and each report says how it stands. Nothing is
//! remembered of what a node has nothing to do with.

mod known;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::apps::activation::Step;
use quorate_core::apps::agent::{Agent, Command, Event, Office};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{App, Key, Report, View};
use quorate_core::apps::ring::registry::Place;
use quorate_core::apps::ring::words::{Said, Tell};
use quorate_core::apps::ring::{News, Order, Partition};
use quorate_core::apps::words::{Id, Mode, Name};
use quorate_core::machine::{Cx, Time};

/// "After pauses that grow from 0.2 seconds."
const PAUSE_MS: u64 = 200;
/// "After the fifth failure it is given up on that node for a minute, then for two, and so on."
const TRIES: u32 = 5;
const REST_MS: u64 = 60_000;
const LONGEST_REST_MS: u64 = 3_600_000;
/// "Half a minute without a failure clears the record."
const STEADY_MS: u64 = 30_000;
/// An instance of a pool or ring is stable once it has been ready for five seconds.
const PROBATION_MS: u64 = 5_000;
/// What only asks the system may take so long,
const QUICK_MS: u64 = 10_000;
/// a database that is had from another node so long, and copies for it as long as a person may take to start one.
const COPY_MS: u64 = 900_000;
const COPIES_MS: u64 = 365 * 24 * 3_600_000;

/// What is known of all applications on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conduct {
    apps: BTreeMap<Name, Course>,
    /// Those that the node could read when it last looked.
    read: BTreeSet<Name>,
    takes_part: bool,
    stopping: bool,
}

/// How a program stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Down,
    /// This run does a step, which has failed by then.
    Rising(u64, Step, Time),
    Up,
    Falling,
}

/// How the node stands to the application's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Claim {
    #[default]
    None,
    /// With a priority; and what was heard last, if anything.
    Asked(u8, Option<Office>),
    /// With a token; and when it has to be given back, if it has to.
    Held(u64, Option<Time>),
    Leaving,
}

/// One application on one node.
#[derive(Clone, Debug, Default)]
struct Course {
    stage: Stage,
    claim: Claim,
    build: u64,
    definition: Option<Arc<Definition>>,
    /// The steps that are still to come, the next one last; and what has to be undone.
    ahead: Vec<Step>,
    there: Vec<Step>,
    /// The run that undoes something, and when force is due, unless it was used.
    undoing: Option<(u64, Option<Time>)>,
    /// The runs that started the program, and took the address.
    runs: (u64, u64),
    /// Why it goes down, if that is a failure; and why it failed last.
    failure: Option<String>,
    why: String,
    /// Its address or its database was not to be had here.
    is_unfit: bool,
    failures: u32,
    missed: u32,
    /// Why the last health check failed, and when the program will count as stable.
    check_error: Option<String>,
    probation: Option<Time>,
    /// The newest build that was seen to fail on any node.
    suspect: Option<u64>,
    ready: Option<Time>,
    not_before: Option<Time>,
    /// By when partitions have to be let go.
    releases: BTreeMap<Partition, Time>,
    /// All has to be gone by then, since the name is.
    gone_by: Option<Time>,
    /// The mode that it had when the node campaigned.
    claimed_as: Mode,
    report: Option<Report>,
}

/// What the node knows at one moment.
struct Known<'a> {
    cx: Cx,
    view: &'a View,
    name: &'a Name,
    /// The application, if it is to run, and the node does not stop.
    app: Option<&'a App>,
}

impl Conduct {
    /// The machine is about to hear this.
    pub(crate) fn hears(&mut self, now: Time, command: &Command) {
        let app = match command {
            Command::Office { app, .. }
            | Command::Ended { app, .. }
            | Command::Broke { app, .. }
            | Command::Asked { app, .. }
            | Command::Ring { app, .. } => app,
            other => return self.stopping |= *other == Command::Stop,
        };
        if let Some(course) = self.apps.get_mut(app) {
            course.hears(now, command);
            course.lands(now);
        }
    }

    /// Whether something has to happen by now, though nothing was heard.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.apps.values().any(|course| {
            let rises =
                if let Stage::Rising(.., until) = course.stage { Some(until) } else { None };
            let all =
                [rises, course.undoing.and_then(|it| it.1), course.not_before, course.probation];
            all.into_iter().flatten().any(|at| at <= now) || course.is_late(now)
        })
    }

    /// It takes part while there are applications; and one that a later version has written "stays on that node as it was".
    fn knows(&mut self, view: &View, events: &[Event]) -> Result<(), String> {
        if let Some(name) =
            view.unread().find(|it| self.read.contains(it) && view.app(it).is_none())
        {
            return Err(format!("{name} is of a later version now, and is forgotten"));
        }
        if !view.apps().map(|(name, _)| name).eq(&self.read) {
            self.read = view.apps().map(|(name, _)| name.clone()).collect();
        }
        self.takes_part ^= events.contains(&Event::TakePart(!self.takes_part));
        if self.takes_part == (self.stopping || self.read.is_empty()) {
            return Err(format!("takes part: {}, with {:?}", self.takes_part, self.read));
        }
        Ok(())
    }

    /// The machine has made a step, and asked for this.
    pub(crate) fn judge(&mut self, cx: Cx, agent: &Agent, events: &[Event]) -> Result<(), String> {
        let view = agent.view();
        self.knows(view, events)?;
        for (name, _) in view.apps() {
            if !self.apps.contains_key(name) && view.table(name).contains(&Id(cx.me)) {
                self.apps.insert(name.clone(), Course::default());
            }
        }
        let mut judged = 0;
        for (name, course) in &mut self.apps {
            let app = view.app(name).filter(|app| app.runs() && !self.stopping);
            let known = Known { cx, view, name, app };
            let own = events.iter().filter(|event| about(event) == Some(name));
            judged += own.clone().count();
            course.judge(&known, own).map_err(|wrong| format!("{name}: {wrong}"))?;
        }
        if judged < events.iter().filter_map(about).count() {
            return Err(format!("it is in no table, and does this: {events:?}"));
        }
        let stopping = self.stopping;
        self.apps.retain(|name, course| {
            let runs = !stopping && view.app(name).is_some_and(App::runs);
            let is_held_against = runs && course.failures >= TRIES;
            let is_there = course.stage != Stage::Down || course.claim != Claim::None;
            is_there || course.report.is_some() || is_held_against
        });
        if agent.is_idle() != self.apps.is_empty() {
            return Err(format!("idle: {}; it has to do with {:?}", agent.is_idle(), self.apps));
        }
        Ok(())
    }
}

fn about(event: &Event) -> Option<&Name> {
    match event {
        Event::TakePart(_) | Event::Place { .. } => None,
        Event::Report { app, .. }
        | Event::Campaign { app, .. }
        | Event::Leave { app }
        | Event::Do { app, .. }
        | Event::Undo { app, .. }
        | Event::Cancel { app, .. }
        | Event::Halt { app, .. }
        | Event::Ring { app, .. } => Some(app),
    }
}

/// The steps of a definition, the first one last.
fn steps(of: &Definition) -> Vec<Step> {
    let copies = !of.database.is_empty();
    let all = [
        (Step::Own, of.mode == Mode::Ring),
        (Step::Publish, !of.service.is_empty()),
        (Step::Address, !of.address.is_empty()),
        (Step::Ready, true),
        (Step::Start, true),
        (Step::Replicate, copies),
        (Step::CatchUp, copies),
        (Step::Seal, copies),
    ];
    all.into_iter().filter_map(|(step, has)| has.then_some(step)).collect()
}

impl Course {
    fn is_there(&self) -> bool {
        matches!(self.stage, Stage::Rising(..) | Stage::Up)
    }

    fn is_late(&self, now: Time) -> bool {
        self.stage == Stage::Up && self.releases.values().any(|by| *by <= now)
    }

    fn ends_by(&self) -> Option<Time> {
        if let Claim::Held(_, by) = self.claim { by } else { None }
    }

    fn fails(&mut self, why: &str, is_unfit: bool) {
        (self.stage, self.failure) = (Stage::Falling, Some(why.to_owned()));
        self.is_unfit |= is_unfit;
    }

    fn step_fails(&mut self, step: Step, why: &str) {
        self.fails(why, !matches!(step, Step::Start | Step::Ready | Step::Publish | Step::Own));
    }

    fn hears(&mut self, now: Time, command: &Command) {
        match (command, self.stage) {
            (Command::Office { news, .. }, _) => self.office(now, *news),
            (Command::Ended { run, result, .. }, Stage::Rising(own, step, _)) if *run == own => {
                match result {
                    Err(why) => self.step_fails(step, why),
                    Ok(()) if self.ahead.is_empty() => {
                        (self.stage, self.ready, self.missed) = (Stage::Up, Some(now), 0);
                        let mode = self.definition.as_ref().map(|it| it.mode);
                        self.check_error = None;
                        self.probation = match (self.failures, mode) {
                            (0, Some(Mode::Singleton)) => None,
                            (0, _) => Some(now.after_ms(PROBATION_MS)),
                            _ => Some(now.after_ms(STEADY_MS)),
                        };
                    }
                    // The next one has to begin at once.
                    Ok(()) => self.stage = Stage::Rising(0, step, now),
                }
            }
            (Command::Ended { run, result, .. }, _)
                if self.undoing.is_some_and(|it| it.0 == *run) =>
            {
                // What cannot be undone is ended by force at once. By force there is one end.
                self.undoing = self
                    .undoing
                    .and_then(|it| it.1)
                    .filter(|_| result.is_err())
                    .map(|_| (*run, Some(now)));
                self.there.pop_if(|_| self.undoing.is_none());
            }
            (Command::Broke { run, why, .. }, Stage::Rising(..) | Stage::Up)
                if *run == self.runs.0 || *run == self.runs.1 =>
            {
                self.fails(why, *run == self.runs.1);
            }
            (Command::Asked { run, answer, .. }, Stage::Rising(..)) if *run == self.runs.0 => {
                self.check_error = answer.clone().err();
            }
            (Command::Asked { run, answer, .. }, Stage::Up) if *run == self.runs.0 => {
                self.check_error = answer.clone().err();
                self.missed = if answer.is_ok() { 0 } else { self.missed + 1 };
                let most = self.definition.as_ref().map_or(0, |it| it.check.failures);
                if let (Err(why), true) = (answer, self.missed >= most) {
                    self.fails(why, false);
                }
            }
            (
                Command::Ring {
                    news: News::Said { run, said: Said::Released { partition, .. } },
                    ..
                },
                _,
            ) if *run == self.runs.0 => {
                self.releases.remove(partition);
            }
            _ => {}
        }
    }

    fn office(&mut self, now: Time, news: Office) {
        self.claim = match (self.claim, news) {
            (_, Office::Left) => Claim::None,
            (Claim::Asked(..), Office::Won { token }) => {
                self.is_unfit = false;
                Claim::Held(token, None)
            }
            (Claim::Asked(priority, _), Office::Behind | Office::Queued) => {
                Claim::Asked(priority, Some(news))
            }
            (Claim::Held(token, None), Office::Ending { within_ms }) => {
                Claim::Held(token, Some(now.after_ms(within_ms)))
            }
            (claim, _) => claim,
        };
    }

    /// Once nothing is left of a program, its record is written.
    fn lands(&mut self, now: Time) {
        if self.stage != Stage::Falling || !self.there.is_empty() {
            return;
        }
        (self.stage, self.gone_by) = (Stage::Down, None);
        (self.check_error, self.probation) = (None, None);
        self.releases.clear();
        if self.ready.take().is_some_and(|since| since.after_ms(STEADY_MS) <= now) {
            self.failures = 0;
        }
        if let Some(why) = self.failure.take() {
            (self.why, self.failures) = (why, self.failures + 1);
            let rests = self.failures.checked_sub(TRIES);
            let rest_ms = |rests: u32| (REST_MS << rests.min(8)).min(LONGEST_REST_MS);
            let pause_ms = rests.map_or_else(|| PAUSE_MS << (self.failures - 1), rest_ms);
            self.not_before = Some(now.after_ms(pause_ms));
        }
    }

    /// Takes up the time, and a new build, which has a clean record.
    fn looks(&mut self, known: &Known<'_>) {
        self.lands(known.cx.now);
        self.not_before.take_if(|at| *at <= known.cx.now);
        self.probation.take_if(|at| *at <= known.cx.now);
        self.suspect = known.failed_build().or(self.suspect);
        if let Some(app) =
            known.app.filter(|app| self.stage == Stage::Down && app.build != self.build)
        {
            (self.build, self.failures, self.not_before) = (app.build, 0, None);
            self.why.clear();
        }
    }

    fn judge<'e>(
        &mut self,
        known: &Known<'_>,
        events: impl Iterator<Item = &'e Event>,
    ) -> Result<(), String> {
        let now = known.cx.now;
        self.looks(known);
        for event in events {
            self.does(known, event).map_err(|wrong| format!("{wrong}: {event:?}, {self:?}"))?;
            self.looks(known);
        }
        let wrong = match self.stage {
            Stage::Rising(.., until) if until <= now => "a step is overdue",
            _ if self.is_late(now) => "a program that does not let a partition go runs on",
            _ if self.is_there() && self.must_go(known) => "it runs on, and has to go",
            Stage::Falling if self.undoing.is_some_and(|it| it.1.is_some_and(|at| at <= now)) => {
                "its time to end is over, and no force is used"
            }
            _ => return self.is_as_reported(known).map_err(|wrong| format!("{wrong}: {self:?}")),
        };
        Err(format!("{wrong}: {self:?}"))
    }

    fn must_go(&self, known: &Known<'_>) -> bool {
        let Some(app) = known.app else { return true };
        let mode = app.definition.mode;
        // Whose turn it is shows once the others know how this one stands.
        let is_known = || known.view.report(known.name, known.cx.me) == self.report.as_ref();
        // A build that has failed replaces a ready program only once it is stable somewhere.
        let is_paused = self.stage == Stage::Up
            && self.suspect == Some(app.build)
            && !known.is_stable_somewhere(app.build);
        let is_outdated = app.build != self.build
            && (mode == Mode::Singleton || known.has_its_turn() && is_known() && !is_paused);
        self.ends_by().is_some() || is_outdated || known.is_relieved(mode)
    }

    /// It shows that a program goes down.
    fn goes(&mut self, known: &Known<'_>) -> Result<(), &'static str> {
        if !self.is_there() {
            return Ok(());
        }

        match self.stage {
            Stage::Rising(_, step, until) if until <= known.cx.now => {
                self.step_fails(step, "took longer than");
            }
            _ if self.must_go(known) => self.gone_by = self.ends_by(),
            _ if self.is_late(known.cx.now) => self.fails("has not let partition", false),
            _ => return Err("it is stopped for no reason"),
        }
        self.stage = Stage::Falling;
        Ok(())
    }

    fn does(&mut self, known: &Known<'_>, event: &Event) -> Result<(), &'static str> {
        let now = known.cx.now;
        let stop_ms = self.definition.as_ref().map_or(0, |it| it.stop_within.0);
        match event {
            Event::Do { run, step, token, definition, .. } => {
                return self.begins(known, (*run, *step, *token), definition);
            }
            Event::Cancel { .. } => return self.goes(known),
            Event::Undo { run, step, .. } => {
                self.goes(known)?;
                demand(self.there.last() == Some(step), "it is not the last that was done")?;
                let own = now.after_ms(if *step == Step::Start { stop_ms } else { QUICK_MS });
                let until = self.gone_by.map_or(own, |by| by.clamp(now.after_us(1), own));
                self.undoing = Some((*run, Some(until)));
            }
            Event::Halt { run, .. } => {
                let until = self.undoing.filter(|it| it.0 == *run).and_then(|it| it.1);
                let is_due = [until, self.ends_by()].into_iter().flatten().any(|at| at <= now);
                demand(is_due, "force is used before its time")?;
                self.undoing = Some((*run, None));
            }
            Event::Campaign { name, priority, ttl_ms, .. } => {
                let definition = &known.app.ok_or("it is not to run")?.definition;
                let meant = match definition.mode {
                    Mode::Ring => Key::Ring(known.name.clone(), Place::Seat(known.cx.me)),
                    Mode::Singleton | Mode::Pool => Key::App(known.name.clone()),
                };
                demand(self.claim == Claim::None, "it campaigns twice")?;
                demand((name, *ttl_ms) == (&meant, definition.ttl.0), "not as it is defined")?;
                (self.claim, self.claimed_as) = (Claim::Asked(*priority, None), definition.mode);
            }
            Event::Leave { .. } => {
                demand(self.stage == Stage::Down, "the name goes before the program")?;
                demand(!self.keeps_claim(known), "it leaves for no reason")?;
                self.claim = Claim::Leaving;
            }
            Event::Ring { order: Order::Tell(Tell::Release(partition)), .. } => {
                self.releases.insert(*partition, now.after_ms(stop_ms));
            }
            Event::Report { report, .. } => return self.reports(known, report.as_ref()),
            Event::Ring { .. } | Event::TakePart(_) | Event::Place { .. } => {}
        }
        Ok(())
    }

    fn begins(
        &mut self,
        known: &Known<'_>,
        (run, step, token): (u64, Step, u64),
        definition: &Arc<Definition>,
    ) -> Result<(), &'static str> {
        if self.stage == Stage::Down {
            let app = known.app.ok_or("it is not to run")?;
            demand(**definition == app.definition, "it starts by another definition")?;
            demand(self.not_before.is_none(), "its pause is not over")?;
            demand(known.awaited().is_none(), "what it waits for is ready nowhere")?;
            let is_pool = definition.mode == Mode::Pool && known.place().is_some();
            demand(
                is_pool && self.claim == Claim::None || self.keeps_claim(known),
                "it is not to start here",
            )?;
            (self.ahead, self.definition) = (steps(definition), Some(Arc::clone(definition)));
        } else {
            demand(matches!(self.stage, Stage::Rising(0, ..)), "something else is under way")?;
        }
        let held = if let Claim::Held(token, _) = self.claim { Some(token) } else { None };
        let meant = if definition.mode == Mode::Pool { Some(0) } else { held };
        demand(meant == Some(token), "it is not the token that was won")?;
        demand(self.ahead.pop() == Some(step), "it is not the next step")?;
        let within_ms = match step {
            Step::Ready | Step::Own => definition.start_within.0,
            Step::Seal | Step::CatchUp => COPY_MS.max(definition.start_within.0),
            Step::Replicate => COPIES_MS,
            Step::Start | Step::Address | Step::Publish => QUICK_MS,
        };
        self.stage = Stage::Rising(run, step, known.cx.now.after_ms(within_ms));
        match step {
            Step::Start => self.runs.0 = run,
            Step::Address => self.runs.1 = run,
            _ => {}
        }
        // The host hears nothing of how a ring's partitions are handed over.
        if matches!(step, Step::Replicate | Step::Start | Step::Address | Step::Publish) {
            self.there.push(step);
        }
        Ok(())
    }

    fn rests(&self) -> bool {
        self.failures >= TRIES && self.not_before.is_some()
    }

    /// Whether a node where nothing runs has reason to hold the name, or to wait for it as it does.
    fn keeps_claim(&self, known: &Known<'_>) -> bool {
        let Some(app) = known.app.filter(|_| !self.rests()) else { return false };
        match self.claim {
            // Each mode has another name, or none.
            _ if self.claimed_as != app.definition.mode => false,
            Claim::Asked(priority, _) => known.priority() == Some(priority),
            Claim::Held(_, None) => !self.is_unfit && !known.is_relieved(app.definition.mode),
            Claim::Held(_, Some(_)) | Claim::None | Claim::Leaving => false,
        }
    }
}

fn demand(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(otherwise) }
}
