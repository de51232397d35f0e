//! Switchover between two zones of three nodes each, with the decisions of
//! [`proof`](quorate_core::apps::zone::proof), [`standby`](quorate_core::apps::zone::standby) and
//! [`promotion`](quorate_core::apps::zone::promotion) composed as in the runtime.
//!
//! Each read, response and transfer is a separate step, and steps interleave at random. Nodes
//! crash, shut down, and lose quorum while the other zone can still reach them. The operator only
//! uses `--lossless`.
//!
//! Properties:
//!
//! - a program starts with every commit that was ever acknowledged;
//! - a replica has every commit acknowledged before the time that it reports;
//! - once the faults are healed, a lossless promotion succeeds;
//! - when the primary zone is lost, a restarted standby can fail over, and an elected one loses no
//!   more than the lag limit.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::values::{Id, Name};
use quorate_core::apps::zone::promotion::{Facts, Obstacle, Owner, Plan};
use quorate_core::apps::zone::proof::{Basis, InSyncSet, MajorityRead, Positions};
use quorate_core::apps::zone::standby::{Files, LocalFile, SILENT_MS, Standby, Statement};
use quorate_core::apps::zone::{Followed, SwitchoverRequest, Zone, ZoneAnnouncement, ZoneId};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{NodeId, Time};
use quorate_sim::Rng;

pub(crate) const MARKS: &[&str] = &[
    "handed over",
    "refused: failover",
    "refused: take back",
    "copied at shutdown",
    "failed over after a restart",
    "elected",
    "elected without its best replica",
];

/// Number of nodes in a zone. The first two replicate from the other zone.
const NODES: usize = 3;
const COPYING: usize = 2;
const STEPS: usize = 4_000;
/// Maximum number of steps for a promotion after all faults are healed.
const HEALED_STEPS: usize = 20_000;
/// The witness's lag limit.
const LAG_MS: u64 = 5_000;

type Checked = Result<(), String>;

/// A zone's registry, which only nodes with a quorum can read or write.
#[derive(Clone, Debug)]
struct ZoneRegistry {
    zone: Zone,
    members: SortedSet<usize>,
    primary: usize,
    lock: Option<usize>,
    /// Number of commits when this zone became primary. The zone numbers its changes from there.
    base: usize,
}

/// Progress of a poll of the node `to`.
#[derive(Clone, Debug)]
enum PollStage {
    Sent(ZoneAnnouncement),
    Unlocked(Option<SwitchoverRequest>),
    Read(Box<MajorityRead>, Option<SwitchoverRequest>),
    Answered(Box<Statement>),
    Fetching(Box<Statement>),
}

#[derive(Clone, Debug)]
struct Poll {
    to: usize,
    asked_ms: u64,
    stage: PollStage,
}

#[derive(Clone, Debug)]
struct Node {
    is_up: bool,
    /// Whether the node is partitioned from its own zone.
    is_cut: bool,
    is_leaving: bool,
    /// The node's last view of the registry.
    seen: ZoneRegistry,
    commits: Vec<u32>,
    /// The last change replicated from the other zone, while the file is a standby replica.
    copied: Option<u64>,
    saved: Option<Followed>,
    standby: Option<Standby>,
    poll: Option<Poll>,
}

struct World<'a> {
    now_ms: u64,
    registries: [ZoneRegistry; 2],
    nodes: Vec<Node>,
    /// Whether the zones can reach each other.
    is_linked: bool,
    /// Every acknowledged commit, with its time.
    acked: Vec<(u32, u64)>,
    mark: &'a dyn Fn(&'static str),
}

fn nodes_of(zone: usize) -> std::ops::Range<usize> {
    zone * NODES..(zone + 1) * NODES
}

/// Runs one random history.
pub(crate) fn judge(rng: &mut Rng, mark: &dyn Fn(&'static str)) -> Checked {
    let mut world = World::new(rng, mark);
    let calm = 20 << rng.below(4);
    for _ in 0..STEPS {
        match rng.below(calm) {
            0 => world.fault(rng),
            1 if rng.below(3) == 0 => world.promote(rng.below(2) as usize),
            _ => world.step(rng)?,
        }
    }
    match rng.below(3) {
        0 => world.heals(rng),
        1 => world.restarts_without_owner(),
        _ => world.elects(rng),
    }
}

impl<'a> World<'a> {
    fn new(rng: &mut Rng, mark: &'a dyn Fn(&'static str)) -> World<'a> {
        let registries = [0, 1].map(|zone| ZoneRegistry {
            zone: Zone { own: zone_id(zone), ..Zone::new(zone_id(0), String::new()) },
            members: [zone * NODES].into(),
            primary: zone * NODES,
            lock: None,
            base: 0,
        });
        // Saved seeds depend on this draw.
        let _ = rng.below(4);
        let node = |at: usize| Node {
            is_up: true,
            is_cut: false,
            is_leaving: false,
            seen: registries[at / NODES].clone(),
            commits: Vec::new(),
            copied: None,
            saved: None,
            standby: None,
            poll: None,
        };
        let nodes = (0..2 * NODES).map(node).collect();
        World { now_ms: 1, registries, nodes, is_linked: true, acked: Vec::new(), mark }
    }

    fn now(&self) -> Time {
        Time::ZERO.after_ms(self.now_ms)
    }

    fn has_majority(&self, node: usize) -> bool {
        let is_in = |at: &usize| self.nodes[*at].is_up && !self.nodes[*at].is_cut;
        is_in(&node) && nodes_of(node / NODES).filter(is_in).count() > NODES / 2
    }

    fn is_available(&self, zone: usize) -> bool {
        nodes_of(zone).any(|node| self.has_majority(node))
    }

    /// Returns whether the node's file is a replica of its own zone's database.
    fn is_replica(&self, node: usize) -> bool {
        let Node { is_up, standby, copied, .. } = &self.nodes[node];
        *is_up && standby.is_none() && copied.is_none()
    }

    fn files(&self, node: usize) -> Files {
        let Node { commits, copied, .. } = &self.nodes[node];
        [(main_database(), LocalFile { changes: *copied, checksum: sum(commits) })].into()
    }

    fn position(&self, node: usize) -> (u64, u64) {
        let (commits, base) = (&self.nodes[node].commits, self.registries[node / NODES].base);
        (1 + commits.len().saturating_sub(base) as u64, sum(commits))
    }

    /// Returns the node's positions, if it considers itself in sync.
    fn positions(&self, node: usize) -> Option<Positions> {
        let seen = &self.nodes[node].seen;
        let is_fit = self.is_replica(node) && seen.zone.owns() && seen.members.contains(&node);
        is_fit.then(|| [(main_database(), self.position(node))].into())
    }

    /// Returns the standby reports in a zone's registry.
    fn reports(&self, zone: usize) -> Vec<(usize, &Followed)> {
        let quorate = nodes_of(zone).filter(|node| self.has_majority(*node));
        quorate
            .filter_map(|node| Some((node, self.nodes[node].standby.as_ref()?.report())))
            .collect()
    }

    fn best(&self, zone: usize) -> Option<(usize, &Followed)> {
        let whole = self.reports(zone).into_iter().filter(|(_, copy)| copy.claim.is_some());
        whole.max_by_key(|(_, copy)| copy.reach())
    }

    fn has_commits_before(&self, node: usize, at_ms: u64) -> Checked {
        let commits = &self.nodes[node].commits;
        let mut due = self.acked.iter().take_while(|(_, at)| *at < at_ms).enumerate();
        match due.find(|(index, (commit, _))| commits.get(*index) != Some(commit)) {
            Some((_, (commit, at))) => Err(format!(
                "node {node} is missing commit {commit}, acknowledged at {at} ms (required: all before {at_ms} ms)"
            )),
            None => Ok(()),
        }
    }

    fn stop(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        (it.is_up, it.is_leaving, it.standby, it.poll) = (false, false, None, None);
    }

    fn fault(&mut self, rng: &mut Rng) {
        let node = rng.below(2 * NODES as u64) as usize;
        match rng.below(12) {
            0 => self.stop(node),
            1 | 2 => self.nodes[node].is_cut = true,
            3 => self.nodes[node].is_leaving = self.nodes[node].is_up,
            4 => self.is_linked = false,
            5 | 6 => self.is_linked = true,
            7 => nodes_of(node / NODES).for_each(|node| self.heal_node(node)),
            _ => self.heal_node(node),
        }
    }

    fn heal_node(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        (it.is_up, it.is_cut, it.is_leaving) = (true, false, false);
    }

    fn step(&mut self, rng: &mut Rng) -> Checked {
        self.now_ms += 1 + rng.below(40);
        let node = rng.below(2 * NODES as u64) as usize;
        let zone = node / NODES;
        // The lease of an unreachable lock holder expires.
        let is_lapsed = self.registries[zone].lock.is_some_and(|it| !self.has_majority(it));
        if is_lapsed && rng.below(8) == 0 {
            self.registries[zone].lock = None;
        }
        if !self.nodes[node].is_up {
            return Ok(());
        }
        if self.nodes[node].is_leaving && rng.below(30) == 0 {
            self.stop(node);
            return Ok(());
        }
        if self.has_majority(node) && rng.below(3) == 0 {
            self.nodes[node].seen = self.registries[zone].clone();
            self.take_role(node);
            if self.is_linked && self.is_available(1 - zone) && rng.below(4) == 0 {
                let announcement = self.registries[zone].zone.says(Vec::new());
                self.registries[1 - zone].zone.hear(&announcement);
            }
        }
        match self.nodes[node].standby.is_some() {
            true => self.follow(node, rng),
            false => self.run(node, rng),
        }
    }

    /// Opens the file as a standby replica, or returns it to this zone if that is primary.
    fn take_role(&mut self, node: usize) {
        let (files, now) = (self.files(node), self.now());
        let it = &mut self.nodes[node];
        if it.seen.zone.owns() {
            (it.standby, it.poll, it.copied, it.saved) = (None, None, None, None);
        } else if it.standby.is_none() && node % NODES < COPYING && it.seen.lock != Some(node) {
            it.standby = Some(Standby::open(it.saved.clone(), &it.seen.zone, &files, now));
        }
    }

    /// Runs one step of the program and of replication within a zone.
    fn run(&mut self, node: usize, rng: &mut Rng) -> Checked {
        let (zone, has_majority) = (node / NODES, self.has_majority(node));
        let ZoneRegistry { zone: entry, mut members, primary, lock, .. } =
            self.registries[zone].clone();
        let may_run = entry.runs() && !self.nodes[node].is_leaving;
        if lock == Some(node) && !may_run && rng.below(3) == 0 {
            self.registries[zone].lock = None;
        } else if lock == Some(node) {
            let reaches = |it: &usize| *it == node || (has_majority && self.has_majority(*it));
            if has_majority {
                members.retain(reaches);
            }
            if members.iter().all(reaches) {
                let commit = self.acked.len() as u32;
                members.iter().for_each(|it| self.nodes[*it].commits.push(commit));
                self.acked.push((commit, self.now_ms));
                self.registries[zone].members = members;
            }
        } else if !has_majority || !self.is_replica(node) || !entry.owns() {
        } else if members.contains(&node) && lock.is_none() && may_run {
            (self.registries[zone].lock, self.registries[zone].primary) = (Some(node), node);
            let checked = self.has_commits_before(node, u64::MAX);
            return checked.map_err(|lacks| {
                format!("a program must start with every acknowledged commit: {lacks}")
            });
        } else if lock.is_some() && self.has_majority(primary) && rng.below(8) == 0 {
            self.nodes[node].commits = self.nodes[primary].commits.clone();
            self.registries[zone].members.insert(node);
        }
        Ok(())
    }

    /// Runs one step of replication from the other zone.
    fn follow(&mut self, node: usize, rng: &mut Rng) -> Checked {
        let Some(poll) = self.nodes[node].poll.take() else {
            let to = (1 - node / NODES) * NODES + rng.below(NODES as u64) as usize;
            let stage = PollStage::Sent(self.nodes[node].seen.zone.says(Vec::new()));
            self.nodes[node].poll = Some(Poll { to, asked_ms: self.now_ms, stage });
            return Ok(());
        };
        let is_reached = self.is_linked && self.nodes[poll.to].is_up;
        let next = match poll.stage.clone() {
            PollStage::Answered(statement) => self.accept(node, statement),
            _ if !is_reached => None,
            PollStage::Fetching(statement) if self.is_replica(poll.to) => {
                return self.fetch(node, poll.to, &statement, rng);
            }
            _ => self.serve(&poll, node / NODES),
        };
        match next {
            Some(stage) => self.nodes[node].poll = Some(Poll { stage, ..poll }),
            None => self.fail(node),
        }
        Ok(())
    }

    fn fail(&mut self, node: usize) {
        let (files, now) = (self.files(node), self.now());
        let Node { standby: Some(standby), seen, .. } = &mut self.nodes[node] else { return };
        standby.failed("no answer".to_owned(), &seen.zone, &files, now, self.now_ms);
    }

    /// Runs one step of the polled node. Returns `None` if it has nothing to offer.
    fn serve(&mut self, poll: &Poll, asker: usize) -> Option<PollStage> {
        let (to, zone) = (poll.to, poll.to / NODES);
        let answer = |zone: &Zone, positions, (given, in_sync), basis| {
            let is_handing_over = zone.gives.is_some();
            let (node, announcement, asked_ms) =
                (Id(node_id(to)), zone.says(Vec::new()), poll.asked_ms);
            PollStage::Answered(Box::new(Statement {
                node,
                said: announcement,
                positions,
                given,
                in_sync,
                is_handing_over,
                basis,
                asked_ms,
                token: None,
            }))
        };
        match &poll.stage {
            PollStage::Sent(_) if self.nodes[to].is_leaving => Some(answer(
                &self.nodes[to].seen.zone,
                self.positions(to)?,
                (None, BTreeSet::new()),
                Basis::Shutdown,
            )),
            PollStage::Read(read, unlocked) => {
                let attested =
                    read.attest(Id(node_id(to)), zone_id(asker), *unlocked, self.positions(to));
                Some(answer(
                    &read.zone,
                    attested.positions?,
                    (attested.given, attested.in_sync),
                    Basis::Majority,
                ))
            }
            _ if !self.has_majority(to) => None,
            PollStage::Sent(announcement) => {
                let registry = &mut self.registries[zone];
                registry.zone.hear(announcement);
                let unlocked = registry.zone.gives.filter(|_| registry.lock.is_none());
                Some(PollStage::Unlocked(unlocked))
            }
            PollStage::Unlocked(unlocked) => {
                let ZoneRegistry { zone, members, primary, .. } = &self.registries[zone];
                let set = InSyncSet {
                    primary: Id(node_id(*primary)),
                    members: members.iter().map(|it| Id(node_id(*it))).collect(),
                    primary_is_open: self.has_majority(*primary),
                };
                let databases = BTreeMap::from([(main_database(), Some(set))]);
                // Reports may be late, so the lock alone must suffice.
                let read = MajorityRead { zone: zone.clone(), databases, is_at_work: false };
                Some(PollStage::Read(Box::new(read), *unlocked))
            }
            PollStage::Answered(_) | PollStage::Fetching(_) => None,
        }
    }

    fn accept(&mut self, node: usize, statement: Box<Statement>) -> Option<PollStage> {
        let (mut zone, now) = (self.nodes[node].seen.zone.clone(), self.now());
        if zone.hear(&statement.said) {
            self.has_majority(node).then_some(())?;
            let entry = &mut self.registries[node / NODES].zone;
            entry.hear(&statement.said);
            zone = entry.clone();
        }
        let standby =
            self.nodes[node].standby.as_mut().filter(|it| it.accepts(&zone, &statement))?;
        standby.begin(&statement, now);
        Some(PollStage::Fetching(statement))
    }

    fn fetch(&mut self, node: usize, from: usize, statement: &Statement, rng: &mut Rng) -> Checked {
        let file = self.files(node)[&main_database()];
        if file.changes.is_none() || file.checksum != statement.positions[&main_database()].1 {
            self.nodes[node].commits = self.nodes[from].commits.clone();
            self.nodes[node].copied = Some(self.position(from).0);
        }
        let files = self.files(node);
        let standby =
            self.nodes[node].standby.as_mut().expect("a node that fetches must be a standby");
        standby.copied(statement, &files);
        let report = standby.report().clone();
        if rng.below(4) == 0 {
            self.nodes[node].saved = Some(report.clone());
        }
        if statement.basis == Basis::Shutdown {
            (self.mark)("copied at shutdown");
        }
        if self.has_majority(node) && self.registries[node / NODES].zone.complete_handover(&report)
        {
            (self.mark)("handed over");
            self.start_from(node);
        }
        let checked = self.has_commits_before(node, report.at_ms);
        checked.map_err(|lacks| {
            format!("a replica must have every commit before the time that it reports: {lacks}")
        })
    }

    /// Makes the node's file the primary after its zone has taken over.
    fn start_from(&mut self, node: usize) {
        let registry = &mut self.registries[node / NODES];
        (registry.members, registry.primary) = ([node].into(), node);
        registry.base = self.nodes[node].commits.len();
    }

    fn plan(&self, zone: usize) -> Result<Plan, Obstacle> {
        let probe = |node: usize| match self.positions(node) {
            _ if !self.is_linked || !self.has_majority(node) => Owner::Silent,
            None => Owner::NoReplica,
            Some(_) => Owner::Ready,
        };
        let best = self.best(zone).map(|(_, copy)| copy);
        let reported = best.and_then(|copy| Owner::reported(copy, self.now_ms));
        let owner = reported.or(nodes_of(1 - zone).map(probe).max()).unwrap_or(Owner::Silent);
        let (zone, now_ms) = (&self.registries[zone].zone, self.now_ms);
        Facts { zone, best, owner, lease_expired: false, now_ms }.plan()
    }

    /// Simulates `quorate zone promote --lossless`. A second call during a handover cancels the
    /// first.
    fn promote(&mut self, zone: usize) {
        if !self.is_available(zone) {
            return;
        }
        if self.registries[zone].zone.wants.is_some() {
            return self.registries[zone].zone.call_off();
        }
        let Ok(plan) = self.plan(zone) else { return };
        match (plan, plan.is_lossless()) {
            (Plan::Failover, false) => (self.mark)("refused: failover"),
            (Plan::TakeBack, false) => (self.mark)("refused: take back"),
            (_, false) => unreachable!("no zone lacks a lease here"),
            (Plan::Failover, true) => {
                let (node, sums) = self.best(zone).map(|it| (it.0, it.1.sums())).expect("a copy");
                self.registries[zone].zone.take(sums);
                self.start_from(node);
            }
            (Plan::TakeBack, true) => self.registries[zone].zone.take_back(),
            (_, true) => drop(self.registries[zone].zone.request_handover()),
        }
    }

    /// Returns the zone that does not have the highest claim.
    fn standby_zone(&self) -> usize {
        let claim = self.registries[0].zone.claim.max(self.registries[1].zone.claim);
        usize::from(claim.zone == zone_id(0))
    }

    fn heals(&mut self, rng: &mut Rng) -> Checked {
        self.is_linked = true;
        for node in 0..2 * NODES {
            self.heal_node(node);
        }
        let zone = self.standby_zone();
        for _ in 0..HEALED_STEPS {
            let ZoneRegistry { zone: entry, lock, .. } = &self.registries[zone];
            if entry.runs() && lock.is_some() {
                return Ok(());
            }
            if entry.wants.is_none() {
                self.promote(zone);
            }
            self.step(rng)?;
        }
        Err(format!(
            "a lossless promotion must succeed once faults are healed: plan {:?}, registries {:?}",
            self.plan(zone),
            self.registries
        ))
    }

    fn restarts_without_owner(&mut self) -> Checked {
        let zone = self.standby_zone();
        let had_copy = nodes_of(zone).any(|node| self.nodes[node].copied.is_some());
        if !had_copy || self.registries[zone].zone.owns() {
            return Ok(());
        }
        (0..2 * NODES).for_each(|node| self.stop(node));
        self.registries[zone].lock = None;
        for node in nodes_of(zone) {
            self.heal_node(node);
            self.nodes[node].seen = self.registries[zone].clone();
            self.take_role(node);
        }
        self.now_ms += SILENT_MS;
        nodes_of(zone).for_each(|node| self.fail(node));
        match (self.plan(zone), self.best(zone)) {
            (Ok(Plan::Failover), Some((node, copy))) => {
                (self.mark)("failed over after a restart");
                self.has_commits_before(node, copy.at_ms)
            }
            (plan, _) => {
                Err(format!("a restarted standby must be able to fail over: found plan {plan:?}"))
            }
        }
    }

    /// Simulates the loss of the primary zone. A node within the lag limit becomes a candidate, and
    /// may crash before its zone is elected.
    fn elects(&mut self, rng: &mut Rng) -> Checked {
        let zone = self.standby_zone();
        let is_recent = |copy: &Followed| copy.lag_ms(self.now_ms).is_some_and(|lag| lag <= LAG_MS);
        let candidate = self.reports(zone).into_iter().find(|(_, copy)| is_recent(copy));
        let Some((node, copy)) = candidate else { return Ok(()) };
        let mut entry = self.registries[zone].zone.clone();
        entry.stand_with(copy);
        nodes_of(zone).for_each(|node| self.heal_node(node));
        if rng.below(2) == 0 {
            self.stop(node);
        }
        match self.best(zone) {
            Some((node, copy)) if entry.may_accede_with(copy) => {
                (self.mark)("elected");
                let checked = self.has_commits_before(node, self.now_ms.saturating_sub(LAG_MS));
                checked.map_err(|lacks| {
                    format!("an elected zone must lose no more than the lag limit: {lacks}")
                })
            }
            _ => {
                (self.mark)("elected without its best replica");
                Ok(())
            }
        }
    }
}

fn main_database() -> Name {
    "main".parse().expect("a name")
}

/// Returns a checksum of the database.
fn sum(database: &[u32]) -> u64 {
    let mix =
        |sum: u64, commit: &u32| (sum ^ u64::from(*commit)).wrapping_mul(0x0000_0100_0000_01b3);
    database.iter().fold(0xcbf2_9ce4_8422_2325, mix)
}

fn node_id(node: usize) -> NodeId {
    let mut id = [0; 32];
    id[1..5].copy_from_slice(&(node as u32).to_be_bytes());
    NodeId(id)
}

fn zone_id(node: usize) -> ZoneId {
    ZoneId([node as u8 + 1; 16])
}
