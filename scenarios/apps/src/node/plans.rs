//! Draws a deployment, its faults and its operator's commands from a seed. Each seed leaves out
//! whole kinds of both, so that the remaining ones meet more often.

use quorate_core::apps::values::Span as Duration;
use quorate_sim::trial::Named;
use quorate_sim::{
    Action, Fault, Kind, NetworkConditions, Plan, Ratio, Regions, Rng, SimTime, Span, Swarm,
    System, ms, scenarios, secs,
};

use super::disk::Medium;
use super::sites::{Sites, TERMS, WITNESS, name};
use super::system::{Assumptions, Deployment, Op, SET_UP};

mod deploys;
mod drills;
mod incidents;
mod stops;
mod storage;
mod updates;

use deploys::node_deploys;
use drills::node_drills;
use stops::node_stops;
use storage::{node_io_errors, node_media, node_storage};
use updates::{node_handoffs, node_moves, node_updates};

pub(crate) static SCENARIOS: [Named; 16] = scenarios! { "whole nodes", Deployment;
    node_cluster "a singleton with databases and a pool on three whole nodes, with an operator, damaged files and all faults" ["started on another node", "damaged", "replica failed", "shut down", "program killed on stop", "power failed during a write", "remedy: backup restored"];
    node_zones "two zones of whole nodes, with promotions, site outages and all faults" ["handed over", "forced promotion", "lossless promotion refused", "standby report checked", "lost rows are quarantined", "standby damaged"];
    node_witness "two zones of whole nodes and a zone witness, with promotions, site outages and all faults" ["elected", "zone lease ended", "handed over"];
    node_federation "fail-safe or coordinated zones of whole nodes that share a service, with promotions, site outages and all faults" ["fail-safe promotion", "zone lease ended", "handed over"];
    node_drills "zones meet one incident at a time, and must reach its documented outcome in time" ["elected", "handed over", "forced promotion"];
    node_stores "whole nodes whose cluster runs over the mesh, beside a main and a secondary store, with all faults" ["started on another node", "wrote to the main store", "wrote to the secondary store", "handed over"];
    node_storage "whole nodes that scrub, with damage to any file at any time, manual writes, hung disks and all faults" ["damaged", "replica failed", "disk hung", "manual write"];
    node_io_errors "whole nodes whose disks fail any operation for a while, with all faults"
        ["replica failed", "commit failed"];
    node_media "the damage of `node_storage`, to large databases or as unreadable sectors"
        ["damaged", "replica failed"];
    node_removal "a zone removes the application during a promotion, with all faults"
        ["promotion refused"];
    node_updates "rolling, canary and blue-green updates on four whole nodes, some to versions that crash" ["update passed", "update rolled back"];
    node_deploys "a site, a pool and a singleton with databases are deployed in working and broken versions, while nodes die at any step" ["deploy succeeded", "deploy rolled back", "deploy failed to fetch", "tried on a spare"];
    node_moves "a singleton is moved back and forth, while its hooks take time and fail" ["started on another node"];
    node_handoffs "a singleton with a long lease leaves a node that is shut down, or whose disk is slow or hangs" ["started on another node"];
    node_stops "a singleton with a slow final save and a slow last capture is moved, restarted, stopped and shut down" ["saved rows checked", "program killed on stop", "last capture failed", "shut down"];
    node_restores "databases are restored from a backup while their program runs or moves, with all faults" ["restored at a restart"];
};

/// Number of clients' writes to stores in a run.
const STORE_WRITES: usize = 48;

fn node_cluster(seed: u64) -> (Deployment, Plan<Op>) {
    draw_with(seed, &[&[3]], SimTime::secs(30), |it| it.medium = storage::medium(seed))
}

fn node_zones(seed: u64) -> (Deployment, Plan<Op>) {
    draw(seed, &[&[3, 3], &[3, 1], &[3, 1], &[1, 3], &[1, 1]], SimTime::secs(40))
}

fn node_witness(seed: u64) -> (Deployment, Plan<Op>) {
    draw(seed, &[&[3, 3, 1], &[3, 1, 1], &[1, 3, 1], &[1, 1, 1], &[1, 1, 1]], SimTime::secs(50))
}

fn node_federation(seed: u64) -> (Deployment, Plan<Op>) {
    let layouts: &[&[usize]] = &[&[3, 1], &[1, 3], &[1, 1], &[1, 1], &[1, 1, 1]];
    draw_with(seed, layouts, SimTime::secs(40), Sites::add_federation)
}

/// The data has no guarantee afterwards, but no node may panic or loop, and each promotion must end.
fn node_removal(seed: u64) -> (Deployment, Plan<Op>) {
    let (system, plan) = draw(seed, &[&[1, 1], &[1, 1, 1], &[1, 3]], SimTime::secs(20));
    let rng = &mut Rng::stream(seed, "removal", 0);
    let at = SET_UP.after_us(rng.below(secs(8)));
    let promote = Op::Promote { is_confirmed: true, lossless: rng.one_in(2) };
    let removed = at.after_us(rng.below(secs(6)) >> rng.below(12));
    let node = rng.below(system.nodes() as u64) as usize;
    (system, plan.op(at, 1, promote).op(removed, node, Op::Remove))
}

fn node_restores(seed: u64) -> (Deployment, Plan<Op>) {
    let (system, mut plan) = draw(seed, &[&[3], &[3], &[3, 1], &[1, 1]], SimTime::secs(30));
    let rng = &mut Rng::stream(seed, "restores", 0);
    for _ in 0..=rng.below(4) {
        let at = SET_UP.after_us(rng.below(secs(18)));
        let restore = Op::PrepareRestore(rng.below(system.databases() as u64) as usize);
        plan = (0..system.nodes()).fold(plan, |plan, node| plan.op(at, node, restore));
        if rng.one_in(2) {
            let node = rng.below(system.nodes() as u64) as usize;
            plan = plan.op(at, node, Op::MarkRestore(true));
            plan = plan.op(at.after_us(rng.below(secs(6))), node, Op::MarkRestore(false));
        }
        let after_us = [1 + rng.below(ms(100)), secs(4) + rng.below(secs(4))];
        for at in after_us.map(|us| at.after_us(us)) {
            let op = rng.any(&[Op::Apply, Op::Move, Op::Move, Op::Backup]);
            plan = plan.op(at, rng.below(system.nodes() as u64) as usize, op);
        }
    }
    (system, plan)
}

fn node_stores(seed: u64) -> (Deployment, Plan<Op>) {
    let layouts: &[&[usize]] = &[&[3], &[3], &[3], &[3, 1], &[3, 3], &[3, 1, 1]];
    let (system, mut plan) = draw_with(seed, layouts, SimTime::secs(30), Sites::add_stores);
    let rng = &mut Rng::stream(seed, "whole nodes' stores", 0);
    for _ in 0..STORE_WRITES {
        let at = SET_UP.after_us(rng.below(plan.active.0 - SET_UP.0));
        let op = [Op::PutMain, Op::PutSecondary][rng.below(2) as usize];
        plan = plan.op(at, rng.below(system.nodes() as u64) as usize, op);
    }
    if system.nodes() == 3 && rng.below(3) == 0 {
        plan = incidents::corrupt_migration(plan, rng);
    }
    (system, plan)
}

/// A recurring fault or command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Incident {
    Lossless,
    Forced,
    Preview,
    /// The application is stopped and started. In between, its volumes may be unmounted, or its
    /// database migrated.
    StopAndStart,
    Command(Op),
    Damage,
    /// All nodes go down, and a database is deleted on each.
    TotalLoss,
    /// A page rots unnoticed on one node, while the others go down in turn.
    RollingOutage,
    /// A node loses power in the middle of a write to a database.
    TornWrite,
    /// The command of a switchover is interrupted.
    AbandonedSwitchover,
    /// The zones lose contact during a switchover, and the operator takes the application back.
    CutSwitchover,
    /// A page rots unnoticed on one node, and its zone is promoted.
    CorruptSwitchover,
    /// A node, or all nodes of a zone, lose power or are shut down.
    Outage {
        is_site: bool,
        is_graceful: bool,
    },
    /// A node cannot reach the rest of its zone, or the other zones.
    NodeCut,
    /// Two zones cannot reach each other.
    LinkCut,
    /// A zone can reach no other. Its links fail and return at different times.
    SiteCut,
}

impl Incident {
    fn is_cut(self) -> bool {
        matches!(self, Incident::NodeCut | Incident::LinkCut | Incident::SiteCut)
    }

    fn is_failure(self) -> bool {
        self.is_cut() || matches!(self, Incident::Outage { .. })
    }
}

const INCIDENTS: [Incident; 22] = [
    Incident::Lossless,
    Incident::Forced,
    Incident::Preview,
    Incident::StopAndStart,
    Incident::Command(Op::Move),
    Incident::Command(Op::Apply),
    Incident::Command(Op::CrashPrograms),
    Incident::Command(Op::Backup),
    Incident::Damage,
    Incident::TotalLoss,
    Incident::RollingOutage,
    Incident::TornWrite,
    Incident::AbandonedSwitchover,
    Incident::CutSwitchover,
    Incident::CorruptSwitchover,
    Incident::Outage { is_site: false, is_graceful: false },
    Incident::Outage { is_site: false, is_graceful: true },
    Incident::Outage { is_site: true, is_graceful: false },
    Incident::Outage { is_site: true, is_graceful: true },
    Incident::NodeCut,
    Incident::LinkCut,
    Incident::SiteCut,
];

struct Script<'a> {
    sites: &'a Sites,
    /// The incidents that the run's assumptions allow.
    incidents: Vec<Incident>,
    /// For each zone, the node whose files may be damaged.
    victims: Vec<usize>,
    rng: Rng,
    plan: Plan<Op>,
}

fn draw(seed: u64, layouts: &[&[usize]], active: SimTime) -> (Deployment, Plan<Op>) {
    draw_with(seed, layouts, active, |_| ())
}

fn draw_with(
    seed: u64,
    layouts: &[&[usize]],
    active: SimTime,
    extend: impl FnOnce(&mut Sites),
) -> (Deployment, Plan<Op>) {
    let mut rng = Rng::stream(seed, "whole nodes", 0);
    let sizes = rng.pick(layouts).expect("there are layouts").to_vec();
    let mut sites = Sites {
        singleton: name("shop"),
        pool: (sizes.len() == 1 && rng.below(2) == 0).then(|| name("web")),
        databases: ["main", "more"]
            .into_iter()
            .take(1 + rng.below(3) as usize / 2)
            .map(name)
            .collect(),
        copies: if rng.below(4) == 0 { 1 } else { 2 },
        ttl: Duration([2_000, 3_000, 5_000, 20_000][rng.below(4) as usize]),
        terms: TERMS,
        hooks: None,
        only_moves: false,
        zones: None,
        stop_within: Duration(500 << rng.below(4)),
        saves: None,
        scrubs: false,
        medium: Medium::default(),
        keys: Vec::new(),
        sizes,
    };
    // Saved seeds depend on this draw.
    let _ = rng.below(5);
    extend(&mut sites);
    let single_cuts = sites.sizes.len() > WITNESS && rng.below(10) == 0;
    let reliable_links = !single_cuts && rng.below(4) == 0;
    let steady_clocks = rng.below(4) != 0;
    let mut swarm = swarm(steady_clocks);
    swarm.on = Ratio::new(*rng.pick(&[0, 1, 1, 2, 2, 4, 8]).expect("not empty"), 16);
    if single_cuts || reliable_links {
        swarm.on = Ratio::NEVER;
    }
    let system = Deployment::new(
        sites.clone(),
        Assumptions { steady_clocks, reliable_links, single_cuts, is_calm: false },
    );
    let mut plan = Plan { swarm, settle_us: secs(180), poll_us: ms(250), ..Plan::new(active) };
    plan.regions = (sites.sizes.len() > 1 && rng.below(3) != 0).then(|| regions(&sites, &mut rng));
    plan.script = plan.draw(&system, seed).schedule;
    plan.script.retain(|(at, _)| *at >= SET_UP);
    plan.swarm.timed.clear();
    // With a witness, the operator often leaves failover to it.
    let promotes = sites.sizes.len() <= WITNESS || rng.below(2) == 0;
    let is_allowed = |it: &Incident| match it {
        Incident::Lossless
        | Incident::Forced
        | Incident::AbandonedSwitchover
        | Incident::CorruptSwitchover => promotes,
        Incident::CutSwitchover => promotes && !reliable_links,
        _ => !(reliable_links && it.is_cut()),
    };
    let incidents: Vec<_> = INCIDENTS.into_iter().filter(is_allowed).collect();
    let mut script =
        Script { sites: &sites, incidents: incidents.clone(), victims: Vec::new(), rng, plan };
    script.victims = (0..sites.sizes.len()).map(|zone| script.node_of(zone)).collect();
    if single_cuts {
        script.cut_single_links();
    } else {
        incidents.into_iter().for_each(|incident| script.repeat(incident));
        script.skew_clocks();
        if sites.sizes.len() == 2 && !reliable_links && script.below(3) == 0 {
            script.evacuate();
        }
    }
    (system, script.plan)
}

/// Returns a network in which the zones are far apart.
fn regions(sites: &Sites, rng: &mut Rng) -> Regions {
    let (zones, far_us) = (0..sites.sizes.len(), ms(20 + rng.below(200)));
    let (near, far) = (Span::new(100, 2_000), Span::new(far_us, far_us * 5 / 4));
    let row = |from: usize| -> Vec<Span> {
        zones.clone().map(|to| if from == to { near } else { far }).collect()
    };
    Regions {
        names: zones.clone().map(|zone| format!("zone {zone}")).collect(),
        nodes: (0..sites.nodes()).map(|node| sites.zone_of(node)).collect(),
        latency_us: zones.clone().map(row).collect(),
    }
}

/// Returns the simulator's faults, on a network that is good enough for requests to succeed.
fn swarm(steady_clocks: bool) -> Swarm {
    let all = Swarm::default();
    let network = NetworkConditions {
        latency_us: Span::new(100, 40_000),
        loss: Ratio::per_mille(20),
        corrupt: Ratio::per_mille(1),
        bytes_per_ms: 0,
        ..all.network
    };
    let swarm = Swarm { network, sync_us: Span::new(50, 20_000), ..all };
    match steady_clocks {
        true => swarm.without(Kind::WallJump).without(Kind::WallWave).without(Kind::WallSteps),
        false => swarm,
    }
}

impl Script<'_> {
    fn op(&mut self, at: SimTime, node: usize, op: Op) {
        if at < self.plan.active {
            self.plan.script.push((at, Action::Op { node, op }));
        }
    }

    fn fault(&mut self, at: SimTime, fault: Fault) {
        self.plan.script.push((at, Action::Fault(fault)));
    }

    /// Returns a duration of up to `max_us`. Short ones are the most likely.
    fn duration(&mut self, max_us: u64) -> u64 {
        1 + (self.rng.below(max_us) >> [0, 0, 1, 3][self.below(4)])
    }

    fn below(&mut self, limit: usize) -> usize {
        self.rng.below(limit as u64) as usize
    }

    /// Prefers a zone's first node, on which the program first runs.
    fn node_of(&mut self, zone: usize) -> usize {
        let size = self.sites.sizes[zone];
        self.sites.members(zone).start + self.below(size + 1) % size
    }

    /// Gives each node a clock rate at the documented bound, in some seeds.
    fn skew_clocks(&mut self) {
        if self.below(3) == 0 {
            for node in 0..self.sites.nodes() {
                let monotonic_ppm = [-50_000, 50_000][self.below(2)];
                let lasts_us = self.plan.active.0;
                self.fault(SET_UP, Fault::Drift { node, wall_ppm: 0, monotonic_ppm, lasts_us });
            }
        }
    }

    fn cut(&mut self, at: SimTime, zones: (usize, usize), lasts_us: u64) {
        let [left, right] = [zones.0, zones.1].map(|it| Vec::from_iter(self.sites.members(it)));
        self.separate(at, (&left, &right), lasts_us);
    }

    /// Drops the messages between two groups of nodes, or delays them until the end.
    fn separate(&mut self, at: SimTime, (left, right): (&[usize], &[usize]), lasts_us: u64) {
        let fault = match Fault::split(left, right) {
            Fault::Cut { lanes, .. } if self.below(3) == 0 => Fault::Clog { lanes, lasts_us },
            cut => cut.lasting(lasts_us),
        };
        self.fault(at, fault);
    }

    /// Cuts one link for most of the run, once the witness has been contacted.
    fn cut_single_links(&mut self) {
        let (zone, at) = (self.below(3), SET_UP.after_us(self.rng.below(secs(10))));
        self.cut(at, (zone, (zone + 1) % 3), secs(30));
    }

    fn repeat(&mut self, incident: Incident) {
        let zones = self.sites.sizes.len();
        let (chance, gap_us) = match incident {
            Incident::Lossless
            | Incident::Forced
            | Incident::Preview
            | Incident::AbandonedSwitchover
            | Incident::CutSwitchover
            | Incident::CorruptSwitchover
            | Incident::LinkCut
            | Incident::SiteCut
                if zones == 1 =>
            {
                return;
            }
            Incident::TotalLoss | Incident::RollingOutage if zones > 1 => return,
            Incident::RollingOutage => (Ratio::new(1, 3), secs(30)),
            Incident::TotalLoss => (Ratio::new(1, 10), secs(30)),
            Incident::AbandonedSwitchover | Incident::CutSwitchover => (Ratio::new(1, 4), secs(20)),
            Incident::CorruptSwitchover => (Ratio::new(1, 8), secs(20)),
            Incident::Damage if zones > 1 => (Ratio::new(1, 4), secs(10)),
            Incident::Lossless | Incident::Forced if zones > WITNESS => {
                (Ratio::new(1, 4), secs(20))
            }
            Incident::SiteCut if zones > WITNESS => (Ratio::new(3, 4), secs(30)),
            Incident::Lossless => (Ratio::new(1, 2), secs(10)),
            Incident::Forced | Incident::TornWrite | Incident::Command(_) => {
                (Ratio::new(1, 3), secs(16))
            }
            Incident::NodeCut if zones > 1 => (Ratio::new(2, 3), secs(24)),
            Incident::Damage => (Ratio::new(3, 4), secs(8)),
            _ if zones == 1 => (Ratio::new(1, 2), secs(30)),
            Incident::SiteCut => (Ratio::new(1, 2), secs(40)),
            Incident::Outage { is_site: true, .. }
                if !self.incidents.contains(&Incident::SiteCut) =>
            {
                (Ratio::new(3, 4), secs(30))
            }
            Incident::Outage { .. } => (Ratio::new(1, 3), secs(40)),
            _ => (Ratio::new(1, 4), secs(40)),
        };
        if !self.rng.chance(chance) {
            return;
        }
        let mut at = SET_UP.after_us(self.rng.below(gap_us));
        while at < self.plan.active {
            // The witness is rarely the target.
            let among = if self.below(4) == 0 { zones } else { zones.min(WITNESS) };
            let zone = self.below(among);
            let node = self.node_of(zone);
            self.add(incident, at, node);
            at = at.after_us(self.rng.below(gap_us));
        }
    }

    fn add(&mut self, incident: Incident, at: SimTime, node: usize) {
        let (zone, zones) = (self.sites.zone_of(node), self.sites.sizes.len());
        let lasts_us = self.duration(if zones == 1 { secs(12) } else { secs(30) });
        // One failure often leads to another.
        if incident.is_failure() && self.below(5) < 2 {
            let next =
                self.incidents.iter().filter(|it| it.is_failure() || **it == Incident::Damage);
            let next = *self.rng.pick(&next.copied().collect::<Vec<_>>()).expect("outages exist");
            let at = at.after_us(self.rng.below(lasts_us));
            self.add(next, at, node);
        }
        // The operator often reacts to a failure by promoting the other zone.
        let promotes = zones > 1 && zone < WITNESS && self.incidents.contains(&Incident::Forced);
        if incident.is_failure() && promotes && self.below(2) == 0 {
            let (at, lossless) = (at.after_us(self.rng.below(lasts_us)), self.below(2) == 0);
            self.promote(at, 1 - zone, lossless);
        }
        match incident {
            Incident::Lossless => self.promote(at, zone, true),
            Incident::Forced => self.promote(at, zone, false),
            Incident::Preview => {
                self.op(at, node, Op::Promote { is_confirmed: false, lossless: false });
            }
            Incident::StopAndStart => self.stop_and_start(at, node, lasts_us),
            Incident::Command(op) => self.op(at, node, op),
            Incident::Damage => self.damage(at, self.victims[zone]),
            Incident::RollingOutage => self.rolling_outage(at, lasts_us),
            Incident::CorruptSwitchover => self.promote_corrupt_zone(at, zone),
            Incident::TotalLoss => self.total_loss(at),
            Incident::TornWrite => self.torn_write(at, node),
            Incident::AbandonedSwitchover | Incident::CutSwitchover => {
                self.interrupt_switchover(at, node, incident == Incident::CutSwitchover);
            }
            Incident::Outage { is_site, is_graceful } => {
                for node in if is_site { self.sites.members(zone) } else { node..node + 1 } {
                    let at = at.after_us(self.duration(secs(1)));
                    let is_graceful = is_graceful && self.below(4) != 0;
                    self.outage(at, node, is_graceful, lasts_us);
                }
            }
            Incident::NodeCut => {
                let is_inside = zones == 1 || self.below(4) != 0;
                let is_cut =
                    |it: &usize| *it != node && (self.sites.zone_of(*it) == zone) == is_inside;
                let rest: Vec<_> = (0..self.sites.nodes()).filter(is_cut).collect();
                self.separate(at, (&[node], &rest), lasts_us);
            }
            Incident::LinkCut if zones == 1 => {}
            Incident::LinkCut => self.cut(at, (zone, (zone + 1) % zones), lasts_us),
            Incident::SiteCut => {
                for other in (0..zones).filter(|other| *other != zone) {
                    let (at, lasts_us) = (at.after_us(self.duration(secs(4))), secs(2) + lasts_us);
                    self.cut(at, (zone, other), lasts_us);
                }
            }
        }
    }
}
