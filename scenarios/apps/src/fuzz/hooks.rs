//! One agent and the hooks of its singleton, which moves between three nodes, crashes, is stopped
//! and is misplaced. Hooks end in any order, also after they have become obsolete.
//!
//! - A planned move waits until its own `before_move` has succeeded, and no longer.
//! - `after_move` runs after each arrival until it succeeds, also after a restart of the program.
//! - A hook that has failed is reported, and is retried after ten seconds.
//! - `misplaced` runs once whenever the program's node stops being eligible.
//! - A named health check restarts the program at its second failure in a row, unless its dependency fails.

use quorate_core::apps::activation::Step;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::hooks::{Hook, Hooks, Invocation};
use quorate_core::apps::lifecycle::agent::{Agent, Command, Event, Office};
use quorate_core::apps::lifecycle::desired_state::FIRST;
use quorate_core::apps::record::{App, Card, Key, Report, State, Table};
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::{Cx, Events, Input, Machine, NodeId, Time, WallTime};
use quorate_sim::{Rng, ensure, require};

use super::Mark;
use super::generators::{entry, node, report};

pub(super) const MARKS: &[&str] = &["before_move", "after_move", "misplaced", "moved"];

const ME: NodeId = NodeId([0; 32]);
const RETRY_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Due,
    RunningSince(Time),
    FailedAt(Time),
    Succeeded,
}

/// A hook that the manual promises.
#[derive(Clone, Copy, Debug)]
struct Owed {
    hook: Hook,
    from: NodeId,
    to: Option<NodeId>,
    progress: Progress,
}

struct Host<'a> {
    agent: Agent,
    now: Time,
    app: App,
    /// The node that should run the program, and the one that holds its lock.
    first: NodeId,
    holder: Option<NodeId>,
    token: u64,
    is_eligible: bool,
    is_campaigning: bool,
    /// The other node that was last ready, if this one has not been since.
    predecessor: Option<NodeId>,
    /// The operation that started the program, while that runs.
    run: Option<u64>,
    report: Option<Report>,
    owed: Vec<Owed>,
    running: Vec<Invocation>,
    mark: Mark<'a>,
}

impl Host<'_> {
    fn name(&self) -> Name {
        self.app.definition.name.clone()
    }

    fn is_ready(&self) -> bool {
        self.run.is_some() && self.report.as_ref().is_some_and(|it| it.state == State::Ready)
    }

    /// Makes a hook owed for a route, unless it already is, or no longer owed.
    fn owe(&mut self, hook: Hook, route: Option<(NodeId, Option<NodeId>)>) {
        self.owed.retain(|it| it.hook != hook || route == Some((it.from, it.to)));
        if self.owed.iter().all(|it| it.hook != hook) {
            self.owed.extend(route.map(|(from, to)| Owed {
                hook,
                from,
                to,
                progress: Progress::Due,
            }));
        }
    }

    fn update_owed(&mut self) {
        let is_ready = self.is_ready();
        self.owe(
            Hook::BeforeMove,
            (is_ready && self.first != ME).then_some((ME, Some(self.first))),
        );
        self.owe(Hook::Misplaced, (is_ready && !self.is_eligible).then_some((ME, None)));
        if let Some(from) = self.predecessor.take_if(|_| is_ready) {
            self.owe(Hook::AfterMove, None);
            self.owe(Hook::AfterMove, Some((from, Some(ME))));
        }
        let unfinished = self.owed.iter_mut().filter(|it| it.progress != Progress::Succeeded);
        unfinished.filter(|_| !is_ready).for_each(|it| it.progress = Progress::Due);
    }

    fn is_due(&self, owed: &Owed) -> bool {
        match owed.progress {
            Progress::FailedAt(at) => {
                owed.hook != Hook::Misplaced && at.after_ms(RETRY_MS) <= self.now
            }
            progress => progress == Progress::Due && self.is_ready(),
        }
    }

    fn tell(&mut self, command: Command) -> Result<(), String> {
        self.step(Input::Command(command))
    }

    fn step(&mut self, input: Input<Agent>) -> Result<(), String> {
        self.update_owed();
        let mut events = Events::<Agent>::default();
        let cx = Cx { me: ME, now: self.now, wall: WallTime::ZERO, entropy: self.now.0 };
        self.agent.handle(cx, input, &mut events);
        let mut answers = Vec::new();
        let mut invoked = Vec::new();
        for event in events.0 {
            match event {
                Event::Hook { invocation, .. } => invoked.push(invocation),
                Event::Report { report, .. } => self.report = report,
                Event::Campaign { app, .. } => {
                    self.is_campaigning = true;
                    answers.push(Command::Office { app, news: Office::Queued });
                }
                Event::Leave { app } => {
                    self.is_campaigning = false;
                    self.holder.take_if(|holder| *holder == ME);
                    answers.push(Command::Office { app, news: Office::Left });
                }
                Event::Do { app, run, step, .. } => {
                    self.run = (step == Step::Start).then_some(run).or(self.run);
                    answers.push(Command::Ended { app, run, result: Ok(()) });
                }
                Event::Undo { app, run, .. } => {
                    self.check_stop()?;
                    answers.push(Command::Ended { app, run, result: Ok(()) });
                }
                _ => {}
            }
        }
        self.update_owed();
        invoked.into_iter().try_for_each(|invocation| self.start_hook(invocation))?;
        answers.into_iter().try_for_each(|answer| self.tell(answer))
    }

    fn check_stop(&mut self) -> Result<(), String> {
        self.run = None;
        let consent = self.owed.iter().find(|it| it.hook == Hook::BeforeMove);
        let Some(consent) = consent else { return Ok(()) };
        (self.mark)("moved");
        require(
            "a planned move waits until `before_move` has succeeded",
            &Progress::Succeeded,
            &consent.progress,
        )
    }

    fn start_hook(&mut self, invocation: Invocation) -> Result<(), String> {
        let Invocation { hook, from, to, .. } = invocation;
        // The program is stopped in this same step, which cancels the hook.
        if self.run.is_none() {
            return Ok(());
        }
        (self.mark)(hook.key());
        let due = self.owed.iter().find(|it| it.hook == hook && self.is_due(it));
        let promise = format!("`{}` runs only when it is due, with its two nodes", hook.key());
        require(&promise, &due.map(|it| (it.from, it.to)), &Some((from, to)))?;
        let owed = self.owed.iter_mut().filter(|it| it.hook == hook);
        owed.for_each(|it| it.progress = Progress::RunningSince(self.now));
        self.running.push(invocation);
        Ok(())
    }

    fn end_hook(&mut self, rng: &mut Rng) -> Result<(), String> {
        let invocation = self.running.remove(rng.below(self.running.len() as u64) as usize);
        let result = if rng.one_in(2) { Ok(()) } else { Err("busy".to_owned()) };
        for owed in self.owed.iter_mut().filter(|it| it.hook == invocation.hook) {
            if owed.progress == Progress::RunningSince(invocation.at) {
                owed.progress =
                    if result.is_ok() { Progress::Succeeded } else { Progress::FailedAt(self.now) };
            }
        }
        self.tell(Command::HookEnded { app: self.name(), invocation, result })
    }

    /// Writes the records as the placer and the other nodes would.
    fn publish(&mut self) -> Result<(), String> {
        let mut nodes = [0, 1, 2].map(|number| Id(node(number))).to_vec();
        nodes.sort_by_key(|id| id.0 != self.first);
        let from = self.holder.filter(|holder| *holder != self.first).map(Id);
        let card = Card { draining: !self.is_eligible, ..Card::default() };
        let mut records = vec![
            entry(&Key::App(self.name()), Some(&self.app)),
            entry(&Key::Table(self.name()), Some(&Table { nodes, from, ..Table::default() })),
            entry(&Key::Up(ME), Some(&0)),
            entry(&Key::Card(ME), Some(&card)),
        ];
        for other in [node(1), node(2)] {
            let report = match self.holder == Some(other) {
                true => Report { token: Some(self.token), ..report(State::Ready, 1) },
                false => Report { priority: Some(FIRST), ..report(State::StandingBy, 1) },
            };
            records.push(entry(&Key::Report(self.name(), other), Some(&report)));
        }
        self.tell(Command::Loaded(records))
    }

    fn act(&mut self, rng: &mut Rng) -> Result<(), String> {
        match rng.below(16) {
            _ if self.app.stopped => self.app.stopped = false,
            0..3 => self.first = node(rng.any(&[0, 0, 1, 2])),
            3 => self.is_eligible ^= true,
            4 if rng.one_in(2) => {
                self.app.stopped = true;
                self.holder.take_if(|holder| *holder != ME);
                self.run = None;
            }
            4 => {
                let Some(run) = self.run.take() else { return Ok(()) };
                self.tell(Command::Broke { app: self.name(), run, why: "crashed".into() })?;
            }
            5..9 if !self.running.is_empty() => self.end_hook(rng)?,
            _ if self.holder == Some(ME) || self.holder == Some(self.first) => {}
            _ if self.first != ME => {
                self.token += 1;
                self.holder = Some(self.first);
                self.predecessor = self.holder;
            }
            _ if self.is_campaigning => {
                self.token += 1;
                self.holder = Some(ME);
                self.tell(Command::Office {
                    app: self.name(),
                    news: Office::Won { token: self.token },
                })?;
            }
            _ => {}
        }
        self.publish()
    }

    fn check_health(&mut self, rng: &mut Rng) -> Result<(), String> {
        let obstacles = vec!["the program is missing".to_owned()];
        self.tell(Command::Inspected { app: self.name(), obstacles: obstacles.clone() })?;
        if let Some(report) = self.report.clone().filter(|it| it.state == State::StandingBy) {
            require(
                "a standby reports its obstacles",
                &Some(obstacles),
                &report.details.map(|it| it.obstacles),
            )?;
        }
        let mut is_database_down = false;
        let mut failures = 0;
        while let Some(run) = self.run.filter(|_| self.is_ready() && failures < 2) {
            let file = rng.one_in(2).then(|| "data.db".to_owned());
            self.tell(Command::WroteToArtifact { app: self.name(), file: file.clone() })?;
            let reported = self.report.clone().and_then(|it| it.details?.in_artifact);
            require("data in an artifact is reported", &file, &reported)?;
            let name = rng.any(&["db", "web"]);
            let fails = rng.one_in(2);
            match name {
                "db" => is_database_down = fails,
                _ => failures = (failures + 1) * u32::from(fails && !is_database_down),
            }
            self.run.take_if(|_| failures == 2);
            let result = if fails { Err("down".to_owned()) } else { Ok(()) };
            self.tell(Command::Checked {
                app: self.name(),
                run,
                check: name.parse().expect("a name"),
                result,
            })?;
            let state = self.report.as_ref().map(|it| it.state).filter(|it| *it == State::Ready);
            let promise = "a program is restarted exactly when a health check has failed too often";
            require(promise, &(failures < 2).then_some(State::Ready), &state)?;
        }
        Ok(())
    }

    fn wait(&mut self, ms: u64) -> Result<(), String> {
        let end = self.now.after_ms(ms);
        while let Some(due) = self.agent.deadline().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.step(Input::Tick)?;
        }
        self.now = end;
        let details = self.report.as_ref().and_then(|it| it.details.as_ref());
        let has_warning = details.is_some_and(|it| !it.hook.is_empty());
        for owed in &self.owed {
            let key = owed.hook.key();
            ensure(
                !self.is_due(owed),
                "a hook runs when it is due, and is retried",
                key,
                "it has not started",
            )?;
            let is_done = owed.hook == Hook::BeforeMove && owed.progress == Progress::Succeeded;
            ensure(
                !is_done,
                "a move follows the success of `before_move`",
                "a stop",
                "the program runs",
            )?;
            let has_failed =
                owed.hook != Hook::Misplaced && matches!(owed.progress, Progress::FailedAt(_));
            ensure(
                has_warning || !has_failed,
                "`app status` warns of a failed hook",
                key,
                "no warning",
            )?;
        }
        Ok(())
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut hooks = Hooks::default();
    for command in [&mut hooks.before_move, &mut hooks.after_move, &mut hooks.misplaced] {
        command.push("/opt/hook".into());
    }
    let definition =
        Definition::new("shop".parse().expect("a valid name"), vec!["/opt/shop".into()]);
    let health =
        r#"{"db":{"run":["/a"],"failures":0},"web":{"run":["/a"],"failures":2,"after":["db"]}}"#;
    let health = serde_json::from_str(health).expect("valid checks");
    let definition = Definition { hooks: Some(hooks), health, ..definition };
    let mut host = Host {
        agent: Agent::default(),
        now: Time::ZERO,
        app: App { definition, build: 1, stopped: false, moved: None, zone: None },
        first: ME,
        holder: None,
        token: 0,
        is_eligible: true,
        is_campaigning: false,
        predecessor: None,
        run: None,
        report: None,
        owed: Vec::new(),
        running: Vec::new(),
        mark,
    };
    host.step(Input::Start)?;
    host.publish()?;
    for _ in 0..60 {
        host.act(rng)?;
        host.wait(1 + (rng.below(15_000) >> rng.below(4)))?;
        host.now = host.now.after_us(1);
    }
    host.check_health(rng)
}
