//! What the operator will do in one run. A plan is drawn from a seed, and can be saved and edited.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::catalogue::{OTHER, casual_lines};

/// The hosts `a1` to `a3` form a cluster. `b1` is a second zone, and a mirror. Only a [`Drill`]
/// starts `c1` and `c2`.
pub const HOSTS: [&str; 6] = ["a1", "a2", "a3", "b1", "c1", "c2"];
pub const SPARE: [Host; 2] = [4, 5];
pub const CLUSTER: [Host; 3] = [0, 1, 2];
pub const REMOTE: Host = 3;

/// An index into [`HOSTS`].
pub type Host = usize;

pub fn is_same_zone(a: Host, b: Host) -> bool {
    (a == REMOTE) == (b == REMOTE)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// Determines the keys, the latencies and the order of tasks.
    pub seed: u64,
    /// Whether the application `shop` runs, with a replicated database.
    pub shop: bool,
    /// Whether `b1` exists. If `shop` runs, `b1` is its standby zone.
    pub remote: bool,
    #[serde(default)]
    pub features: Features,
    #[serde(default)]
    pub drill: Option<Drill>,
    pub steps: Vec<Step>,
}

/// An incident that ends a run, in the state that the steps have left behind.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Drill {
    ClonedImage,
    StolenKey(Host),
    LostFounder(Host),
    /// Restores a backup from this host, whose registry has its own limits or not.
    Disaster(Host, bool),
    CopiedReference(Host),
    UnmountedSnapshots,
    SoleOwner,
    WrongClock,
    LongAuditLog,
    Ipv6Seeds,
    WrongSecret,
    /// The number selects the damage to the journal of a cluster's only voter.
    SoleVoter(usize),
    /// This fault strikes the host of a lock's holder.
    Lock(Host, Fault),
    /// This fault strikes a host that owns partitions.
    Ring(Host, Fault),
    /// The primary zone loses power beside a zone witness.
    Witness,
    /// A release command fails halfway, and is undone.
    Migration,
    /// The number selects a file of this host, and what happens to it.
    Damage(Host, usize),
}

/// The optional settings of `shop` and of the nodes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Features {
    /// Whether it writes an upload for each order, to a replicated directory.
    pub uploads: bool,
    pub confined: bool,
    /// Whether its zones share services and events.
    pub sharing: bool,
    /// Whether it ships snapshots and increments to a directory.
    pub snapshots: bool,
    /// Whether it has a release command, a job, a secret and, if possible, an artifact.
    pub deploys: bool,
    /// Whether every host has an ingress for it.
    pub ingress: bool,
    /// Whether the cluster serves etcd clients.
    pub etcd: bool,
    /// The host that keeps every store on the mirror from the start.
    pub mirror: Option<Host>,
    /// Whether the cluster has long election timeouts, and so sends fewer heartbeats.
    pub slow_elections: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    pub after_ms: u64,
    /// Whether the operator goes on without waiting for the result.
    pub hasty: bool,
    pub host: Host,
    pub action: Action,
}

/// A `usize` selects one of the stores or keys that exist by then.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Action {
    /// A line of the [`catalogue`](crate::catalogue).
    Type(String),
    Store(StoreAction),
    Cluster(ClusterAction),
    App(AppAction),
    Fault(Fault),
    Disk(DiskAction),
    /// Compares what the node reports with what it does.
    Inspect,
    /// Ends all faults, follows the advice, and checks everything. Every run ends with this.
    Recover,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum StoreAction {
    Put(usize),
    PutBlob(usize),
    Count(usize),
    AddToSet(usize),
    Import(usize),
    Delete(usize, usize),
    Create,
    Archive(usize),
    Sync,
    Token,
    Backup,
    RestoreCopy(usize),
    RestoreInPlace(usize),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum ClusterAction {
    Put,
    Get(usize),
    Delete(usize),
    Remove(Host),
    Add(Host),
    AddLearner(Host),
    Promote(Host),
    TransferLeader(Host),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum AppAction {
    Stop,
    Start,
    Restart,
    Move(Host),
    Drain(Host),
    Cordon(Host),
    Uncordon(Host),
    Apply(Definition),
    Rollback,
    Rebalance,
    Remove,
    RestoreFile,
    RestoreTime,
    RestoreBackup,
    Switchover,
    Failover,
    Part,
    Follow,
}

/// A version of `shop.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Definition {
    Correct,
    Changed,
    WrongPath,
    WrongProgram,
    /// A wrong program, with an `update` policy that rolls it back.
    WrongOnTrial,
    /// Its release command fails after a commit.
    BrokenRelease,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Fault {
    Kill,
    Terminate,
    PowerOff,
    Pause,
    Start,
    CrashProgram,
    Isolate,
    CutLink(Host),
    Heal,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum DiskAction {
    Copy,
    RestoreCopy,
    RestoreImage,
    LoseJournal,
    /// Loses the directory of a secondary store.
    LoseStore(usize),
    LoseAllButKey,
    Lose,
    /// Removes a healthy host from the mesh, and replaces it.
    Replace,
    /// Loses the disks of the two other hosts.
    LoseOthers,
    /// Loses all three disks, and restores the last backup.
    LoseCluster,
}

pub struct Dice(ChaCha8Rng);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        (self.0.next_u64() % bound as u64) as usize
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn percent(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }
}

impl Plan {
    pub fn draw(seed: u64) -> Plan {
        let mut dice = Dice(ChaCha8Rng::seed_from_u64(seed));
        let (shop, remote) = (dice.percent(60), dice.percent(40));
        // Each run has its own mix, so that rare combinations are common in some runs.
        let mut kinds = vec![1];
        for (kind, most) in
            [8, 10, 5, if shop { 10 } else { 0 }, 8, 6, 1, 1].into_iter().enumerate()
        {
            let weight = if dice.percent(20) { 0 } else { dice.below(most + 1) };
            kinds.extend(std::iter::repeat_n(kind, weight));
        }
        let (haste, pauses) = (dice.pick(&[0, 20, 60]), [0, 0, 5, 50, 300, 1_000, 4_000]);
        let mut steps = Vec::new();
        if dice.percent(60) {
            use StoreAction::{Backup, Create, Put, PutBlob};
            let step = |action| Step {
                after_ms: 400,
                hasty: false,
                host: dice.pick(&CLUSTER),
                action: Action::Store(action),
            };
            steps.extend([Create, Put(1), PutBlob(1), Backup].map(step));
        }
        if dice.percent(50) {
            let copy = |host| Step {
                after_ms: 0,
                hasty: false,
                host,
                action: Action::Disk(DiskAction::Copy),
            };
            steps.extend(CLUSTER.map(copy));
        }
        for _ in 0..12 + dice.below(24) {
            let kind = dice.pick(&kinds);
            let action = draw_action(&mut dice, kind);
            let is_zone_command =
                matches!(action, Action::App(AppAction::Switchover | AppAction::Failover));
            let may_be_remote =
                matches!(action, Action::Type(_) | Action::App(_) | Action::Fault(_));
            let share = if is_zone_command { 60 } else { 15 };
            let is_remote = remote && may_be_remote && dice.percent(share);
            let host = if is_remote { REMOTE } else { dice.pick(&CLUSTER) };
            let inspects = matches!(action, Action::Disk(_)) && dice.percent(30);
            // Recovery from a disk fault is hardest while a peer is unreachable.
            if matches!(action, Action::Disk(_)) && dice.percent(30) {
                let (host, action) = (dice.pick(&CLUSTER), Action::Fault(Fault::Isolate));
                steps.push(Step { after_ms: 0, hasty: false, host, action });
            }
            steps.push(Step {
                after_ms: dice.pick(&pauses),
                hasty: dice.percent(haste),
                host,
                action,
            });
            steps.extend(inspects.then_some(Step {
                after_ms: 0,
                hasty: false,
                host,
                action: Action::Inspect,
            }));
        }
        let mut features = Features {
            uploads: shop && dice.percent(50),
            confined: shop && dice.percent(30),
            sharing: shop && remote && dice.percent(60),
            snapshots: shop && dice.percent(30),
            deploys: shop && dice.percent(40),
            ingress: shop && dice.percent(40),
            etcd: dice.percent(40),
            mirror: None,
            slow_elections: false,
        };
        let has_witness = shop && remote && dice.percent(25);
        let drill =
            Some(if has_witness { Drill::Witness } else { draw_drill(&mut dice, features) });
        features.mirror = (remote && dice.percent(60)).then(|| dice.pick(&CLUSTER));
        // Most runs use it, because fewer heartbeats make them cheaper.
        features.slow_elections = dice.percent(80);
        Plan { seed, shop, remote, features, drill, steps }
    }
}

fn draw_drill(dice: &mut Dice, features: Features) -> Drill {
    if features.snapshots && dice.percent(50) {
        return Drill::UnmountedSnapshots;
    }
    let invitee = dice.pick(&CLUSTER[1..]);
    let victim = dice.pick(&CLUSTER);
    if features.deploys && dice.percent(30) {
        return Drill::Migration;
    }
    let damage = dice.below(1 << 30);
    if dice.percent(20) {
        return Drill::Damage(victim, damage);
    }
    let fault =
        dice.pick(&[Fault::Kill, Fault::Terminate, Fault::PowerOff, Fault::Pause, Fault::Isolate]);
    dice.pick(&[
        Drill::Lock(victim, fault),
        Drill::Ring(victim, fault),
        Drill::ClonedImage,
        Drill::StolenKey(invitee),
        Drill::LostFounder(invitee),
        Drill::Disaster(invitee, false),
        Drill::Disaster(invitee, true),
        Drill::CopiedReference(invitee),
        Drill::SoleOwner,
        Drill::WrongClock,
        Drill::LongAuditLog,
        Drill::Ipv6Seeds,
        Drill::WrongSecret,
        Drill::SoleVoter(damage),
    ])
}

fn draw_action(dice: &mut Dice, kind: usize) -> Action {
    use {AppAction as A, ClusterAction as C, DiskAction as D, Fault as F, StoreAction as S};
    let (other, n, m) = (dice.pick(&CLUSTER), dice.below(64), dice.below(64));
    let wrong = dice.pick(&[Definition::Changed, Definition::WrongPath, Definition::WrongProgram]);
    match kind {
        0 => Action::Type(draw_line(dice)),
        1 => Action::Store(dice.pick(&[
            S::Put(n),
            S::Put(n),
            S::Put(n),
            S::PutBlob(n),
            S::Count(n),
            S::AddToSet(n),
            S::Import(n),
            S::Delete(n, m),
            S::Create,
            S::Create,
            S::Archive(n),
            S::Sync,
            S::Token,
            S::Backup,
            S::Backup,
            S::RestoreCopy(n),
            S::RestoreInPlace(n),
        ])),
        2 => Action::Cluster(dice.pick(&[
            C::Put,
            C::Put,
            C::TransferLeader(other),
            C::Get(n),
            C::Get(n),
            C::Delete(n),
            C::Remove(other),
            C::Add(other),
            C::AddLearner(other),
            C::Promote(other),
        ])),
        3 => Action::App(dice.pick(&[
            A::Stop,
            A::Start,
            A::Start,
            A::Restart,
            A::Move(other),
            A::Move(other),
            A::Drain(other),
            A::Cordon(other),
            A::Uncordon(other),
            A::Apply(Definition::Correct),
            A::Apply(wrong),
            A::Apply(Definition::WrongOnTrial),
            A::Rollback,
            A::Rebalance,
            A::Remove,
            A::RestoreFile,
            A::RestoreTime,
            A::RestoreBackup,
            A::Switchover,
            A::Switchover,
            A::Switchover,
            A::Failover,
            A::Part,
            A::Follow,
        ])),
        4 => Action::Fault(dice.pick(&[
            F::Kill,
            F::Terminate,
            F::PowerOff,
            F::Pause,
            F::Start,
            F::Start,
            F::Start,
            F::CrashProgram,
            F::Isolate,
            F::CutLink(other),
            F::Heal,
            F::Heal,
        ])),
        5 => Action::Disk(dice.pick(&[
            D::Copy,
            D::Copy,
            D::RestoreCopy,
            D::RestoreCopy,
            D::RestoreImage,
            D::LoseJournal,
            D::LoseStore(n),
            D::LoseStore(n),
            D::LoseAllButKey,
            D::Lose,
            D::Replace,
            D::LoseOthers,
            D::LoseCluster,
        ])),
        6 => Action::Inspect,
        _ => Action::Recover,
    }
}

fn draw_line(dice: &mut Dice) -> String {
    let host = HOSTS[dice.pick(&CLUSTER)];
    let other = format!("other{}", dice.below(OTHER.len()));
    let line = if dice.below(5) == 0 { "app apply @other.toml" } else { dice.pick(casual_lines()) };
    line.replace("@other", &other).replace("@host", host).replace("@id", &format!("@{host}"))
}
