//! Fuzzes the placer with arbitrary registry contents, over seconds or days.
//!
//! Properties: each plan equals that of the [`reference`](mod@reference) model. A plan is made
//! after every change, when the rate limit allows more moves, and when a maintenance window opens;
//! the node sets its own timer for these. `quorate app explain` agrees with the model about each
//! node and each waiting move.

mod changes;
mod reference;

use std::collections::BTreeMap;

use quorate_core::apps::lifecycle::agent::{Agent, Command, Entry, Event};
use quorate_core::apps::placement::rebalance::rebalance;
use quorate_core::apps::placement::{Allowance, awaits, explain};
use quorate_core::apps::record::{Key, Table, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Events, Input, Machine, Time, WallTime, earliest};
use quorate_sim::Rng;

use super::generators::{entry, node};
use super::{Mark, check_equal};
use changes::CaseShape;
use reference::{Planner, best};

pub(super) const MARKS: &[&str] = &[
    "move postponed by the rate limit",
    "move waits for a distant window",
    "required moves exceed the rate limit",
    "singleton hands over",
    "unreadable application retains its table",
    "explanation shows a waiting move",
];

/// Batch size and interval in milliseconds of required moves. `BETTER` is the same for optional
/// moves.
const LEAVING: (u32, u64) = (4, 5_000);
const BETTER: (u32, u64) = (2, 30_000);
/// Maximum interval between checks of the wall clock, which can be changed.
const LOOK_MS: u64 = 3_600_000;
/// Number of steps in a case. The node is asked to stop before the last few.
const STEPS: u64 = 70;

/// The state of one term as placer: its remaining moves, and when more are allowed.
struct Term {
    token: u64,
    left: Allowance,
    leaving_at: Time,
    better_at: Time,
    /// When the placer must plan again, even without new input.
    due: Option<Time>,
    has_news: bool,
    asked: Option<BTreeMap<Name, Option<Table>>>,
}

struct PlacerFuzzer {
    sort: CaseShape,
    agent: Agent,
    now: Time,
    /// Offset of the wall clock from the monotonic clock.
    ahead_ms: u64,
    registry: SortedMap<Vec<u8>, Vec<u8>>,
    view: View,
    term: Option<Term>,
    is_stopping: bool,
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (sort, agent, view) = (CaseShape::new(rng), Agent::default(), View::default());
    let (first, registry) = (sort.begin(rng), SortedMap::new());
    let mut fuzzer = PlacerFuzzer {
        sort,
        agent,
        now: Time::ZERO,
        ahead_ms: 0,
        registry,
        view,
        term: None,
        is_stopping: false,
    };
    fuzzer.take(&first);
    fuzzer.step(Input::Command(Command::Changed(first)), mark)?;
    for revision in 1..STEPS {
        fuzzer.is_stopping |= revision == STEPS - 4;
        let input = if revision == STEPS - 4 {
            Input::Command(Command::Stop)
        } else {
            fuzzer.draw(rng, revision)
        };
        fuzzer.step(input, mark).map_err(|wrong| format!("step {revision}: {wrong}"))?;
        if rng.one_in(6) {
            fuzzer.explains(&rng.any(&fuzzer.sort.names), mark)?;
        }
    }
    Ok(())
}

impl PlacerFuzzer {
    fn wall(&self) -> WallTime {
        WallTime(self.now.0 / 1_000 + self.ahead_ms)
    }

    fn take(&mut self, entries: &[Entry]) {
        for (key, value) in entries {
            let is_new = self.registry.remove(key).is_some() != value.is_some();
            self.registry.extend(value.clone().map(|value| (key.clone(), value)));
            self.view.take(key, value.as_deref());
            if is_new && key.ends_with(b"/up") {
                self.disturb();
            }
        }
        self.term.iter_mut().for_each(|term| term.has_news = true);
    }

    fn disturb(&mut self) {
        if let Some(term) = &mut self.term {
            (term.left.better, term.better_at) = (0, self.now.after_ms(BETTER.1));
        }
    }

    fn draw(&mut self, rng: &mut Rng, revision: u64) -> Input<Agent> {
        if let Some(tables) = self.term.as_mut().and_then(|it| it.asked.take_if(|_| !rng.one_in(4)))
        {
            let (is_done, key) = (!rng.one_in(6), Key::Table);
            let written = tables.into_iter().filter(|_| is_done);
            self.take(
                &written.map(|(name, it)| entry(&key(name), it.as_ref())).collect::<Vec<_>>(),
            );
            return Input::Command(Command::Placed(is_done));
        }
        let passes_ms = rng.any(&[0, 0, 0, 100, 4_999, 5_000, 29_999, 30_000, 4_000_000]);
        self.now = self.now.after_ms(passes_ms);
        self.ahead_ms += if rng.one_in(30) { rng.below(86_400_000) } else { 0 };
        if let Some(due) = self.agent.deadline().filter(|due| *due <= self.now) {
            self.now = due;
            return Input::Tick;
        }
        if rng.one_in(if self.term.is_some() { 30 } else { 2 }) {
            let current = self.term.as_ref().map(|term| term.token);
            let token = rng.any(&[None, current, Some(revision), Some(revision)]);
            if token != current {
                self.term = token.map(|token| Term {
                    token,
                    left: Allowance { leaving: LEAVING.0, better: 0 },
                    leaving_at: self.now.after_ms(LEAVING.1),
                    better_at: self.now.after_ms(BETTER.1),
                    due: None,
                    has_news: true,
                    asked: None,
                });
            }
            return Input::Command(Command::Placer(token));
        }
        let change = self.sort.change(rng, &self.view, revision);
        self.take(&change);
        if !rng.one_in(25) {
            return Input::Command(Command::Changed(change));
        }
        // After a full reload the placer cannot know which nodes joined or left. After a restart it
        // also has no earlier versions of records.
        if self.view.nodes().into_iter().any(|it| self.view.is_up(it)) {
            self.disturb();
        }
        if rng.one_in(2) && !self.is_stopping {
            (self.agent, self.view, self.term) = (Agent::default(), View::default(), None);
            self.registry.iter().for_each(|(key, value)| self.view.take(key, Some(value)));
        }
        let all = self.registry.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        Input::Command(Command::Loaded(all.collect()))
    }

    fn step(&mut self, input: Input<Agent>, mark: Mark<'_>) -> Result<(), String> {
        let (now, wall, mut events) = (self.now, self.wall(), Events::<Agent>::default());
        self.agent.handle(Cx { me: node(99), now, wall, entropy: 0 }, input, &mut events);
        check_equal("the placer's view must match the registry", self.agent.view(), &self.view)?;
        events.0.retain(|event| !matches!(event, Event::TakePart(_)));
        let (mut meant, is_stopping) = (Vec::new(), self.is_stopping);
        let is_free = |it: &Term| it.asked.is_none() && !is_stopping;
        let thinks = |it: &&mut Term| it.has_news || it.due.is_some_and(|due| due <= now);
        if let Some(term) = self.term.as_mut().filter(|it| is_free(it)).filter(thinks) {
            if term.leaving_at <= now {
                (term.left.leaving, term.leaving_at) = (LEAVING.0, now.after_ms(LEAVING.1));
            }
            if term.better_at <= now {
                (term.left.better, term.better_at) = (BETTER.0, now.after_ms(BETTER.1));
            }
            let plan = Planner::new(&self.view, term.left, Some(wall)).plan(&self.sort.names);
            let paced = plan.postponed.then(|| term.leaving_at.min(term.better_at));
            term.due = earliest(paced, plan.opens_ms.map(|ms| now.after_ms(ms.min(LOOK_MS))));
            (term.left, term.has_news) = (plan.left, false);
            let is_kept =
                |name: &Name| self.view.app(name).is_none() && self.view.placed(name).is_some();
            let reached = [
                plan.postponed,
                plan.opens_ms > Some(LOOK_MS),
                plan.postponed && plan.left.leaving == 0,
                plan.tables.values().flatten().any(|table| table.from.is_some()),
                self.view.unread().any(is_kept),
            ];
            MARKS.iter().zip(reached).filter(|(_, is)| *is).for_each(|(name, _)| mark(name));
            term.asked = Some(plan.tables).filter(|tables| !tables.is_empty());
            meant.extend(
                term.asked.clone().map(|tables| Event::Place { token: term.token, tables }),
            );
        }
        check_equal("the placer's plan must match the model", events.0, meant)?;
        let due = self.term.as_ref().filter(|it| is_free(it)).and_then(|it| it.due);
        check_equal("the placer's next deadline must match the model", self.agent.deadline(), due)
    }

    fn explains(&self, name: &Name, mark: Mark<'_>) -> Result<(), String> {
        let (view, wall) = (&self.view, self.wall());
        let Some(app) = view.app(name) else {
            return check_equal(
                "an unknown application must have an empty explanation",
                explain(view, name),
                vec![],
            );
        };
        let mut planner = Planner::new(view, Allowance::ALL, Some(wall));
        let mut now = planner.lift(name);
        let may = best(&planner.ranks(name, app, &now));
        for transfer in rebalance(view).iter().filter(|it| it.app == *name) {
            let card = view.card(transfer.to).filter(|it| it.cordoned || it.draining);
            check_equal("a rebalance moves nothing to a cordoned or drained node", card, None)?;
        }
        let barred = view.nodes().into_iter().filter(|node| !may.contains(node));
        let meant = may.iter().map(|node| (*node, true)).chain(barred.map(|node| (node, false)));
        let actual = explain(view, name).into_iter().map(|it| (it.node, it.score.is_some()));
        check_equal(
            "the explanation must list nodes best first, with their eligibility",
            actual.collect::<Vec<_>>(),
            meant.collect(),
        )?;

        let table = |wall| Planner::new(view, Allowance::ALL, wall).plan(&[]).tables.remove(name);
        let later = table(None).filter(|open| Some(open) != table(Some(wall)).as_ref()).flatten();
        let nodes = later.iter().flat_map(|it| &it.nodes).take(app.definition.instances());
        let to = nodes.map(|id| id.0).find(|node| !planner.runs(name, *node));
        now.extend(to);
        let meant = to.zip(planner.closed_ms(app, &now)).map(|(to, ms)| (to, ms, ms));
        meant.iter().for_each(|_| mark("explanation shows a waiting move"));
        let actual = awaits(view, name, wall).map(|(to, it, ms)| (to, it.opens_in_ms(wall), ms));
        check_equal(
            "the explanation must show the move that waits for a maintenance window",
            actual,
            meant,
        )
    }
}
