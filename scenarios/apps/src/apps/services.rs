//! Service discovery ([`quorate_core::apps::service`]), and calls to services through any node.
//!
//! Each node builds its own service catalogue from the registry, and routes calls with the
//! production code. Programs answer promptly or crash during a call.
//!
//! Properties: a non-idempotent call is executed at most once. No call is routed to an instance
//! that is not ready or is stopping. The instances of a crashed node leave the catalogue within
//! [`FOUND_US`]. A call is answered in time despite moves, drains, restarts, updates and the crash
//! of one node. At the end, every catalogue lists exactly the running instances.

use quorate_core::apps::service::call::{
    AGAIN_MS, AttemptOutcome, Call, Caller, Next, Target, Then, Whom,
};
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::service::id_of;
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::trial::Named;
use quorate_sim::{
    Fault, HostCx, Kind as Harm, Plan, Ratio, Rng, SimTime, Span, Swarm, View, ms, scenarios,
};

use super::kind::{Kind, SINGLE};
use super::plans::begun;
use super::{Act, Apps, Name};

pub(crate) static SCENARIOS: [Named; 3] = scenarios! { "apps", Apps;
    services "services are called while nodes crash, pause and are partitioned, and applications are moved" ["call retried", "call interrupted"];
    service_moves "services are called continuously while they are moved, drained, restarted and updated" [];
    service_deaths "services are called continuously while nodes crash one after another" ["call retried"];
};

/// Deadline for the instances of a crashed node to leave the catalogue.
const FOUND_US: u64 = ms(5_000);
/// Timeout of a call.
const WITHIN_MS: u64 = 10_000;
/// Deadline for a pool to answer a call.
const SOON_US: u64 = ms(1_000);

/// Settings and checker state for service calls.
#[derive(Clone, Debug, Default)]
pub(super) struct Services {
    /// Whether every call must be answered.
    answered: bool,
    callers: SortedMap<usize, CallerState>,
    /// When each node that is down crashed.
    died: SortedMap<usize, SimTime>,
}

impl Services {
    /// Restarts the expiry deadlines, because leases do not expire without a quorum.
    pub(super) fn restart_leases(&mut self, now: SimTime) {
        self.died.values_mut().for_each(|since| *since = now);
    }
}

/// A node's service catalogue and calls in progress.
#[derive(Clone, Debug, Default)]
struct CallerState {
    catalog: Catalog,
    /// The last registry revision that was applied to the catalogue.
    seen: Option<u64>,
    caller: Caller,
    open: Vec<PendingCall>,
}

/// A call in progress.
#[derive(Clone, Debug)]
struct PendingCall {
    call: Call,
    service: Name,
    may_repeat: bool,
    /// Whether the call must go to the holder of the application's lock.
    is_for_leader: bool,
    since: SimTime,
    /// Number of times that a program has started to execute the call.
    done: u32,
    stage: CallStage,
}

#[derive(Clone, Debug)]
enum CallStage {
    /// An instance will be selected at this time.
    From(SimTime),
    /// The target, its program's run id, and when the program finishes the call.
    Asked(Target, u64, SimTime),
}

impl Apps {
    /// Records a crash of `node` and drops the calls that it was making.
    pub(super) fn forget_calls(&mut self, node: usize, now: SimTime) {
        self.services.callers.remove(&node);
        self.services.died.insert(node, now);
    }

    pub(super) fn is_back(&mut self, node: usize) {
        self.services.died.remove(&node);
    }

    /// Updates the catalogue, occasionally starts a call, and advances the calls in progress.
    pub(super) fn call(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let services: Vec<u8> = (0..self.kinds.len() as u8)
            .filter(|app| self.kinds[usize::from(*app)].service)
            .collect();
        if services.is_empty() {
            return;
        }
        let mut state = self.services.callers.remove(&node).unwrap_or_default();
        if self.reaches(node) {
            self.follow(&mut state, cx);
        }
        let (now, active) = (cx.now(), cx.view().healed().is_none());
        if state.seen.is_some() && active && now >= SimTime::secs(6) && cx.rng().below(6) == 0 {
            let app = services[cx.rng().below(services.len() as u64) as usize];
            let (service, may_repeat) = (Apps::name(app), cx.rng().below(2) == 0);
            let is_for_leader = self.kinds[usize::from(app)].is_single() && cx.rng().below(2) == 0;
            let until = cx.view().monotonic(node).after_ms(WITHIN_MS);
            let call = Call::new(service.clone(), until, may_repeat);
            let (since, stage) = (now, CallStage::From(now));
            state.open.push(PendingCall {
                call,
                service,
                may_repeat,
                is_for_leader,
                since,
                done: 0,
                stage,
            });
        }
        let open = std::mem::take(&mut state.open);
        for mut one in open {
            match self.advance_call(node, &mut state, &mut one, cx) {
                Ok(true) => {}
                Ok(false) => state.open.push(one),
                Err(why) => cx.fail(format!("{why} (call to {})", one.service)),
            }
        }
        self.services.callers.insert(node, state);
    }

    /// Applies registry changes to the catalogue, and checks that it lists no long-dead instance.
    fn follow(&mut self, state: &mut CallerState, cx: &mut HostCx<'_, Self>) {
        match state.seen.and_then(|seen| self.registry.since_each(seen)) {
            Some(changes) => {
                for (revision, (key, value)) in changes {
                    state.catalog.take(revision, &key, value.as_deref());
                }
            }
            None => state.catalog = Catalog::load(self.registry.revision(), self.registry.all()),
        }
        state.seen = Some(self.registry.revision());
        let now = cx.now();
        let dead = |id: &str| {
            self.services.died.iter().any(|(node, since)| {
                let is_its = id.ends_with(&format!(".{}", cx.view().id(*node)));
                is_its && now.0 - since.0 > FOUND_US
            })
        };
        if let Some(found) = state.catalog.find(&Filter::default()).find(|found| dead(found.id)) {
            let why = format!(
                "a crashed node's instances must leave the catalogue within 5 s: {} is still listed",
                found.id
            );
            cx.fail(why);
        }
    }

    /// Advances a call. Returns whether it has finished.
    fn advance_call(
        &mut self,
        node: usize,
        state: &mut CallerState,
        open: &mut PendingCall,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<bool, String> {
        let (now, clock) = (cx.now(), cx.view().monotonic(node));
        loop {
            match &open.stage {
                CallStage::From(from) if *from > now => return Ok(false),
                CallStage::From(_) => {
                    let selector = self.whom(open, cx);
                    match state.caller.next(clock, &mut open.call, &state.catalog, selector) {
                        Next::Ask(target) => {
                            let came = self.reach(open, target.clone(), selector, cx)?;
                            let Some(came) = came else { continue };
                            if self.on_outcome(state, open, &target, came, cx)? {
                                return Ok(true);
                            }
                        }
                        Next::Wait => open.stage = CallStage::From(now.after_us(ms(AGAIN_MS))),
                        Next::Late(why) => return self.on_call_timeout(open, &why, cx),
                    }
                }
                CallStage::Asked(_, _, until) if *until > now => return Ok(false),
                CallStage::Asked(target, run, _) => {
                    let (target, run) = (target.clone(), *run);
                    let lives = self.programs.iter().any(|program| {
                        program.run == run
                            && program.node.to_string() == target.address
                            && program.app == open.service
                    });
                    let came = if lives {
                        AttemptOutcome::Answer
                    } else {
                        cx.mark("call interrupted");
                        AttemptOutcome::Broken("it has died".to_owned())
                    };
                    open.stage = CallStage::From(now);
                    if self.on_outcome(state, open, &target, came, cx)? {
                        return Ok(true);
                    }
                }
            }
        }
    }

    /// Returns which instances may receive the call.
    fn whom(&self, open: &PendingCall, cx: &HostCx<'_, Self>) -> Whom {
        if !open.is_for_leader {
            return Whom::Anybody;
        }
        let holds = |node: &usize| self.seat(*node, &open.service).is_some();
        let holder = (0..self.nodes).find(holds);
        holder.map_or(Whom::Nobody, |node| Whom::On(cx.view().id(node)))
    }

    /// Sends a call to an instance. Returns the outcome if it is known immediately.
    fn reach(
        &mut self,
        open: &mut PendingCall,
        target: Target,
        selector: Whom,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<Option<AttemptOutcome>, String> {
        let now = cx.now();
        let node: usize = target.address.parse().map_err(|_| {
            format!("a call's target must have the address of a node: found {target:?}")
        })?;
        if target.id != id_of(&open.service, cx.view().id(node)) {
            return Err(format!(
                "a call's target must be an instance of the service: found {target:?}"
            ));
        }
        if let Whom::On(meant) = selector
            && meant != cx.view().id(node)
        {
            return Err(format!(
                "a call for the leader must go to the lock holder: found {target:?}"
            ));
        }
        let here = |program: &&super::Program| {
            let lives = program.ends.is_none_or(|ends| ends > now);
            let ready = program.ready.is_some_and(|ready| ready <= now);
            program.node == node && program.app == open.service && lives && ready
        };
        let Some(run) = self.programs.iter().find(here).map(|program| program.run) else {
            cx.mark("call retried");
            return Ok(Some(AttemptOutcome::Unreached(
                "the interest must be empty exactly when there are no subscribers".to_owned(),
            )));
        };
        open.done += 1;
        if open.done > 1 && !open.may_repeat {
            return Err(
                "a non-idempotent call must be executed at most once, but was executed twice"
                    .to_owned(),
            );
        }
        open.stage = CallStage::Asked(target, run, now.after_us(ms(1 + cx.rng().below(60))));
        Ok(None)
    }

    /// Handles the outcome of one attempt. Returns whether the call has finished.
    fn on_outcome(
        &mut self,
        state: &mut CallerState,
        open: &mut PendingCall,
        target: &Target,
        came: AttemptOutcome,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<bool, String> {
        let clock = cx.view().monotonic(cx.node());
        match state.caller.heard(clock, &mut open.call, &target.id, came) {
            Then::Answered => {
                let took_us = cx.now().0 - open.since.0;
                let is_pool = self.kind(&open.service).pool.is_some();
                if self.services.answered && is_pool && took_us > SOON_US {
                    return Err(format!(
                        "a pool must answer within {} ms: it took {} ms",
                        SOON_US / 1_000,
                        took_us / 1_000
                    ));
                }
                Ok(true)
            }
            Then::GoOn => Ok(false),
            Then::Late(why) => self.on_call_timeout(open, &why, cx),
            Then::Broken(_) if !open.may_repeat && open.done == 1 => Ok(true),
            Then::Broken(why) => Err(format!(
                "an interrupted call must be retried if that is safe, but it failed: {why}"
            )),
        }
    }

    /// Handles a call that has timed out.
    fn on_call_timeout(
        &self,
        open: &PendingCall,
        why: &str,
        cx: &HostCx<'_, Self>,
    ) -> Result<bool, String> {
        let waited_ms = (cx.now().0 - open.since.0) / 1_000;
        match self.services.answered {
            true => {
                Err(format!("every call must be answered: no answer after {waited_ms} ms: {why}"))
            }
            false => Ok(true),
        }
    }

    /// Checks that every node's catalogue lists exactly the running instances.
    pub(super) fn check_catalogues(&self, view: &View<'_, Self>) -> Result<(), String> {
        for (node, state) in &self.services.callers {
            let is_found = |app: &usize| self.kinds[*app].service && !self.kinds[*app].dies;
            for app in (0..self.kinds.len()).filter(is_found) {
                let name = Apps::name(app as u8);
                let filter = Filter { is_well: true, ..Filter::of(name.clone()) };
                let found: Vec<&str> = state.catalog.find(&filter).map(|found| found.id).collect();
                let runs = self.alive(&name, view.now());
                let mut runs: Vec<String> =
                    runs.map(|program| id_of(&name, view.id(program.node))).collect();
                runs.sort_unstable();
                if found != runs {
                    return Err(format!(
                        "a catalogue must list exactly the running instances: expected {runs:?}, \
                         found {found:?} on node {node}"
                    ));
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
    (apps.services.answered, apps.checks_quiescence) = (true, true);
    (apps, plan)
}

/// A pool of two continues with one instance, and soon replaces the other.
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
