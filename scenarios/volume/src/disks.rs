//! Several volumes on three disks of limited size. The accounts and the exchange of offers are the
//! production code. File systems and histories are numbers, and notes are delayed and lost.
//!
//! - What the volumes have allocated, and what they may still allocate, fits on every disk.
//! - No write finds a disk full, whatever the histories have taken.
//! - A node keeps its own reserve whole, and never has to refuse data because of volumes.
//! - Once space is freed, one volume can fill nearly the whole disk.
//!
//! No account can foresee a stranger's file, or bind a primary that has not heard of it. So programs
//! pause while the offers settle after such a file, a restart, or the start of an application.

use std::collections::VecDeque;

use quorate_machine::NodeId;
use quorate_node::reserve::{Level, Stock};
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, View};
use quorate_volume::account::{Account, Holding, Reading};
use quorate_volume::promise::{Local, Mounted, Note, Promises, Rounds, Terms, inviting_notes};
use quorate_volume::retention::{Reach, Retention};
use serde::{Deserialize, Serialize};

use crate::relay::Relay;

const NODES: usize = 3;
const MIB: u64 = 1 << 20;
/// What a program writes between two readings of a disk.
const WRITE_BYTES: u64 = 128 * MIB;
/// The number of exchanges after which the offers have settled.
const SETTLING_ROUNDS: usize = 16;

/// Something that happens to the volume with the given number, on the operation's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Step {
    /// The node measures its disk, and trims the histories.
    Read,
    Exchange,
    /// The node receives the oldest note that waits for it.
    Deliver,
    Lose,
    Withhold,
    /// The primary measures the file system.
    Measure,
    /// The program allocates this many eighths of what it is offered.
    Allocate(u8),
    /// It writes this many times: first what it has allocated, and then over that.
    Write(u8),
    Delete,
    /// The application stops, or starts on the node.
    Toggle,
    Restart,
    /// A stranger's file takes this many eighths of the free space.
    Fill(u8),
}

#[derive(Clone, Debug, Default)]
struct Replica {
    promises: Promises,
    terms: Terms,
    rounds: Rounds,
    inbox: VecDeque<(usize, Note)>,
    history: u64,
    reach: Reach,
    recorded: u64,
}

#[derive(Clone, Debug, Default)]
struct Volume {
    /// `None` while the replicas are closed.
    primary: Option<usize>,
    allocated: u64,
    written: u64,
    /// What the file system enforces.
    limit: u64,
    /// What it had allocated when it was last measured.
    measured: u64,
    replicas: [Replica; NODES],
}

#[derive(Clone, Debug, Default)]
struct Disk {
    total: u64,
    stranger: u64,
    reserve: Stock,
    account: Account<usize>,
}

#[derive(Clone, Debug)]
pub(crate) struct Disks {
    disks: [Disk; NODES],
    volumes: Vec<Volume>,
}

fn id(node: usize) -> NodeId {
    NodeId([node as u8; 32])
}

pub(crate) fn volume_disks(seed: u64) -> (Disks, Plan<(usize, Step)>) {
    let rng = &mut Rng::stream(seed, "volume disks", 0);
    let disk = |_| Disk { total: (8_000 << rng.below(3)) * MIB, ..Disk::default() };
    let disks = std::array::from_fn(disk);
    let mut system = Disks { disks, volumes: vec![Volume::default(); rng.any(&[2, 3, 6, 31])] };
    (0..system.volumes.len()).for_each(|volume| system.start(volume, volume % NODES));
    system.settle();
    (system, Plan::calm(SimTime::ms(2_000)))
}

impl Disks {
    /// Returns what the files take on a disk.
    fn taken(&self, node: usize) -> u64 {
        let volumes = self.volumes.iter().map(|it| it.written + it.replicas[node].history);
        self.disks[node].stranger + self.disks[node].reserve.total_bytes() + volumes.sum::<u64>()
    }

    fn free(&self, node: usize) -> u64 {
        self.disks[node].total.saturating_sub(self.taken(node))
    }

    fn level(&self, node: usize) -> Level {
        let Disk { total, reserve, .. } = self.disks[node];
        Level { total, free: self.free(node), held: reserve }
    }

    fn read(&mut self, node: usize) {
        let added = self.level(node).files_to_add(u64::MAX);
        self.disks[node].reserve.0.iter_mut().zip(added.0).for_each(|(held, more)| *held += more);

        let holding = |it: &Volume| {
            let Replica { history, recorded, .. } = it.replicas[node];
            Holding { image: it.written, logs: 0, history, recorded }
        };
        let volumes = self.volumes.iter().map(holding).enumerate().collect();
        let Level { total, free, held } = self.level(node);
        let reading = Reading { total, free, reserved: held.total_bytes(), volumes };
        let account = &mut self.disks[node].account;
        account.on_reading(&reading);

        for (number, budget) in account.closed_budgets() {
            self.volumes[*number].replicas[node].history = *budget;
        }

        let mut retention = Retention::default();
        retention.keep_ms = u64::MAX;
        for (number, volume) in self.volumes.iter_mut().enumerate() {
            if volume.primary.is_none() {
                continue;
            }
            let decision = account.decision(&number);
            let replica = &mut volume.replicas[node];
            replica.recorded = decision.to_record;

            let budget = decision.pressure.shorten_above.filter(|it| *it < replica.history);
            replica.history = budget.unwrap_or(replica.history);
            let oldest_ms = replica.reach.oldest_ms.unwrap_or(0) + u64::from(budget.is_some());
            replica.reach.on_oldest(Some(oldest_ms), decision.is_tight, &retention);
        }
    }

    fn exchange(&mut self, number: usize, node: usize) {
        let (volume, account) = (&mut self.volumes[number], &mut self.disks[node].account);
        let replica = &mut volume.replicas[node];
        let offer = account.decision(&number).offer;
        let round = replica.rounds.last_completed(&replica.terms);
        let mounted = Mounted { allocated: volume.measured, size: None };
        let mounted = (volume.primary == Some(node)).then_some(mounted);
        let local = Local { offer, round, mounted };

        let (terms, notes) = replica.promises.exchange(id(node), local, |_| true);
        replica.terms = terms;
        account.on_terms(&number, &terms);
        for (to, note) in notes {
            volume.replicas[usize::from(to.0[0])].inbox.push_back((node, note));
        }
    }

    /// Opens a replica anew, with new connections.
    fn open(&mut self, number: usize, node: usize) {
        self.disks[node].account.on_opened(number);
        let volume = &mut self.volumes[number];
        volume.replicas[node].promises = Promises::default();
        volume.replicas[node].terms = Terms::default();
        volume.replicas[node].rounds = Rounds::default();
        volume.replicas[node].inbox.clear();
        if volume.primary == Some(node) {
            volume.replicas[node].rounds.on_limiting();
            (volume.limit, volume.measured) = (0, volume.allocated);
        }

        for peer in (0..NODES).filter(|peer| *peer != node) {
            volume.replicas[peer].inbox.retain(|(from, _)| *from != node);
            volume.replicas[peer].promises.on_closed(id(node));
            volume.replicas[peer].promises.on_room(id(node), inviting_notes(0));
            volume.replicas[node].promises.on_room(id(peer), inviting_notes(0));
        }
    }

    fn start(&mut self, number: usize, primary: usize) {
        self.volumes[number].primary = Some(primary);
        (0..NODES).for_each(|node| self.open(number, node));
    }

    fn settle(&mut self) {
        for node in (0..NODES).cycle().take(SETTLING_ROUNDS * NODES) {
            self.read(node);
            for number in 0..self.volumes.len() {
                for _ in 0..self.volumes[number].replicas[node].inbox.len() {
                    self.step(number, node, Step::Deliver);
                }
                for step in [Step::Exchange, Step::Withhold, Step::Measure] {
                    self.step(number, node, step);
                }
            }
        }
    }

    fn step(&mut self, number: usize, node: usize, step: Step) {
        let volume = &mut self.volumes[number];
        match (step, volume.primary) {
            (Step::Read, _) => self.read(node),
            (Step::Toggle | Step::Restart | Step::Fill(_), _) => self.disturb(number, node, step),
            (_, None) => {}
            (Step::Exchange, _) => self.exchange(number, node),
            (Step::Deliver, _) => {
                let Replica { inbox, promises, .. } = &mut volume.replicas[node];
                if let Some((from, note)) = inbox.pop_front() {
                    promises.on_note(id(from), note);
                }
            }
            (Step::Lose, _) => _ = volume.replicas[node].inbox.pop_front(),
            (Step::Withhold, Some(primary)) => {
                let Replica { terms, rounds, .. } = &mut volume.replicas[primary];
                volume.limit = terms.allowed;
                rounds.on_limited(terms);
            }
            (Step::Measure, Some(primary)) => {
                let rounds = &mut volume.replicas[primary].rounds;
                volume.measured = volume.allocated;
                if let Some(round) = rounds.awaiting_measurement() {
                    rounds.on_measured(round);
                }
            }
            (Step::Allocate(eighths), _) => {
                let offered = volume.limit.saturating_sub(volume.allocated);
                volume.allocated += offered * u64::from(eighths.min(8)) / 8;
            }
            (Step::Write(times), _) => (0..times).for_each(|_| self.write(number)),
            (Step::Delete, _) => {
                volume.allocated /= 4;
                let freed = volume.written.saturating_sub(volume.allocated);
                volume.written -= freed;
                volume.replicas.iter_mut().for_each(|replica| replica.history += freed);
            }
        }
    }

    fn write(&mut self, number: usize) {
        (0..NODES).for_each(|node| self.read(node));
        let volume = &mut self.volumes[number];
        let new = WRITE_BYTES.min(volume.allocated - volume.written);
        let overwritten = volume.written.min(WRITE_BYTES - new);
        volume.written += new;
        volume.replicas.iter_mut().for_each(|replica| replica.history += overwritten);
    }

    fn disturb(&mut self, number: usize, node: usize, step: Step) {
        self.settle();
        match step {
            Step::Toggle if self.volumes[number].primary.is_none() => self.start(number, node),
            Step::Toggle => {
                let volume = &mut self.volumes[number];
                volume.primary = None;
                volume.limit = 0;
                volume.replicas.iter_mut().for_each(|replica| replica.rounds.on_unmounted());
                self.disks.iter_mut().for_each(|disk| disk.account.on_closed(&number));
            }
            Step::Fill(eighths) => {
                self.disks[node].stranger = 0;
                // Like an artifact, it leaves what the account has promised.
                let owed = self.disks[node].account.unwritten_bytes();
                let history: u64 = self.volumes.iter().map(|it| it.replicas[node].history).sum();
                let left = (self.free(node) + history).saturating_sub(owed + 2 * WRITE_BYTES);
                self.disks[node].stranger =
                    left.min(self.free(node)) * u64::from(eighths.min(8)) / 8;
            }
            _ => {
                self.disks[node].account = Account::default();
                for number in 0..self.volumes.len() {
                    if self.volumes[number].primary.is_some() {
                        self.open(number, node);
                    }
                }
            }
        }
        self.settle();
    }

    fn check(&self) -> Result<(), String> {
        let promised: u64 = self.volumes.iter().map(|it| it.allocated.max(it.limit)).sum();
        for (node, Disk { total, stranger, .. }) in self.disks.iter().enumerate() {
            if promised + stranger > *total {
                return Err(format!("space must not be promised twice: {promised} on disk {node}"));
            }
            if self.taken(node) > *total {
                return Err(format!("history must give way before disk {node} is full"));
            }
            if self.level(node).refuses_data() {
                return Err(format!("volumes must leave node {node} its reserve"));
            }
        }
        Ok(())
    }
}

impl System for Disks {
    type Machine = Relay;
    type Op = (usize, Step);

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, _: usize) -> Relay {
        Relay
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Self::Op)> {
        let draw = |at| {
            let step = match rng.below(400) {
                0 => rng.any(&[Step::Toggle, Step::Restart]),
                1 => Step::Fill(rng.below(9) as u8),
                2..6 => Step::Delete,
                6..14 => Step::Write(rng.below(40) as u8),
                14..34 => Step::Allocate(rng.below(9) as u8),
                34..44 => Step::Lose,
                44..84 => Step::Read,
                84..240 => Step::Deliver,
                240..320 => Step::Exchange,
                _ => rng.any(&[Step::Withhold, Step::Measure]),
            };
            // The others are idle.
            let volume = rng.below(self.volumes.len().min(3) as u64) as usize;
            (SimTime(at), rng.below(NODES as u64) as usize, (volume, step))
        };
        (0..active.0).step_by(1_000).map(draw).collect()
    }

    fn op(&mut self, node: usize, (volume, step): Self::Op, cx: &mut HostCx<'_, Self>) {
        let number = volume % self.volumes.len();
        self.step(number, node, step);
        if self.volumes[number].replicas[node].reach.cut_ms.is_some() {
            cx.mark("history gave way");
        }
        if let Err(why) = self.check() {
            cx.fail(why);
        }
    }

    fn converged(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        let mut healed = self.clone();
        healed.disks.iter_mut().for_each(|disk| disk.stranger = 0);
        for number in 0..healed.volumes.len() {
            if healed.volumes[number].primary.is_none() {
                healed.start(number, 0);
            }
            healed.volumes[number].allocated = 0;
            healed.volumes[number].written = 0;
        }

        // Each volume keeps room for its journal and logs.
        let smallest = healed.disks.iter().fold(u64::MAX, |least, disk| least.min(disk.total));
        let expected = smallest - smallest / 10 - healed.volumes.len() as u64 * 96 * MIB;
        for _ in 0..20 {
            healed.settle();
            healed.step(0, 0, Step::Allocate(8));
            healed.check()?;
            if healed.volumes[0].allocated >= expected {
                return Ok(());
            }
        }
        Err("one volume must be able to fill nearly the whole disk".to_owned())
    }
}
