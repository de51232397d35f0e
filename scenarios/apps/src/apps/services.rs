//! Services of applications ([`quorate_core::apps::service`]), and calls to them through any node.
//!
//! Each node follows the registry into a catalog of its own, and calls as production does. Programs answer soon, or die in
//! the middle of it.
//!
//! What must hold: what may not be done twice is done once at most; nobody is sent to a program that is not ready, nor to
//! one that is told to stop; whoever dies is found no more after [`FOUND_US`]; and a call has its answer in time, whatever
//! is moved, drained, restarted or replaced, and though one machine dies. In the end all nodes find just what runs.

use std::collections::BTreeMap;

use quorate_core::apps::service::call::{AGAIN_MS, Call, Caller, Came, Next, Target, Then, Whom};
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::service::id_of;
use quorate_sim::trial::Named;
use quorate_sim::{
    Fault, HostCx, Kind as Harm, Plan, Ratio, Rng, SimTime, Span, Swarm, View, ms, scenarios,
};

use super::kind::{Kind, SINGLE};
use super::plans::begun;
use super::{Act, Apps, Name};

pub(crate) static SCENARIOS: [Named; 3] = scenarios! { "apps", Apps;
    services "programs are called while nodes die, are paused and cut off, and programs are moved" ["called again", "broken off"];
    service_moves "programs are called all the time while they are moved, drained, restarted and replaced" [];
    service_deaths "programs are called all the time, and one machine after the other dies" ["called again"];
};

/// What ran on a machine that has died is found no more after so long.
const FOUND_US: u64 = ms(5_000);
/// A call has to be answered by then.
const WITHIN_MS: u64 = 10_000;
/// A pool has answered by then.
const SOON_US: u64 = ms(1_000);

/// What is known of calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Services {
    /// No call may be in vain.
    answered: bool,
    desks: BTreeMap<usize, Desk>,
    /// Since when nodes are dead.
    died: BTreeMap<usize, SimTime>,
}

impl Services {
    /// No lease ends while there is no majority.
    pub(super) fn leases_begin_anew(&mut self, now: SimTime) {
        self.died.values_mut().for_each(|since| *since = now);
    }
}

/// What a node does about calls.
#[derive(Clone, Debug, Default)]
struct Desk {
    catalog: Catalog,
    /// Up to where the catalog follows the registry.
    seen: Option<u64>,
    caller: Caller,
    open: Vec<Open>,
}

/// A call that is under way.
#[derive(Clone, Debug)]
struct Open {
    call: Call,
    service: Name,
    may_repeat: bool,
    /// It is for whoever holds the application's name.
    is_for_leader: bool,
    since: SimTime,
    /// How often a program began to do what was asked.
    done: u32,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    /// It is looked for somebody from then on.
    From(SimTime),
    /// This run of a program is at it until then.
    Asked(Target, u64, SimTime),
}

impl Apps {
    /// A node has died, and whoever called there.
    pub(super) fn forget_calls(&mut self, node: usize, now: SimTime) {
        self.services.desks.remove(&node);
        self.services.died.insert(node, now);
    }

    pub(super) fn is_back(&mut self, node: usize) {
        self.services.died.remove(&node);
    }

    /// Follows the registry, calls somebody now and then, and goes on with what is under way.
    pub(super) fn call(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let services: Vec<u8> = (0..self.kinds.len() as u8)
            .filter(|app| self.kinds[usize::from(*app)].service)
            .collect();
        if services.is_empty() {
            return;
        }
        let mut desk = self.services.desks.remove(&node).unwrap_or_default();
        if self.reaches(node) {
            self.follow(&mut desk, cx);
        }
        let (now, active) = (cx.now(), cx.view().healed().is_none());
        if desk.seen.is_some() && active && now >= SimTime::secs(6) && cx.rng().below(6) == 0 {
            let app = services[cx.rng().below(services.len() as u64) as usize];
            let (service, may_repeat) = (Apps::name(app), cx.rng().below(2) == 0);
            let is_for_leader = self.kinds[usize::from(app)].is_single() && cx.rng().below(2) == 0;
            let until = cx.view().monotonic(node).after_ms(WITHIN_MS);
            let call = Call::new(service.clone(), until, may_repeat);
            let (since, stage) = (now, Stage::From(now));
            desk.open.push(Open {
                call,
                service,
                may_repeat,
                is_for_leader,
                since,
                done: 0,
                stage,
            });
        }
        let open = std::mem::take(&mut desk.open);
        for mut one in open {
            match self.go_on(node, &mut desk, &mut one, cx) {
                Ok(true) => {}
                Ok(false) => desk.open.push(one),
                Err(why) => cx.fail(format!("a call to {}: {why}", one.service)),
            }
        }
        self.services.desks.insert(node, desk);
    }

    /// Takes up what has changed in the registry.
    fn follow(&mut self, desk: &mut Desk, cx: &mut HostCx<'_, Self>) {
        match desk.seen.and_then(|seen| self.registry.since_each(seen)) {
            Some(changes) => {
                for (revision, (key, value)) in changes {
                    desk.catalog.take(revision, &key, value.as_deref());
                }
            }
            None => desk.catalog = Catalog::load(self.registry.revision(), self.registry.all()),
        }
        desk.seen = Some(self.registry.revision());
        let now = cx.now();
        let dead = |id: &str| {
            self.services.died.iter().any(|(node, since)| {
                let is_its = id.ends_with(&format!(".{}", cx.view().id(*node)));
                is_its && now.0 - since.0 > FOUND_US
            })
        };
        if let Some(found) = desk.catalog.find(&Filter::default()).find(|found| dead(found.id)) {
            let why = format!("{} is found, and its machine is dead for long", found.id);
            cx.fail(why);
        }
    }

    /// Goes on with a call; whether it is over.
    fn go_on(
        &mut self,
        node: usize,
        desk: &mut Desk,
        open: &mut Open,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<bool, String> {
        let (now, clock) = (cx.now(), cx.view().monotonic(node));
        loop {
            match &open.stage {
                Stage::From(from) if *from > now => return Ok(false),
                Stage::From(_) => {
                    let whom = self.whom(open, cx);
                    match desk.caller.next(clock, &mut open.call, &desk.catalog, whom) {
                        Next::Ask(target) => {
                            let came = self.reach(open, target.clone(), whom, cx)?;
                            let Some(came) = came else { continue };
                            if self.came(desk, open, &target, came, cx)? {
                                return Ok(true);
                            }
                        }
                        Next::Wait => open.stage = Stage::From(now.after_us(ms(AGAIN_MS))),
                        Next::Late(why) => return self.in_vain(open, &why, cx),
                    }
                }
                Stage::Asked(_, _, until) if *until > now => return Ok(false),
                Stage::Asked(target, run, _) => {
                    let (target, run) = (target.clone(), *run);
                    let lives = self.programs.iter().any(|program| {
                        program.run == run
                            && program.node.to_string() == target.address
                            && program.app == open.service
                    });
                    let came = if lives {
                        Came::Answer
                    } else {
                        cx.mark("broken off");
                        Came::Broken("it has died".to_owned())
                    };
                    open.stage = Stage::From(now);
                    if self.came(desk, open, &target, came, cx)? {
                        return Ok(true);
                    }
                }
            }
        }
    }

    /// Whom a call is for.
    fn whom(&self, open: &Open, cx: &HostCx<'_, Self>) -> Whom {
        if !open.is_for_leader {
            return Whom::Anybody;
        }
        let holds = |node: &usize| self.seat(*node, &open.service).is_some();
        let holder = (0..self.nodes).find(holds);
        holder.map_or(Whom::Nobody, |node| Whom::On(cx.view().id(node)))
    }

    /// Sends a call to a program: what came of it, if that is known at once.
    fn reach(
        &mut self,
        open: &mut Open,
        target: Target,
        whom: Whom,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<Option<Came>, String> {
        let now = cx.now();
        let node: usize = target.address.parse().map_err(|_| format!("{target:?} is nowhere"))?;
        if target.id != id_of(&open.service, cx.view().id(node)) {
            return Err(format!("{target:?} is no instance of it"));
        }
        if let Whom::On(meant) = whom
            && meant != cx.view().id(node)
        {
            return Err(format!("it was for another than {target:?}"));
        }
        let here = |program: &&super::Program| {
            let lives = program.ends.is_none_or(|ends| ends > now);
            let ready = program.ready.is_some_and(|ready| ready <= now);
            program.node == node && program.app == open.service && lives && ready
        };
        let Some(run) = self.programs.iter().find(here).map(|program| program.run) else {
            cx.mark("called again");
            return Ok(Some(Came::Unreached("nobody listens".to_owned())));
        };
        open.done += 1;
        if open.done > 1 && !open.may_repeat {
            return Err("it was done twice, and may not be".to_owned());
        }
        open.stage = Stage::Asked(target, run, now.after_us(ms(1 + cx.rng().below(60))));
        Ok(None)
    }

    /// Something came of asking an instance; whether the call is over.
    fn came(
        &mut self,
        desk: &mut Desk,
        open: &mut Open,
        target: &Target,
        came: Came,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<bool, String> {
        let clock = cx.view().monotonic(cx.node());
        match desk.caller.heard(clock, &mut open.call, &target.id, came) {
            Then::Answered => {
                let took_us = cx.now().0 - open.since.0;
                let is_pool = self.kind(&open.service).pool.is_some();
                if self.services.answered && is_pool && took_us > SOON_US {
                    return Err(format!("it took {} ms", took_us / 1_000));
                }
                Ok(true)
            }
            Then::GoOn => Ok(false),
            Then::Late(why) => self.in_vain(open, &why, cx),
            Then::Broken(_) if !open.may_repeat && open.done == 1 => Ok(true),
            Then::Broken(why) => Err(format!("it could have been made again: {why}")),
        }
    }

    /// A call has no answer.
    fn in_vain(&self, open: &Open, why: &str, cx: &HostCx<'_, Self>) -> Result<bool, String> {
        let waited_ms = (cx.now().0 - open.since.0) / 1_000;
        match self.services.answered {
            true => Err(format!("nobody has answered for {waited_ms} ms: {why}")),
            false => Ok(true),
        }
    }

    /// All nodes find what runs, and nothing else.
    pub(super) fn found_as_it_is(&self, view: &View<'_, Self>) -> Result<(), String> {
        for (node, desk) in &self.services.desks {
            let is_found = |app: &usize| self.kinds[*app].service && !self.kinds[*app].dies;
            for app in (0..self.kinds.len()).filter(is_found) {
                let name = Apps::name(app as u8);
                let filter = Filter { is_well: true, ..Filter::of(name.clone()) };
                let found: Vec<&str> = desk.catalog.find(&filter).map(|found| found.id).collect();
                let runs = self.alive(&name, view.now());
                let mut runs: Vec<String> =
                    runs.map(|program| id_of(&name, view.id(program.node))).collect();
                runs.sort_unstable();
                if found != runs {
                    return Err(format!("node {node} finds {found:?}, and {runs:?} run"));
                }
            }
        }
        Ok(())
    }
}

const SERVES: Kind = Kind { service: true, ..SINGLE };
const POOL: Kind = Kind { pool: Some(2), ..SERVES };

fn services(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "services", 0);
    let kinds = [SERVES, POOL, Kind { dies: true, ..POOL }];
    let mut plan = begun(&kinds, 40);
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(3_000, 20_000), span(50, 9_000));
    let swarm = swarm.with(Harm::Pause, span(3_000, 20_000), span(50, 3_000));
    plan.swarm = Swarm { on: Ratio::new(2, 3), ..swarm };
    let mut at = 8_000;
    while at < 36_000 {
        let (node, app) = (rng.below(3) as usize, rng.below(2) as u8);
        plan = match rng.below(3) {
            0 => plan.op(SimTime::ms(at), node, Act::Move(app, node)),
            1 => plan.op(SimTime::ms(at), node, Act::Restart(app)),
            _ => plan.op(SimTime::ms(at), node, Act::Cut(true)).op(
                SimTime::ms(at + 500 + rng.below(3_000)),
                node,
                Act::Cut(false),
            ),
        };
        at += 1_000 + rng.below(5_000);
    }
    (Apps::new(3, &kinds), plan)
}

fn service_moves(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "service moves", 0);
    let kinds = [SERVES, POOL];
    let mut plan = begun(&kinds, 40);
    let mut at = 7_000;
    while at < 34_000 {
        let (node, app) = (rng.below(3) as usize, rng.below(2) as u8);
        plan = match rng.below(4) {
            0 => plan.op(SimTime::ms(at), 0, Act::Drain(node, true)).op(
                SimTime::ms(at + 5_000),
                0,
                Act::Drain(node, false),
            ),
            1 => plan.op(SimTime::ms(at), 0, Act::Restart(app)),
            2 => plan.op(SimTime::ms(at), 0, Act::Apply(app)),
            _ => plan.op(SimTime::ms(at), 0, Act::Move(app, node)),
        };
        at += 5_500 + rng.below(3_000);
    }
    let mut apps = Apps::new(3, &kinds);
    (apps.services.answered, apps.rests) = (true, true);
    (apps, plan)
}

/// A pool of two goes on with one, and has another soon.
fn service_deaths(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "service deaths", 0);
    let kinds = [POOL];
    let mut plan = begun(&kinds, 50);
    let mut at = 7_000;
    while at < 40_000 {
        let (node, away_ms) = (rng.below(4) as usize, 500 + rng.below(8_000));
        plan = plan.fault(SimTime::ms(at), Fault::crash(node).lasting(ms(away_ms)));
        at += 12_000 + rng.below(3_000);
    }
    let mut apps = Apps::new(4, &kinds);
    apps.services.answered = true;
    (apps, plan)
}
