//! Restores to a point in time, from the history that one replica records while it goes down, falls
//! out of sync, stalls, and has its clock stepped.
//!
//! - A restore to a time has no commit that began after it, and every commit that was acknowledged
//!   more than [`RESOLUTION_MS`] before it, or it is refused. Times are those of the node's clock.
//!   If that showed a time twice, this holds for each moment at which the replica was undisturbed.
//! - It is not refused if the clock was never stepped, and the replica was undisturbed at that time.

use quorate_core::machine::{Cx, Effects, Input, Machine, Never, Time, WallTime, earliest};
use quorate_core::replication::Position;
use quorate_core::replication::timeline::{Extension, Recorder, State, Timeline, next_check};
use quorate_sim::trial::Named;
use quorate_sim::{Fault, HostCx, Loss, Plan, Rng, SimTime, System, View, ms, scenarios, secs};
use serde::{Deserialize, Serialize};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "restore points", Restores;
    database_restores "restores to a point in time on a replica with outages, stalls and clock steps" [RESTORED, REFUSED, AFTER_A_STEP];
};

const RESTORED: &str = "restored";
const REFUSED: &str = "restore refused";
const AFTER_A_STEP: &str = "restored after a clock step";
/// How much older than the requested time a restore point may be: a late check, and a clock step
/// that the check has yet to notice. It is within the minute that the manual allows.
const RESOLUTION_MS: u64 = 45_000;
const ACTIVE_S: u64 = 900;
/// Time for which the host keeps an extension in memory only.
const GATHER_MS: u64 = 250;

/// What the replica finds when it looks at its database and its clock.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Surroundings {
    /// The number of commits in the database, while the replica is in sync.
    commits: Option<u64>,
    clock_error_ms: i64,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum Command {
    Update(Surroundings),
    /// Delays the next check by this many milliseconds.
    Stall(u64),
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum Record {
    /// A state, and the number of commits that it has.
    State(State, u64),
    Timeline(Timeline),
    Extension(Extension),
}

/// The host of a replica's history. Its event is a completed check.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    surroundings: Surroundings,
    recorder: Recorder,
    states: Vec<State>,
    /// The number of commits in each state.
    contents: Vec<u64>,
    /// As it is stored, without its extension. Restores see only what is stored.
    timeline: Timeline,
    extension: Option<Extension>,
    /// An extension that is yet to be stored, and when that is due.
    gathered: Option<(Extension, Time)>,
    /// `None` while the replica waits to be in sync again.
    check_at: Option<Time>,
}

impl Replica {
    fn stored_timeline(&self) -> Timeline {
        let mut timeline = self.timeline.clone();
        self.extension.into_iter().for_each(|extension| timeline.extend(extension));
        timeline
    }

    fn store(&mut self, record: Record, fx: &mut dyn Effects<Self>) {
        self.restore(record.clone());
        fx.persist(record);
    }

    /// Returns the number of commits that a restore to `at_ms` has, unless it is refused.
    fn restore_to(&self, at_ms: u64) -> Option<u64> {
        let (number, _) = self.stored_timeline().state_at(&self.states, at_ms)?;
        Some(self.contents[number as usize - 1])
    }

    fn record(&mut self, cx: Cx, fx: &mut dyn Effects<Self>) {
        let Surroundings { commits, clock_error_ms } = self.surroundings;
        self.check_at = None;
        let Some(commits) = commits else { return self.recorder.on_out_of_sync() };
        let wall = WallTime(cx.wall.0.saturating_add_signed(clock_error_ms));
        let position = Position { txid: commits, checksum: commits };
        if self.recorder.needs_state(position) && self.contents.last() != Some(&commits) {
            let state = Record::State((self.states.len() as u64 + 1, wall.0), commits);
            self.store(state, fx);
        }

        let mut timeline = self.stored_timeline();
        self.gathered.into_iter().for_each(|(extension, _)| timeline.extend(extension));
        let check = self.recorder.check(cx.now, wall, self.states.len() as u64, position);
        let extension = timeline.observe(check);
        match extension {
            Some(extension) => self.gathered = Some((extension, cx.now.after_ms(GATHER_MS))),
            None => self.store(Record::Timeline(timeline), fx),
        }

        self.check_at = Some(next_check(cx.now, extension.is_some()));
        fx.emit_now(());
    }
}

impl Machine for Replica {
    type Message = Never;
    type Record = Record;
    type Command = Command;
    type Event = ();

    fn restore(&mut self, record: Record) {
        match record {
            Record::State(state, commits) => {
                self.states.push(state);
                self.contents.push(commits);
            }
            Record::Timeline(timeline) => self.timeline = timeline,
            Record::Extension(extension) => self.extension = Some(extension),
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Command(Command::Update(surroundings)) => {
                self.surroundings = surroundings;
                self.check_at.get_or_insert(cx.now);
            }
            Input::Command(Command::Stall(ms)) => {
                self.check_at = self.check_at.map(|at| at.max(cx.now.after_ms(ms)));
            }
            Input::Tick => {
                if let Some((extension, _)) = self.gathered.take_if(|(_, due)| *due <= cx.now) {
                    self.store(Record::Extension(extension), fx);
                }
                if self.check_at.is_some_and(|at| at <= cx.now) {
                    self.record(cx, fx);
                }
            }
            Input::Start | Input::Link { .. } | Input::Message { .. } => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.check_at, self.gathered.map(|(_, due)| due))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// A commit begins and is acknowledged, on whichever node is the primary.
    Commit,
    InSync(bool),
    Stall(u32),
    /// Steps the clock, so that it is wrong by this many milliseconds.
    SetClock(i32),
    /// Restores to the moment this many milliseconds ago, by the node's clock and by a correct one.
    Restore(u32),
}

/// A period without a clock step.
#[derive(Clone, Copy, Debug)]
struct Period {
    from_ms: u64,
    error_ms: i64,
    /// Whether the replica was down, out of sync or stalled between the checks around its start.
    is_unobserved: bool,
}

/// All times are those of a correct clock.
#[derive(Clone, Debug)]
pub(crate) struct Restores {
    commits: Vec<u64>,
    periods: Vec<Period>,
    is_in_sync: bool,
    /// From the last check before each disturbance to the first one after it.
    disturbances: Vec<(u64, u64)>,
    checked_ms: u64,
    stalled_until_ms: u64,
}

impl Restores {
    fn update(&self, cx: &mut HostCx<'_, Self>) {
        let commits = self.is_in_sync.then_some(self.commits.len() as u64);
        let clock_error_ms = self.periods.last().map_or(0, |period| period.error_ms);
        cx.command(Command::Update(Surroundings { commits, clock_error_ms }));
    }

    fn is_disturbed(&self) -> bool {
        self.disturbances.last().is_some_and(|(_, to_ms)| *to_ms == u64::MAX)
    }

    fn disturb(&mut self) {
        if !self.is_disturbed() {
            self.disturbances.push((self.checked_ms, u64::MAX));
        }
    }

    /// Returns the moments for which the clock reading `at_ms` can stand: those at which the clock
    /// showed it or was about to, and steps across it that the replica could not observe.
    fn moments(&self, at_ms: u64) -> Vec<u64> {
        let mut moments = Vec::new();
        for (index, period) in self.periods.iter().enumerate() {
            let (moment, next) =
                (at_ms.saturating_add_signed(-period.error_ms), self.periods.get(index + 1));
            let end_ms = next.map_or(u64::MAX, |next| next.from_ms + RESOLUTION_MS);
            moments.extend((period.from_ms..=end_ms).contains(&moment).then_some(moment));
            if let Some(next) = next.filter(|next| next.is_unobserved) {
                let [from, to] =
                    [period, next].map(|it| next.from_ms.saturating_add_signed(it.error_ms));
                moments.extend((from..=to).contains(&at_ms).then_some(next.from_ms));
            }
        }
        moments
    }

    /// Returns the moments up to `now_ms` at which the clock showed `at_ms`, with no step or
    /// disturbance nearby.
    fn observed_moments(&self, at_ms: u64, now_ms: u64) -> impl Iterator<Item = u64> {
        self.periods.iter().filter_map(move |period| {
            let moment = at_ms.saturating_add_signed(-period.error_ms);
            let (from, to) = (moment.saturating_sub(RESOLUTION_MS), moment + RESOLUTION_MS);
            let latest = self.periods.iter().rfind(|it| it.from_ms <= to)?;
            let is_steady = period.from_ms < from && std::ptr::eq(latest, period);
            let is_disturbed = self.disturbances.iter().any(|it| it.0 <= to && from <= it.1);
            (moment <= now_ms && is_steady && !is_disturbed).then_some(moment)
        })
    }

    fn check_restore(&self, at_ms: u64, view: &View<'_, Self>) -> Result<(), String> {
        let Some(replica) = view.machine(0) else { return Ok(()) };
        let Some(restored) = replica.restore_to(at_ms) else {
            view.mark(REFUSED);
            let is_near = |(from, to): &(u64, u64)| (*from..=*to).contains(&at_ms);
            if self.periods.len() == 1 && !self.disturbances.iter().any(is_near) {
                return Err(format!(
                    "a restore to an undisturbed time must succeed: {at_ms} was refused"
                ));
            }
            return Ok(());
        };
        view.mark(if self.periods.len() == 1 { RESTORED } else { AFTER_A_STEP });
        let until = |at_ms: u64| self.commits.partition_point(|it| *it <= at_ms) as u64;
        let allowed = |moment: u64| until(moment.saturating_sub(RESOLUTION_MS))..=until(moment);
        let mut observed = self.observed_moments(at_ms, view.wall(0).0).map(allowed);
        let allowed: Vec<_> = match observed.find(|commits| !commits.contains(&restored)) {
            Some(commits) => vec![commits],
            None => self.moments(at_ms).into_iter().map(allowed).collect(),
        };
        if allowed.iter().any(|commits| commits.contains(&restored)) {
            return Ok(());
        }
        Err(format!(
            "a restore must have the commits from before its time and none from after it, or be \
             refused: that to {at_ms} has {restored} commits, expected one of {allowed:?}"
        ))
    }
}

impl System for Restores {
    type Machine = Replica;
    type Op = Op;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Replica {
        Replica {
            surroundings: Surroundings::default(),
            recorder: Recorder::default(),
            states: Vec::new(),
            contents: Vec::new(),
            timeline: Timeline::new(0),
            extension: None,
            gathered: None,
            check_at: None,
        }
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        let now_ms = cx.view().wall(node).0;
        match op {
            Op::Commit => self.commits.push(now_ms),
            Op::InSync(is_in_sync) => {
                self.is_in_sync = is_in_sync;
                self.disturb();
            }
            Op::Stall(ms) => {
                cx.command(Command::Stall(ms.into()));
                self.stalled_until_ms = self.stalled_until_ms.max(now_ms + u64::from(ms));
                self.disturb();
            }
            Op::SetClock(error_ms) => {
                let error_ms = error_ms.into();
                self.periods.push(Period { from_ms: now_ms, error_ms, is_unobserved: false });
            }
            Op::Restore(ago_ms) => {
                let moment = now_ms.saturating_sub(ago_ms.into());
                let period = self.periods.iter().rfind(|period| period.from_ms <= moment);
                let reading = moment.saturating_add_signed(period.map_or(0, |it| it.error_ms));
                let check = |at_ms| self.check_restore(at_ms, &cx.view());
                if let Err(violation) = check(reading).and_then(|()| check(moment)) {
                    cx.fail(violation);
                }
            }
        }
        self.update(cx);
    }

    fn event(&mut self, node: usize, (): (), cx: &mut HostCx<'_, Self>) {
        self.checked_ms = cx.view().wall(node).0;
        if self.is_disturbed() {
            let (from_ms, to_ms) = self.disturbances.last_mut().expect("there is a disturbance");
            // A check can be reported just after the replica fell out of sync, in the same instant.
            if self.is_in_sync && self.checked_ms >= self.stalled_until_ms {
                *to_ms = self.checked_ms;
            }
            let periods = self.periods.iter_mut().filter(|period| period.from_ms >= *from_ms);
            periods.for_each(|period| period.is_unobserved = true);
        }
    }

    fn crashed(&mut self, _: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        self.disturb();
    }

    fn restarted(&mut self, _: usize, cx: &mut HostCx<'_, Self>) {
        self.disturb();
        self.update(cx);
    }
}

fn database_restores(seed: u64) -> (Restores, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "restore points", 0);
    let system = Restores {
        commits: Vec::new(),
        periods: vec![Period { from_ms: 0, error_ms: 0, is_unobserved: false }],
        is_in_sync: true,
        disturbances: Vec::new(),
        checked_ms: 0,
        stalled_until_ms: 0,
    };
    let mut plan = Plan::calm(SimTime::secs(ACTIVE_S));
    let moment = |rng: &mut Rng| SimTime::ms(rng.below(ACTIVE_S * 1_000));
    let duration_ms = |rng: &mut Rng| 1 + (rng.below(200_000) >> rng.below(4));
    // Commits come in bursts, so that some outages miss none.
    for _ in 0..1 + rng.below(12) {
        let (start, lasts_ms) = (moment(rng), duration_ms(rng));
        for _ in 0..=lasts_ms / 4_000 {
            plan = plan.op(start.after_us(ms(rng.below(lasts_ms))), 0, Op::Commit);
        }
    }
    for kind in 0..4 {
        for _ in 0..rng.below(3).min(1) * (1 + rng.below(3)) {
            let (at, lasts_ms) = (moment(rng), duration_ms(rng));
            let end = at.after_us(ms(lasts_ms));
            plan = match kind {
                0 => plan.fault(at, Fault::crash(0).lasting(ms(lasts_ms))),
                1 => plan.op(at, 0, Op::InSync(false)).op(end, 0, Op::InSync(true)),
                2 => plan.op(at, 0, Op::Stall(lasts_ms as u32)),
                _ => {
                    let error_ms = rng.around_zero(3_600_000) >> rng.below(12);
                    plan.op(at, 0, Op::SetClock(error_ms as i32)).op(end, 0, Op::SetClock(0))
                }
            };
        }
    }
    for _ in 0..100 {
        let at = moment(rng).after_us(secs(1));
        let ago_ms = rng.below(at.0 / 1_000) >> [0, 7][rng.below(2) as usize];
        plan = plan.op(at, 0, Op::Restore(ago_ms as u32));
    }
    (system, plan)
}
