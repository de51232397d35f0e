//! Rings ([`quorate_core::apps::ring`]) in the simulator. Programs release partitions promptly,
//! late or never. The registry loses responses, or applies a write long after the request has timed
//! out.
//!
//! Properties: no partition ever has two owners. A partition whose owner has died gets a new one
//! within the lease TTL plus a second, whichever other nodes are down. A moved partition is unowned
//! for at most 100 ms. No more partitions move than necessary. The next owner receives the previous
//! owner's last note and a higher fencing token. A program is assigned only partitions that the
//! registry records for its node. At the end, ownership matches the placement table, and the nodes'
//! partition counts differ by at most one.

use quorate_core::apps::definition::partition_data::PartitionData;
use quorate_core::apps::record::{Key, Table, encode};
use quorate_core::apps::ring::protocol::{FromProgram, ToProgram};
use quorate_core::apps::ring::registry::{Owner, RingKey, RingMember, Write};
use quorate_core::apps::ring::{Order, Partition, RingInput};
use quorate_core::apps::values::{Id, Span as Duration};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::Fence;
use quorate_sim::trial::Named;
use quorate_sim::{
    Fault, HostCx, Kind as Harm, Plan, Ratio, Rng, SimTime, Span, Swarm, View, ms, scenarios,
};

use super::kind::{Kind, SINGLE};
use super::partition_data::Directories;
use super::plans::begun;
use super::{Act, Apps, Command, Name, TTL_MS};

pub(crate) static SCENARIOS: [Named; 4] = scenarios! { "apps", Apps;
    ring "ring nodes crash, pause, are partitioned and drained, responses are lost, and programs \
         fail to release partitions" ["partition release ignored", "answer lost", "written late", "claim lost", "crashed during a partition release", "partition released unrequested"];
    ring_data "as `ring`, and each partition has a directory that moves with it" ["partition data kept", "partition data discarded"];
    ring_heirs "ring nodes that own partitions crash one after another, the placer among them" [];
    ring_moves "nodes leave and rejoin a ring, and no more partitions move than necessary" [];
};

/// Maximum time for which a moved partition is unowned.
const MOVES_US: u64 = ms(100);
/// Owners write notes for one in this many partitions, before releasing them.
const NOTED: Partition = 4;
/// Time after which a partition's note must survive a crash of its node.
const NOTE_DURABLE_US: u64 = ms(500);

/// The origin of a registry write: application, run id and fencing token.
type WriteOrigin = (Name, u64, u64);

/// Settings and checker state for rings.
#[derive(Clone, Debug, Default)]
pub(super) struct Rings {
    pub(super) directories: Directories,
    /// Whether responses are lost and programs fail to release partitions.
    unreliable: bool,
    /// Maximum time for which a previously owned partition may be unowned.
    unowned_us: Option<u64>,
    /// Whether to check that no more partitions move than necessary.
    fewest: bool,
    /// When each previously owned partition lost its owner; `None` while it has one.
    since: SortedMap<Partition, Option<SimTime>>,
    /// Writes that the registry applies later, after their requests have timed out.
    late: Vec<(SimTime, Fence, u64, Write)>,
    /// Writes that the registry applies and answers after a delay: due time, node, origin and
    /// write.
    slow: Vec<(SimTime, usize, WriteOrigin, Write)>,
    /// The highest fencing token of each partition.
    tokens: SortedMap<Partition, u64>,
    /// The partition owners at the last check. `assignments` counts the assignments since then.
    owned: SortedMap<Partition, usize>,
    assignments: usize,
    /// The notes of each partition, oldest first.
    notes: SortedMap<Partition, Vec<PartitionNote>>,
}

/// A note that a program has written for a partition.
#[derive(Clone, Debug)]
struct PartitionNote {
    at: SimTime,
    node: usize,
    word: String,
    /// Whether the note must survive: false if its node crashed while the note could still be in
    /// flight.
    is_kept: bool,
}

impl Rings {
    fn record_note(&mut self, partition: Partition, at: SimTime, node: usize, note: &str) {
        let saying = PartitionNote { at, node, word: note.to_owned(), is_kept: true };
        self.notes.entry(partition).or_default().push(saying);
    }

    /// Records a crash of `node`, which may lose the latest notes of its programs.
    pub(super) fn on_crash(&mut self, node: usize, now: SimTime) {
        let sayings = self.notes.values_mut().flatten().filter(|it| it.node == node);
        let last = sayings.filter(|it| it.at.after_us(NOTE_DURABLE_US) > now);
        last.for_each(|it| it.is_kept = false);
    }

    /// Checks that a new owner receives the latest note that must have survived.
    fn check_note(&self, partition: Partition, note: &str) -> Result<(), String> {
        let notes = self.notes.get(&partition).map_or(&[][..], Vec::as_slice);
        let index = notes.iter().rposition(|it| it.word == note);
        let later = &notes[index.map_or(0, |at| at + 1)..];
        match later.iter().find(|it| it.is_kept) {
            Some(PartitionNote { at, word, .. }) => Err(format!(
                "a new owner must receive the partition's latest note: expected {word:?} \
                     (partition {partition}, written at {at:?}), found {note:?}"
            )),
            None => Ok(()),
        }
    }
}

impl Apps {
    /// Performs an effect of a node's ring state machine.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    pub(super) fn ordered(
        &mut self,
        node: usize,
        app: Name,
        order: Order,
        cx: &mut HostCx<'_, Self>,
    ) {
        let now = cx.now();
        let is_odd = self.rings.unreliable && cx.view().healed().is_none();
        if let Order::Tell(message) = &order
            && let Err(wrong) = self.check_ring_message(node, &app, message, &cx.view())
        {
            return cx.fail(wrong);
        }
        match order {
            // Meanwhile another node may claim the same partitions.
            Order::Ask { run, seat, write }
                if is_odd && !write.otherwise.is_empty() && cx.rng().below(3) == 0 =>
            {
                let at = now.after_us(ms(cx.rng().below(1_500)));
                self.rings.slow.push((at, node, (app, run, seat), write));
            }
            Order::Tell(ToProgram::Release(_)) if is_odd && cx.rng().below(40) == 0 => {
                cx.mark("crashed during a partition release");
                self.kill(node, &app, cx);
            }
            Order::Tell(ToProgram::Own { partition, .. }) if is_odd && cx.rng().below(30) == 0 => {
                cx.mark("partition released unrequested");
                for program in self.programs.iter().filter(|it| it.node == node && it.app == app) {
                    cx.command(program_output(&app, program.run, &format!("released {partition}")));
                }
            }
            Order::Prepare { run, directory, source } => {
                self.prepare_directory((app, run), directory, source, cx);
            }
            Order::Ask { run, seat, write } => self.write(node, (app, run, seat), write, cx),
            Order::Tell(ToProgram::Own { partition, token, word: note }) => {
                self.rings.assignments += 1;
                self.use_directory(&app, partition, cx);
                if self.rings.unowned_us.is_some()
                    && let Err(wrong) = self.rings.check_note(partition, &note)
                {
                    return cx.fail(wrong);
                }
                let program =
                    self.programs.iter_mut().filter(|it| it.node == node && it.app == app);
                for program in program.filter(|it| it.ends.is_none_or(|ends| ends > now)) {
                    program.owns.insert(partition, None);
                    if partition % NOTED != 0 {
                        continue;
                    }
                    // The program writes a note, then a second one while the first may still be in
                    // flight.
                    let mut after_us = ms(1) + cx.rng().below(ms(8));
                    for turn in ["begins", "goes on"] {
                        let note = format!("{token} {turn}");
                        self.rings.record_note(partition, now.after_us(after_us), node, &note);
                        let line = format!("note {partition} {note}");
                        cx.command_after(after_us, program_output(&app, program.run, &line));
                        after_us += 1 + cx.rng().below(ms(5));
                    }
                }
            }
            Order::Tell(ToProgram::Release(partition)) => {
                if self.rings.unreliable && cx.rng().below(60) == 0 {
                    return cx.mark("partition release ignored");
                }
                // The delay is long enough for the program's earlier notes to be sent first.
                let takes_us = ms(20 + cx.rng().below(40));
                let programs =
                    self.programs.iter_mut().filter(|it| it.node == node && it.app == app);
                for program in programs.filter(|it| it.ends.is_none_or(|ends| ends > now)) {
                    if program.owns.get(&partition) != Some(&None) {
                        continue;
                    }
                    program.owns.insert(partition, Some(now.after_us(takes_us)));
                    // A release without a note leaves the previous note in place.
                    let mut line = format!("released {partition}");
                    if partition % (2 * NOTED) != 0 {
                        let note = format!("left at {}", now.0);
                        self.rings.record_note(partition, now.after_us(takes_us), node, &note);
                        line = format!("{line} {note}");
                    }
                    cx.command_after(takes_us, program_output(&app, program.run, &line));
                }
            }
        }
    }

    /// Checks that a message to a program agrees with the registry and has the documented format.
    fn check_ring_message(
        &mut self,
        node: usize,
        app: &Name,
        message: &ToProgram,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let line = match message {
            ToProgram::Own { partition, token, word } => format!("own {partition} {token} {word}"),
            ToProgram::Release(partition) => format!("release {partition}"),
        };
        if message.to_string() != line.trim_end() {
            return Err(format!(
                "a message to a ring program must have the documented format: expected `{line}`, found `{message}`"
            ));
        }
        // A node that was paused beyond its lease writes to a program that has already been killed.
        let seat = self.seat(node, app).filter(|(lease, _)| self.registry.is_lease_valid(*lease));
        let (ToProgram::Own { partition, token, .. }, Some((_, seat))) = (message, seat) else {
            return Ok(());
        };
        let owner = self.registry.get(&Key::Ring(app.clone(), RingKey::Owner(*partition)).text());
        let before = self.rings.tokens.insert(*partition, *token);
        if owner != Some(encode(&Owner { node: Id(view.id(node)), seat })) || before > Some(*token)
        {
            let owner = owner.map(String::from_utf8);
            return Err(format!(
                "a partition may be assigned only by its registered owner, with a token that does \
                 not decrease: node {node} sent `{message}`, the owner is {owner:?}, the previous \
                 token {before:?}"
            ));
        }
        Ok(())
    }

    /// Simulates a ring program that connects and reports its address.
    pub(super) fn connect(&mut self, node: usize, app: Name, run: u64, cx: &mut HostCx<'_, Self>) {
        for program in self.programs.iter().filter(|it| it.node == node && it.app == app) {
            let after_us = ms(cx.rng().below(20));
            cx.command_after(
                after_us,
                program_output(&app, program.run, &format!("address {node}:{}", program.run)),
            );
        }
        cx.command_after(ms(2), Command::Ended { app, run, result: Ok(()) });
    }

    /// Applies a node's delayed writes that are due, if the node still holds the lock under which
    /// it sent them.
    pub(super) fn write_slowly(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let now = cx.now();
        let due: Vec<_> =
            self.rings.slow.extract_if(.., |it| it.1 == node && it.0 <= now).collect();
        for (.., origin, write) in due {
            if self.seat(node, &origin.0).is_some_and(|(_, token)| token == origin.2) {
                self.write(node, origin, write, cx);
            }
        }
    }

    /// Writes to the registry, if it is reachable. Some responses are lost, and some writes are
    /// applied late.
    fn write(
        &mut self,
        node: usize,
        (app, run, token): (Name, u64, u64),
        write: Write,
        cx: &mut HostCx<'_, Self>,
    ) {
        let name = Key::Ring(app.clone(), RingKey::Seat(cx.view().id(node))).text();
        let fence = Fence { name: name.into_bytes().into(), token };
        let seat = self.seat(node, &app).filter(|_| self.reaches(node));
        let luck = if self.rings.unreliable { cx.rng().below(24) } else { 24 };
        let written = match seat {
            None => None,
            Some(_) if luck == 0 => None,
            Some((lease, _)) if luck == 1 => {
                let at = cx.now().after_us(ms(500 + cx.rng().below(3_000)));
                self.rings.late.push((at, fence, lease, write));
                None
            }
            Some((lease, _)) => {
                let claims = !write.otherwise.is_empty();
                let written = self.registry.change(fence, lease, write);
                if claims && written.as_ref().is_some_and(|it| !it.held) {
                    cx.mark("claim lost");
                }
                if luck == 2 {
                    cx.mark("answer lost");
                }
                written.filter(|_| luck > 2)
            }
        };
        if luck == 1 {
            cx.mark("written late");
        }
        let takes_us = if written.is_some() { ms(1 + cx.rng().below(5)) } else { ms(300) };
        cx.command_after(
            takes_us,
            Command::Ring { app, news: RingInput::Answered { run, written } },
        );
    }

    /// Applies the timed-out writes that are due.
    pub(super) fn write_late(&mut self, now: SimTime) {
        let (due, late) =
            std::mem::take(&mut self.rings.late).into_iter().partition(|it| it.0 <= now);
        self.rings.late = late;
        for (_, fence, lease, write) in due {
            let _ = self.registry.change(fence, lease, write);
        }
    }

    /// Returns each partition that a program currently owns, with the program's node.
    fn owners<'a>(
        &'a self,
        name: &'a Name,
        now: SimTime,
    ) -> impl Iterator<Item = (Partition, usize)> {
        let owns = move |until: &Option<SimTime>| until.is_none_or(|until| until > now);
        self.alive(name, now).flat_map(move |program| {
            let owned = program.owns.iter().filter(move |(_, until)| owns(until));
            owned.map(|(partition, _)| (*partition, program.node))
        })
    }

    /// Checks that no partition has two owners or is unowned for too long.
    pub(super) fn one_owner_each(
        &mut self,
        name: &Name,
        partitions: u32,
        now: SimTime,
    ) -> Result<(), String> {
        let mut owned = vec![None; partitions as usize];
        for (partition, node) in self.owners(name, now) {
            if let Some(other) = owned[usize::from(partition)].replace(node)
                && self.bounded_drift
            {
                return Err(format!(
                    "a partition must have at most one owner: partition {partition} is owned by nodes {other} and {node}"
                ));
            }
        }
        let Some(most) = self.rings.unowned_us else { return Ok(()) };
        for partition in (0..).take(partitions as usize) {
            if owned[usize::from(partition)].is_some() {
                self.rings.since.insert(partition, None);
            } else if let Some(since) = self.rings.since.get_mut(&partition) {
                let since = *since.get_or_insert(now);
                if now.0 - since.0 > most {
                    return Err(format!(
                        "a partition must get a new owner in time: partition {partition} has been unowned since {since:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that the partitions are balanced, and that the fewest possible have moved since the
    /// last check.
    pub(super) fn check_minimal_moves(&mut self, now: SimTime) -> Result<(), String> {
        if !self.rings.fewest {
            return Ok(());
        }
        let owned: SortedMap<Partition, usize> = self.owners(&Apps::name(0), now).collect();
        let before = std::mem::replace(&mut self.rings.owned, owned);
        let (assignments, owned) = (std::mem::take(&mut self.rings.assignments), &self.rings.owned);
        if before.is_empty() {
            return Ok(());
        }
        let count =
            |of: &SortedMap<Partition, usize>, node| of.values().filter(|it| **it == node).count();
        let too_many = |node| count(&before, node).saturating_sub(count(owned, node));
        let fewest: usize = (0..self.nodes).map(too_many).sum();
        let loads = (0..self.nodes).map(|node| count(owned, node)).filter(|load| *load > 0);
        let (least, most) = (loads.clone().min().unwrap_or(0), loads.max().unwrap_or(0));
        if assignments > fewest || most > least + 1 {
            return Err(format!(
                "a ring must be balanced with the fewest moves: expected {fewest} assignments, \
                 found {assignments}; owners before {before:?}, after {owned:?}"
            ));
        }
        Ok(())
    }

    /// Checks that partition ownership matches the placement table.
    pub(super) fn owned_as_planned(
        &self,
        name: &Name,
        table: &Table,
        view: &View<'_, Apps>,
    ) -> Result<(), String> {
        let owned: SortedMap<Partition, usize> = self.owners(name, view.now()).collect();
        let partitions = self.kind(name).ring.unwrap_or(0) as usize;
        for program in self.alive(name, view.now()).filter(|_| partitions > 0) {
            let key = Key::Ring(name.clone(), RingKey::Seat(view.id(program.node))).text();
            let address = format!("{}:{}", program.node, program.run);
            if self.registry.get(&key) != Some(encode(&RingMember { address })) {
                return Err(format!(
                    "a ring instance's address must be in the registry: that of {name} on node {} is missing or wrong",
                    program.node
                ));
            }
        }
        if table.owners.len() != partitions {
            return Err(format!(
                "a ring's table must assign every partition: expected {partitions} for {name}, found {table:?}"
            ));
        }
        for partition in (0..).take(partitions) {
            let planned = table.owner(partition).and_then(|id| view.index(id.0));
            let owner = owned.get(&partition).copied();
            if owner != planned {
                return Err(format!(
                    "ownership must match the placement table: expected partition {partition} on \
                     node {planned:?}, found it on {owner:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the command for an output line of the program that `run` started.
fn program_output(app: &Name, run: u64, line: &str) -> Command {
    let message: FromProgram = line.parse().expect("a ring program's output line must parse");
    Command::Ring { app: app.clone(), news: RingInput::Said { run, said: message } }
}

fn of(partitions: u32) -> Kind {
    Kind { ring: Some(partitions), ..SINGLE }
}

fn ring(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "ring", 0);
    let nodes = 3 + rng.below(3) as usize;
    // Some rings have more partitions than fit in one claim.
    let kinds = [of(if seed % 8 == 7 { 70 } else { 4 } + rng.below(20) as u32)];
    let mut plan = begun(&kinds, 40);
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(3_000, 20_000), span(50, 9_000));
    let swarm = swarm.with(Harm::Pause, span(3_000, 20_000), span(50, 5_000));
    plan.swarm = Swarm { on: Ratio::new(2, 3), drift_ppm: 50_000, ..swarm };
    let mut at = 2_000;
    while at < 38_000 {
        let (node, lasts) = (rng.below(nodes as u64) as usize, 100 + rng.below(9_000));
        let (act, back) = match rng.below(9) {
            8 => (Act::Lag(lasts / 3), None),
            0..=2 => (Act::Cut(true), Some(Act::Cut(false))),
            3 => (Act::Outage(true), Some(Act::Outage(false))),
            4 | 5 => (Act::Drain(node, true), Some(Act::Drain(node, false))),
            6 => (Act::Stop(0, true), Some(Act::Stop(0, false))),
            _ => (Act::Restart(0), None),
        };
        plan = plan.op(SimTime::ms(at), node, act);
        if let Some(back) = back {
            plan = plan.op(SimTime::ms((at + lasts).min(39_900)), node, back);
        }
        at += 100 + rng.below(4_000);
    }
    let mut apps = Apps::new(nodes, &kinds);
    apps.rings.unreliable = true;
    (apps, plan)
}

fn ring_data(seed: u64) -> (Apps, Plan<Act>) {
    let (mut apps, plan) = ring(seed);
    let discard_after = seed.is_multiple_of(3).then_some(Duration(1_000));
    apps.rings.directories.settings = Some(PartitionData { path: "data".into(), discard_after });
    (apps, plan)
}

fn ring_heirs(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "ring heirs", 0);
    let nodes = 3 + rng.below(3) as usize;
    let kinds = [of(4 + rng.below(14) as u32)];
    let mut plan = begun(&kinds, 70);
    let mut at = 6_000;
    while at < 60_000 {
        let lasts = 100 + rng.below(12_000);
        let away = Fault::crash(rng.below(nodes as u64) as usize).lasting(ms(lasts));
        plan = plan.fault(SimTime::ms(at), away);
        // By then the node's partitions have moved and its programs have restarted.
        at += lasts + 8_000 + rng.below(5_000);
    }
    let mut apps = Apps::new(nodes, &kinds);
    apps.rings.unowned_us = Some(ms(TTL_MS + 1_000));
    (apps, plan)
}

fn ring_moves(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "ring moves", 0);
    let nodes = 3 + rng.below(3) as usize;
    let kinds = [of(nodes as u32 + rng.below(40) as u32)];
    let mut plan = begun(&kinds, 45);
    // A returning node receives its share no earlier than half a minute after the cluster starts,
    // and immediately from then on.
    for (leaves, back) in [(4, 9), (35, 38)] {
        let node = rng.below(nodes as u64) as usize;
        plan = plan.op(SimTime::secs(leaves), 0, Act::Drain(node, true));
        plan = plan.op(SimTime::secs(back), 0, Act::Drain(node, false));
    }
    plan = plan.op(SimTime::secs(42), 0, Act::Cut(false));
    let mut apps = Apps::new(nodes, &kinds);
    apps.rings.fewest = true;
    apps.rings.unowned_us = Some(MOVES_US);
    (apps, plan)
}
