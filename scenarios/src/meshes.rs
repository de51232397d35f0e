//! What goes wrong in meshes of stores, by name: each function is the scenario of its name.

mod clusters;
mod conduct;
mod disks;
mod general;
mod large;
mod members;
mod pairs;
mod pruning;
mod sealed;

use bytes::Bytes;
use quorate_core::store::Change;
use quorate_sim::{
    Action, Fault, Kind, NetworkConditions, Plan, Ratio, Rng, SimTime, Topology, joined, ms, secs,
};

use crate::lies::{Lie, voice as voice_of};
use crate::mesh::{DONE, Deed, Expect, Keys, Mesh, Op, drawn_write};
use crate::scenario::{Named, scenarios};
use clusters::{mesh_cluster, mesh_cluster_parted, mesh_cluster_removed, mesh_cluster_rolled_back};
use conduct::{busy_newcomer, forgeries, introduced, removal_overtakes, removal_undone, slander};
use disks::{
    bit_rot, deep_rot, lying_sync, misdirected, old_copy, older_than_a_member, rolled_back,
    speakers, torn_writes, wiped,
};
pub use general::unattended;
use general::{
    at_rest, continents, fallen_silent, mirror_comes_and_goes, one_wrong_clock, operated, soon,
    swarm,
};
use large::{far_values, few_links, two_versions};
use members::{comings_and_goings, own_entries_lost, replaced_unseen, void_ticket};
use pairs::mesh_pairs;
use pruning::{
    false_snapshot, prune, prune_absent, prune_forked, prune_large, prune_moved, prune_old,
    prune_parted, prune_removed, prune_sealed, prune_sealed_mirror, prune_then_join,
    prune_then_restart, prune_then_rot,
};
use sealed::{
    key_overtakes_removal, mirror_first, sealed, sealed_anything, sealed_mirror, sealed_newcomer,
    sealed_parted, sealed_suspect, sealed_text_moved,
};

pub(crate) static SCENARIOS: [Named; 88] = scenarios! { "mesh", Mesh;
    swarm "everything at once, whatever the seed draws" ["acknowledged", "sync failed", "peer suspected", "torn tail cut", "put", "invited", "write refused: not found", "write refused: removed for good", "founds", "joins", "writes", "told to sync", "watches", "disk suspected", "peer trusted", "peer heard", "address changed", "room changed", "peer opened"];
    mesh_pairs "lies, what operators do and faults, each after each, with a restart between or none" joined![DONE, &["acknowledged", "lied", "in sync"]];
    comings_and_goings "anybody invites and removes anybody, or leaves, while the mesh is parted; some by a clock that is ahead" ["ticket taken", "ticket refused: joined already", "refused by a peer", "entry parked", "chain cut"];
    void_ticket "a guest shows the ticket of a member that was removed before it wrote that" ["ticket taken", "peer refused"];
    replaced_unseen "what a newcomer wrote is replaced, and somebody hears of that before it hears of the newcomer" ["acknowledged", "in sync"];
    own_entries_lost "a node loses an entry that nobody else has, and later ones stand on it" ["write refused: lost", "damage found", "disk rewound"];
    offline_write "a write while another node is away" ["acknowledged", "in sync"];
    chain "A, B, C in a line: A and C never meet" ["acknowledged", "in sync"];
    halves "two halves are parted, both write, and are healed" ["peer closed", "peer declared dead", "in sync"];
    crash_in_sync "a node dies in the middle of taking in much" ["acknowledged", "in sync"];
    lost_pushes "most messages are lost; anti-entropy makes up for it" ["sync failed", "gap filled", "in sync"];
    lost_pages "pages of long transfers are lost, and what acknowledges them" ["transfer given up", "in sync"];
    thin_links "links as thin as 32 kbit/s, over which a node gets all that it missed" ["acknowledged", "in sync"];
    trickle "a long message takes so long that nothing else comes, and the host says that it is still coming" ["peer heard", "in sync"];
    soon "a value of any length, or thousands, are everywhere within seconds, and clocks are told right" ["long value put", "in sync", "write refused: too long", "write refused: too many"];
    fallen_silent "a node is cut off: it is taken for dead when it should be, no sooner and no later, and met again" ["peer suspected", "peer declared dead", "in sync"];
    at_rest "nothing is left to do after a pruning, and nobody does anything" ["acknowledged", "in sync", "pruning refused: nothing new"];
    split_brain "both sides of a partition write one key" ["peer closed", "in sync"];
    everybody "everybody writes one key at once" ["acknowledged"];
    long_absence "a node comes back after two hours" ["peer suspected", "in sync"];
    delete_in_partition "one side deletes what the other writes" ["peer closed", "in sync"];
    counter_set "one sets a counter to which others add, who are cut off" ["peer closed", "in sync"];
    skewed_clocks "clocks far apart, drifting and jumping" ["entry parked", "entry released", "write refused: clock ahead"];
    one_wrong_clock "one clock is wrong by more than anybody bears, and all others write on" ["acknowledged", "entry parked"];
    equivocation "an author tells two stories" ["fork proven", "chain cut", "lied"];
    old_copy "a node is restored from an old copy of its disk" ["disk rewound", "write refused: catching up"];
    few_links "whole nodes of which each is linked to a few: some die at once, and others come" ["link not needed", "gap filled", "in sync", "member heard of"];
    far_values "long values are read in a large mesh where no neighbour has them" ["long value read", "long value lacking", "content asked", "announces"];
    two_versions "some nodes of a large mesh are of the first version" ["acknowledged", "in sync"];
    speakers "in a large mesh some speak for all: an old copy is restored, somebody is away for good, and who has the rest comes back late" ["disk rewound", "write refused: catching up", "in sync"];
    prune_large "a large mesh prunes without a member that is away, though hardly anybody is linked to all" ["pruned", "pruned while absent", "in sync"];
    older_than_a_member "an old copy is restored whose node then knew nothing of a member, who alone holds the rest" ["disk rewound", "write refused: catching up", "in sync"];
    bit_rot "records of a node's log are damaged" ["damage found", "in sync"];
    flood "orphans and far-future entries by the thousand" ["lied", "entry parked", "entry refused: no room"];
    removed_author "a removed member writes on, on both sides of a partition" ["chain cut", "peer refused"];
    expelled_founder "somebody was removed elsewhere, mostly who founded this store, and each node hears it by itself" ["chain cut", "peer refused", "expelled"];
    broken_signature "a signature is broken in the middle of a linked run" ["lied", "entry refused: not authentic"];
    invitations "a tree of guests of guests, one of them invited on both sides of a partition; one who invited others is lost" ["acknowledged", "members changed", "in sync"];
    joining "newcomers join while everybody writes, and die on the way" ["acknowledged", "in sync"];
    purge "removals of removers, in every order, and many changes at once" ["chain cut", "cut lifted", "members changed", "write refused: removed", "write refused: may not remove"];
    removal_overtakes "a member hears of a removal before it hears of the invitation" ["in sync"];
    removal_undone "a removal is undone by that of its author, and what it had cut off counts again" ["chain cut"];
    deep_rot "a record is damaged below thousands that stand on it" ["damage found", "in sync"];
    cite_nothing "an entry cites what was never written, by one who is not known everywhere" ["lied", "citation waived", "gap unfilled"];
    wiped "a member loses its disk, not its key, joins again, and dies on the way" ["disk rewound", "acknowledged", "in sync"];
    strangers "garbage, entries of strangers, entries of another store" ["lied", "peer shown the door", "entry refused: no member", "entry refused: other store", "peer misbehaved", "watch begins", "entry refused: clock"];
    forgery "entries in another's name, and runs with an entry exchanged" ["lied", "entry refused: not authentic", "in sync"];
    told_twice "an author tells everybody another story once all have the first" ["lied", "fork proven", "chain cut", "write refused: forked"];
    unresponsive "a node answers pings and nothing else for twenty minutes" ["sync failed", "in sync"];
    many_chains "more authors than are told one by one, on both sides of a partition" ["acknowledged", "in sync"];
    two_histories "long stories of one author on two sides of a partition" ["lied", "fork proven", "chain cut"];
    two_removals "two remove a member at once, at two places of its chain" ["chain cut", "members changed", "removed", "entry refused: closed"];
    mirror_comes_and_goes "a mirror is admitted and removed again and again, mostly by one member" ["mirror admitted"];
    continents "nodes on three continents, which are cut off one by one, and all the rest" ["acknowledged", "in sync"];
    lying_sync "a disk says that a sync is done, and the next crash shows that it was not" ["disk rewound", "write refused: catching up"];
    misdirected "records are written over others, and both are damaged" ["damage found", "in sync"];
    torn_writes "nodes die in the middle of a write, and find what is left of it damaged" ["torn record found", "damage found", "in sync"];
    rolled_back "a disk goes back in time unnoticed, and who answers first knows of nothing newer" ["disk rewound", "own entry given back", "in sync"];
    introduced "a newcomer shows its invitation to those who have not heard of it; its host is gone" ["acknowledged", "members changed"];
    busy_newcomer "a member catches up while a newcomer writes of whom it has not heard" ["entry refused: no member", "in sync"];
    forgeries "a member sends nothing but bad signatures" ["lied", "peer shown the door", "peer refused"];
    slander "a member says of another that it told two stories" ["lied", "acknowledged"];
    prune "everything at once, and everybody prunes now and then" ["pruned", "acknowledged", "in sync", "deleted", "added", "put into a set", "watch acknowledged", "disk trusted", "pruning planned", "pruning asked", "snapshot loaded", "peer near", "peer unreachable", "parted from a peer", "log read", "checkpoint proposed", "pruning refused: catching up", "file refused: nothing new", "watch live", "watch tells"];
    prune_then_join "newcomers join from a snapshot while everybody writes, and die on the way" ["pruned", "snapshot taken", "in sync", "write refused: invited already", "file taken"];
    prune_then_restart "nodes start anew after each pruning, and know where their tickets led" ["pruned"];
    prune_then_rot "what has lasted through a pruning is damaged" ["pruned", "damage found"];
    prune_parted "two halves that each believe the other absent prune at once" ["pruned", "snapshot taken", "in sync", "peer silent", "pruning refused: too many absent"];
    prune_moved "a member signs one side's checkpoint, wakes on the other side, and signs theirs; then a newcomer comes" ["pruned", "two checkpoints", "snapshot taken", "in sync", "write refused: not sealed"];
    prune_absent "a member comes back to a pruned mesh with entries that nobody else has" ["pruned while absent", "snapshot taken", "in sync"];
    prune_old "nobody asks for it: each node forgets what is older than it is to keep, and dies now and then" ["pruned", "history kept for a while", "in sync"];
    prune_removed "a member is removed at a place below a checkpoint, by one who did not know of it" ["pruned", "chain cut", "in sync"];
    prune_forked "an author told two stories, and one of them was pruned" ["pruned", "lied", "in sync"];
    false_snapshot "a member sends snapshots that are not what was signed" ["snapshot refused", "snapshot taken", "in sync"];
    prune_sealed "everybody prunes a sealed store whose key changes, and a newcomer reads all of it, or what is written from then on" ["pruned", "snapshot taken", "late entries read", "in sync", "key changed", "watch ended", "pruning refused: sealed", "pruning refused: no member"];
    prune_sealed_mirror "a mirror holds a sealed store that was pruned, and a newcomer gets it from there" ["pruned", "snapshot taken", "late entries read", "in sync"];
    mesh_cluster "nodes that also are a cluster, and everything at once" ["acknowledged", "registry written", "registry read", "stopped", "covered", "cluster asked"];
    mesh_cluster_parted "such nodes, parted in two, and dying with writes of both pending" ["in sync", "registry written", "registry read", "stopped"];
    mesh_cluster_rolled_back "the disk of a node of the cluster goes back in time, as shows only while it votes" ["own entry given back", "stands aside", "takes part again", "registry written"];
    mesh_cluster_removed "a node of the cluster is removed from the mesh, and the others go on" ["chain cut", "registry written", "stopped"];
    sealed "everything at once in a sealed store, whose key changes" ["sealed", "acknowledged", "in sync"];
    sealed_parted "both sides of a partition change the key of a sealed store, one of them by a removal" ["chain cut", "late entries read", "in sync"];
    sealed_newcomer "who is invited to a sealed store has the entries before the key, and dies while it reads them" ["late entries read", "in sync", "taken out of a set", "written first", "written as expected", "write refused: no member", "write refused: wrong type", "write refused: not in the set", "write refused: key", "write refused: overflow"];
    sealed_text_moved "a member says what others have sealed again as its own" ["lied", "in sync", "sealed anew"];
    sealed_mirror "a mirror holds a sealed store, and a newcomer gets it from there" ["late entries read", "in sync", "mirror admitted", "write refused: mirror", "reads go on"];
    sealed_suspect "disks are suspect just when a key has to be handed out" ["disk suspected"];
    key_overtakes_removal "somebody has a new key before it hears of the removal, and who was removed lacks it" ["sealed", "chain cut"];
    sealed_anything "one of the scenarios of disks, newcomers and pruning, in a sealed store whose key changes" ["sealed", "disk rewound", "pruned"];
    mirror_first "members come back at once, and are not read before they have what the mirror alone holds" ["reads wait", "mirror heard first", "in sync"];
};

/// When faults and operations begin: everyone has joined by then.
const BEGIN: SimTime = SimTime::secs(3);

/// A mesh whose founder has invited everyone.
fn mesh(nodes: usize, mut plan: Plan<Op>) -> (Mesh, Plan<Op>) {
    for guest in 1..nodes {
        plan = plan.op(SimTime::ms(20), 0, Op::Invite(guest));
    }
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    (Mesh::new(nodes), plan)
}

/// Everybody watches everything, whatever comes.
fn watched(nodes: usize, plan: Plan<Op>) -> Plan<Op> {
    (0..nodes).fold(plan, |plan, node| plan.op(at(4), node, Op::Watch(Keys::all())))
}

fn put(key: &str, value: &str) -> Op {
    let (key, value) =
        (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    Op::Write(vec![Change::Put { key, value }])
}

fn at(seconds: u64) -> SimTime {
    SimTime::secs(seconds)
}

fn offline_write(seed: u64) -> (Mesh, Plan<Op>) {
    let away = (seed % 3) as usize;
    let (mut mesh, plan) = mesh(3, Plan::calm(at(20)));
    mesh.ops = 30;
    // Who starts meanwhile does not wait for it.
    let starts = (away + 1 + (seed / 3 % 2) as usize) % 3;
    mesh.expect.writes_by = Some((starts, at(9)));
    let plan = plan.fault(at(5), Fault::crash(starts).lasting(ms(300)));
    (mesh, plan.fault(BEGIN, Fault::crash(away).lasting(secs(10))))
}

fn chain(_seed: u64) -> (Mesh, Plan<Op>) {
    let mut plan = Plan::new(at(20));
    plan.topology = Topology::Line;
    mesh(3, plan)
}

fn halves(_seed: u64) -> (Mesh, Plan<Op>) {
    let (mesh, plan) = mesh(5, Plan::calm(at(30)));
    (mesh, plan.fault(at(4), Fault::split(&[0, 1], &[2, 3, 4]).lasting(secs(20))))
}

fn crash_in_sync(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, plan) = mesh(3, Plan::calm(at(25)));
    mesh.ops = 10;
    let mut rng = Rng::stream(seed, "crash in sync", 0);
    let mut plan = plan
        .fault(BEGIN, Fault::crash(2).lasting(secs(4)))
        .op(at(4), 0, Op::Import(600))
        .op(at(5), 1, Op::Import(600));
    // What there is is still being told when more comes.
    for node in 0..2 {
        plan = plan.op(SimTime::ms(4_980 + rng.below(30)), node, Op::Watch(Keys::all()));
    }
    for _ in 0..4 {
        let when = SimTime::ms(7_000 + rng.below(4_000));
        plan = plan.fault(when, Fault::crash(rng.below(3) as usize).lasting(ms(300)));
    }
    (mesh, plan)
}

fn lost_pushes(_seed: u64) -> (Mesh, Plan<Op>) {
    let (mesh, mut plan) = mesh(4, Plan::new(at(20)));
    plan.swarm.on = Ratio::new(1, 4);
    plan.swarm.network.loss = Ratio::new(6, 10);
    (mesh, plan)
}

/// Two nodes, so that nobody else has what was lost.
fn lost_pages(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(2, Plan::calm(at(60)));
    mesh.ops = 10;
    plan.swarm.on = Ratio::new(9, 10);
    plan.swarm.network.loss = Ratio::new(6, 10);
    let mut rng = Rng::stream(seed, "lost pages", 0);
    for round in 0..4 {
        let (begin, count) = (4 + 12 * round, 1 + rng.below(2_500) as u32);
        plan = plan.fault(at(begin), Fault::split(&[0], &[1]).lasting(secs(2))).op(
            at(begin + 1),
            rng.below(2) as usize,
            Op::Import(count),
        );
    }
    (mesh, plan)
}

/// A node was away while much was written; what carries it afterwards carries everything else as well.
fn thin_links(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(2 + (seed % 2) as usize, Plan::calm(at(60)));
    (mesh.ops, mesh.fills) = (10, 0);
    mesh.expect.heard_from = Some(at(8));
    plan.swarm.on = Ratio::new(1, 1);
    plan.swarm.network = NetworkConditions { bytes_per_ms: 4, ..NetworkConditions::CALM };
    let count = 100 + Rng::stream(seed, "thin links", 0).below(500) as u32;
    (mesh, plan.fault(BEGIN, Fault::crash(1).lasting(secs(4))).op(at(4), 0, Op::Import(count)))
}

/// Who sends is not silent, however little of it is whole.
fn trickle(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(2, Plan::calm(at(30)));
    (mesh.ops, mesh.expect.heard_from) = (10, Some(BEGIN));
    let (from, to, seconds) = ((seed % 2) as usize, 1 - (seed % 2) as usize, 12 + seed % 8);
    plan = plan.fault(at(5), Fault::Clog { lanes: vec![(from, to)], lasts_us: secs(seconds) });
    for second in 5..5 + seconds {
        plan = plan.op(at(second), to, Op::Operate(Deed::Hears(from)));
    }
    (mesh, plan)
}

fn split_brain(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(25)));
    mesh.ops = 0;
    plan = plan.fault(at(4), Fault::split(&[0, 1], &[2, 3]).lasting(secs(12)));
    let mut rng = Rng::stream(seed, "split brain", 0);
    for n in 0..20 {
        let when = SimTime::ms(5_000 + rng.below(15_000));
        plan = plan.op(when, rng.below(4) as usize, put("one", &n.to_string()));
    }
    (mesh, plan)
}

fn everybody(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(5, Plan::new(at(15)));
    mesh.ops = 0;
    let mut rng = Rng::stream(seed, "everybody", 0);
    for round in 0..6 {
        for node in 0..5 {
            let when = SimTime::ms(4_000 + round * 1_500 + rng.below(3));
            plan = plan.op(when, node, put("one", &format!("{node} {round}")));
        }
    }
    (mesh, plan)
}

fn long_absence(seed: u64) -> (Mesh, Plan<Op>) {
    let away = (seed % 3) as usize;
    let (mut mesh, mut plan) = mesh(3, Plan::calm(at(7_300)));
    mesh.ops = 40;
    plan.settle_us = secs(1_200);
    let absence = match seed % 2 {
        0 => Fault::crash(away).lasting(secs(7_200)),
        _ => {
            let others: Vec<usize> = (0..3).filter(|node| *node != away).collect();
            Fault::split(&[away], &others).lasting(secs(7_200))
        }
    };
    (mesh, plan.fault(BEGIN, absence))
}

fn delete_in_partition(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(25)));
    mesh.ops = 0;
    plan = plan.fault(at(6), Fault::split(&[0, 2], &[1, 3]).lasting(secs(12)));
    let mut rng = Rng::stream(seed, "delete", 0);
    let tags = Bytes::from_static(b"tags");
    for n in 0..4 {
        let name = format!("k{n}");
        let key = Bytes::from(name.clone());
        let member = Bytes::from(format!("m{n}"));
        let add = Change::SetAdd { key: tags.clone(), member };
        plan = plan.op(at(4), n, put(&name, "before"));
        plan = plan.op(at(4), n, Op::Write(vec![add.clone()]));
        let when = |rng: &mut Rng| SimTime::ms(7_000 + rng.below(9_000));
        let side = rng.below(2) as usize;
        let delete = Change::Delete { key };
        plan = plan.op(when(&mut rng), side, Op::Write(vec![delete]));
        plan = plan.op(when(&mut rng), 1 - side, put(&name, "meanwhile"));
        plan = plan.op(when(&mut rng), 1 - side, Op::Write(vec![add]));
        let delete = Change::Delete { key: tags.clone() };
        plan = plan.op(when(&mut rng), side, Op::Write(vec![delete]));
    }
    (mesh, plan)
}

/// The one that sets it is alone, and has seen what was added before.
fn counter_set(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(25)));
    mesh.ops = 0;
    let mut rng = Rng::stream(seed, "counter set", 0);
    let alone = rng.below(4) as usize;
    let others: Vec<usize> = (0..4).filter(|node| *node != alone).collect();
    plan = plan.fault(at(8), Fault::split(&[alone], &others).lasting(secs(12)));
    let add = |rng: &mut Rng| {
        let delta = rng.below(100) as i64 - 50;
        Op::Write(vec![Change::Add { key: Bytes::from_static(b"visits"), delta }])
    };
    for node in 0..4 {
        plan = plan.op(at(4), node, add(&mut rng));
        for _ in 0..3 {
            let when = SimTime::ms(9_000 + rng.below(14_000));
            plan = plan.op(when, node, add(&mut rng));
        }
    }
    for _ in 0..2 {
        let when = SimTime::ms(9_000 + rng.below(10_000));
        plan = plan.op(when, alone, put("visits", &rng.below(1_000).to_string()));
    }
    (mesh, plan)
}

fn skewed_clocks(seed: u64) -> (Mesh, Plan<Op>) {
    let (mesh, mut plan) = mesh(4, Plan::new(at(25)));
    plan.swarm.on = Ratio::new(3, 4);
    plan.swarm.wall_offset_us = 400_000_000;
    plan.swarm.jump_us = 900_000_000;
    plan.heal_clocks = true;
    // Jumps add up: a clock that is ahead by several of them has its entries parked for as long.
    plan.settle_us = secs(4 * 3_600);
    plan.poll_us = secs(1);
    let mut rng = Rng::stream(seed, "skew", 0);
    let by_us = rng.below(1_500_000_000) as i64;
    let node = rng.below(4) as usize;
    (mesh, plan.fault(at(5), Fault::WallJump { node, by_us }))
}

fn equivocation(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(5, Plan::new(at(20)));
    let mut rng = Rng::stream(seed, "equivocation", 0);
    let liar = 1 + rng.below(4) as usize;
    plan.swarm.on = Ratio::new(1, 4);
    plan.swarm = plan.swarm.without(Kind::Crash).without(Kind::FullDisk);
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    for _ in 0..3 {
        let when = SimTime::ms(5_000 + rng.below(12_000));
        plan = plan.op(when, liar, Op::Lie(Lie::Equivocate));
    }
    plan = watched(5, plan);
    (mesh, plan)
}

fn flood(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(20)));
    mesh.ops = 20;
    let liar = 1 + (seed % 3) as usize;
    mesh.liars.insert(liar);
    mesh.expect = Expect { cut: [liar].into(), parked: true, ..Expect::default() };
    for n in 0..4 {
        plan =
            plan.op(at(5 + 3 * n), liar, Op::Lie(Lie::Orphans(if n == 0 { 2_200 } else { 150 })));
        plan = plan.op(at(6 + 3 * n), liar, Op::Lie(Lie::Future(100)));
    }
    (mesh, plan)
}

fn removed_author(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, plan) = mesh(5, Plan::new(at(30)));
    let mut rng = Rng::stream(seed, "removed", 0);
    let out = 1 + rng.below(4) as usize;
    mesh.expect.cut.insert(out);
    // What it wrote stands among much else that was written there.
    (mesh.ops, mesh.keys) = (90, 2);
    // Mostly it is cut off from the founder, with a random part of the mesh; now and then it hears at
    // once.
    let with_founder = seed.is_multiple_of(4);
    let (side, rest): (Vec<usize>, Vec<usize>) = (0..5).partition(|node| match *node {
        0 => false,
        node if node == out => !with_founder,
        _ => rng.below(2) == 1,
    });
    let mut plan = plan.fault(at(6), Fault::split(&side, &rest).lasting(secs(15))).op(
        SimTime::ms(7_000 + rng.below(9_000)),
        0,
        Op::Remove(out),
    );
    for _ in 0..16 {
        let when = SimTime::ms(5_000 + rng.below(20_000));
        plan = plan.op(when, out, drawn_write(2, &mut rng));
    }
    // It must have happened, whatever was lost on the way.
    plan.script.push((at(29), Action::Op { node: 0, op: Op::Remove(out) }));
    plan = watched(5, plan);
    (mesh, plan)
}

fn expelled_founder(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(5, Plan::new(at(30)));
    let mut rng = Rng::stream(seed, "expelled", 0);
    let out = if seed.is_multiple_of(3) { 1 + rng.below(4) as usize } else { 0 };
    mesh.expect.cut.insert(out);
    for n in 0..12 {
        let when = SimTime::ms(5_000 + rng.below(20_000));
        plan = plan.op(when, out, put(&format!("k{}", n % 4), "still here"));
    }
    for node in 0..5 {
        plan = plan.op(SimTime::ms(7_000 + rng.below(15_000)), node, Op::Expel(out));
        // Whoever was down then hears it now.
        plan.script.push((at(31), Action::Op { node, op: Op::Expel(out) }));
    }
    // The founder's invitations must go on counting.
    if out > 0 {
        plan = plan.op(at(23), rng.below(5) as usize, Op::ExpelLower(out));
    }
    (mesh, watched(5, plan))
}

fn broken_signature(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, plan) = mesh(5, Plan::calm(at(15)));
    mesh.ops = 20;
    let liar = 1 + (seed % 4) as usize;
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    (mesh, plan.op(at(5), liar, Op::Lie(Lie::BrokenSignature)))
}

fn strangers(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(20)));
    let liar = 1 + (seed % 3) as usize;
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    let lies = [Lie::Garbage, Lie::Strangers(200), Lie::OtherStore, Lie::Backwards];
    for (n, lie) in lies.into_iter().enumerate() {
        plan = plan.op(at(5 + 3 * n as u64), liar, Op::Lie(lie));
    }
    (mesh, plan)
}

/// Each node but the founder is invited by any that came before it. Then an inviter is lost: removed by
/// the founder, or gone, or proven a liar. Its guests stay.
fn invitations(seed: u64) -> (Mesh, Plan<Op>) {
    const NODES: usize = 6;
    let mut rng = Rng::stream(seed, "invitations", 0);
    let mut plan = Plan::calm(at(30));
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    let mut mesh = Mesh::new(NODES);
    mesh.ops_from = at(8);
    let (mut lost, last) = (1, NODES - 1);
    // The founder invites the last one, and somebody whom it does not reach does so too, and takes it back.
    let others: Vec<usize> = (1..last).collect();
    plan = plan.fault(SimTime::ms(5_500), Fault::split(&[0, last], &others).lasting(secs(2)));
    let by = 1 + rng.below(others.len() as u64) as usize;
    plan = plan
        .op(SimTime::ms(5_600), 0, Op::Invite(last))
        .op(SimTime::ms(5_600), by, Op::Invite(last))
        .op(SimTime::ms(6_500), by, Op::Remove(last));
    for guest in others {
        let by = rng.below(guest as u64) as usize;
        lost = if by > 0 { by } else { lost };
        let when = SimTime::ms(20 + 1_400 * (guest as u64 - 1));
        plan = plan.op(when, by, Op::Invite(guest));
    }
    let when = SimTime::ms(12_000 + rng.below(8_000));
    let split = Fault::split(&[0, 1, 2], &[3, 4, 5]).lasting(secs(8));
    plan = plan.fault(SimTime::ms(10_000 + rng.below(10_000)), split);
    match seed % 3 {
        0 => {
            mesh.expect.cut.insert(lost);
            plan = plan.op(when, 0, Op::Remove(lost));
        }
        1 => plan = plan.fault(when, Fault::crash(lost).lasting(secs(100))),
        _ => {
            mesh.expect.cut.insert(lost);
            mesh.liars.insert(lost);
            plan = plan.op(when, lost, Op::Lie(Lie::Equivocate));
        }
    }
    (mesh, plan)
}

fn joining(seed: u64) -> (Mesh, Plan<Op>) {
    let mut rng = Rng::stream(seed, "joining", 0);
    let mut plan = Plan::calm(at(25)).op(SimTime::ms(20), 0, Op::Invite(1));
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    let mut mesh = Mesh::new(4);
    mesh.ops = 30;
    for tenth in 0..160 {
        let when = SimTime::ms(3_000 + 100 * tenth);
        plan = plan.op(when, (tenth % 2) as usize, Op::Import(1 + rng.below(5) as u32));
    }
    for (guest, after_ms) in [(2, 5_000), (3, 9_000)] {
        let invited = after_ms + rng.below(3_000);
        let died = SimTime::ms(invited + rng.below(1_500));
        plan = plan
            .op(SimTime::ms(invited), rng.below(2) as usize, Op::Invite(guest))
            .fault(died, Fault::crash(guest).lasting(ms(200 + rng.below(2_000))));
    }
    (mesh, plan)
}

/// 0 invited 1 and 2, 1 invited 3 and 4, 2 invited 5. On one side of a partition 1 removes its guests;
/// on the other 0 removes 1, and so gives back what 1 took. Equals try as well, and may not.
fn purge(seed: u64) -> (Mesh, Plan<Op>) {
    let mut rng = Rng::stream(seed, "purge", 0);
    let mut mesh = Mesh::new(6);
    mesh.ops_from = at(6);
    mesh.expect.cut = (1..6).collect();
    let invite = |guests: &[usize]| {
        let guests = guests.iter().map(|guest| mesh.invitation(*guest)).collect();
        Op::Write(guests)
    };
    let mut plan = Plan::calm(at(40))
        .op(SimTime::ms(20), 0, invite(&[1, 2]))
        .op(SimTime::ms(2_500), 1, invite(&[3, 4]))
        .op(SimTime::ms(2_500), 2, invite(&[5]));
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    plan = plan.fault(at(8), Fault::split(&[0, 2, 5], &[1, 3, 4]).lasting(secs(14)));
    let during = |rng: &mut Rng| SimTime::ms(9_000 + rng.below(12_000));
    let after = |rng: &mut Rng| SimTime::ms(24_000 + rng.below(10_000));
    plan = plan
        .op(during(&mut rng), 1, Op::Remove(3))
        .op(during(&mut rng), 0, Op::Remove(1))
        .op(during(&mut rng), 2, Op::Remove(5))
        .op(during(&mut rng), 4, Op::Remove(3))
        .op(after(&mut rng), 3, Op::Remove(3))
        .op(after(&mut rng), 0, Op::Remove(rng.below(5) as usize + 1));
    let put = Change::Put { key: Bytes::from_static(b"k1"), value: Bytes::from_static(b"last") };
    let farewell = Op::Write(vec![put, mesh.removal(4), mesh.removal(5)]);
    (mesh, plan.op(after(&mut rng), rng.below(2) as usize * 2, farewell))
}

/// The last node is invited on one side of a partition, and cited on the other, where it is unknown.
fn cite_nothing(seed: u64) -> (Mesh, Plan<Op>) {
    let mut plan = Plan::calm(at(700));
    for guest in 1..4 {
        plan = plan.op(SimTime::ms(20), 0, Op::Invite(guest));
    }
    // What waits for nothing is let go when its time is up.
    plan.settle_us = secs(1_500);
    plan.poll_us = secs(1);
    let mut mesh = Mesh::new(5);
    mesh.ops = 30;
    let liar = 2 + (seed % 2) as usize;
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    plan = plan.fault(at(4), Fault::split(&[0, 1, 4], &[2, 3]).lasting(secs(10))).op(
        at(5),
        0,
        Op::Invite(4),
    );
    let mut rng = Rng::stream(seed, "cite nothing", 0);
    let when = SimTime::ms(6_000 + rng.below(14_000));
    plan = plan.op(when, liar, Op::Lie(Lie::CiteNothing));
    // What comes to wait later does not put it off.
    if seed % 4 == 1 {
        mesh.liars.insert(1);
        mesh.expect.cut.insert(1);
        mesh.expect.parked = true;
        plan = plan.op(at(590), 1, Op::Lie(Lie::Orphans(3)));
    }
    // By now it has been let go, and it stays so.
    let when = SimTime::ms(660_000 + rng.below(10_000));
    (mesh, plan.fault(when, Fault::crash(rng.below(5) as usize).lasting(secs(1))))
}

fn forgery(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(25)));
    mesh.ops = 30;
    let mut rng = Rng::stream(seed, "forgery", 0);
    let liar = 1 + rng.below(3) as usize;
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    for n in 0..8 {
        let lie = if n % 2 == 0 { Lie::Forge } else { Lie::Substitute };
        plan = plan.op(SimTime::ms(4_000 + 2_000 * n + rng.below(2_000)), liar, Op::Lie(lie));
    }
    (mesh, plan)
}

/// Nobody holds the second story, so only those who were told of it know.
fn told_twice(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, plan) = mesh(4, Plan::calm(at(20)));
    mesh.ops = 20;
    let mut rng = Rng::stream(seed, "told twice", 0);
    let liar = 1 + rng.below(3) as usize;
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    mesh.expect.forked = Some(liar);
    (mesh, plan.op(SimTime::ms(5_000 + rng.below(8_000)), liar, Op::Lie(Lie::Retell)))
}

/// Sync with the deaf node fails again and again, from both ends. Once it hears again it must not have
/// to wait for what grew meanwhile.
fn unresponsive(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(3, Plan::calm(at(1_300)));
    mesh.ops = 0;
    let mut rng = Rng::stream(seed, "unresponsive", 0);
    let deaf = 1 + rng.below(2) as usize;
    plan = plan.op(at(5), deaf, Op::Deaf(true)).op(at(1_200), deaf, Op::Deaf(false));
    for n in 0..30 {
        let node = rng.below(3) as usize;
        plan = plan.op(at(10 + rng.below(900)), node, put(&format!("k{}", n % 8), "meanwhile"));
    }
    (mesh, plan)
}

/// Frontiers of more chains than are told whole are coded in cells; more that differ than one batch of
/// cells tells.
fn many_chains(seed: u64) -> (Mesh, Plan<Op>) {
    // Of so many the first cells tell none, however often they are sent.
    let all: u8 = if seed.is_multiple_of(6) { 140 } else { 60 };
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(20)));
    mesh.ops = 20;
    let mut rng = Rng::stream(seed, "many chains", 0);
    for voices in (0..all).collect::<Vec<u8>>().chunks(20) {
        let invite = |voice: &u8| Change::Invite { node: voice_of(*voice).id() };
        plan = plan.op(at(2), 0, Op::Write(voices.iter().map(invite).collect()));
    }
    let (left, right) = if seed.is_multiple_of(2) { (0..1, 1..4) } else { (0..2, 2..4) };
    let sides: [Vec<usize>; 2] = [left.collect(), right.collect()];
    plan = plan.fault(at(7), Fault::split(&sides[0], &sides[1]).lasting(secs(6)));
    let sung = |voices: u64, seq| Op::Lie(Lie::Chorus { voices: voices as u8, seq });
    plan = plan.op(at(4), 0, sung(all.into(), 1)).op(SimTime::ms(4_500), 1, sung(all.into(), 1));
    let mut voices = u64::from(all);
    for seq in 2..5 {
        // Somebody hears it at once, or nobody ever does: who tells it does not keep it.
        let node = if sides[0].len() == 1 { 1 + rng.below(3) } else { rng.below(4) } as usize;
        let when = 8_000 + 1_000 * seq + rng.below(500);
        // Nobody sings a place whose predecessor nobody has.
        voices = voices.min(u64::from(all) - 40 + rng.below(60));
        plan = plan.op(SimTime::ms(when), node, sung(voices, seq));
    }
    (mesh, plan)
}

/// An author tells long stories to each side of a partition, hears nothing of what comes of them, and is
/// gone once they have arrived: what it has on the way dies with it, and a story that nobody heard
/// makes no fork. When the sides meet, nobody says anything new: only sync can tell that they differ,
/// and a hunt where.
fn two_histories(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(90)));
    mesh.ops = 0;
    let mut rng = Rng::stream(seed, "two histories", 0);
    let liar = 1 + rng.below(3) as usize;
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    mesh.expect.forked = Some(liar);
    mesh.expect.forked_by = Some(at(85));
    // Every second one of the others is told the same.
    let others: Vec<usize> = (0..4).filter(|node| *node != liar).collect();
    let sides = [vec![others[0], others[2]], vec![others[1]]];
    plan = plan
        .op(at(4), liar, Op::Import(1 + rng.below(60) as u32))
        .fault(at(8), Fault::split(&sides[0], &sides[1]).lasting(secs(8)))
        .op(SimTime::ms(9_990), liar, Op::Deaf(true))
        .op(at(10), liar, Op::Lie(Lie::Stories(2 + rng.below(40))))
        .fault(SimTime::ms(10_400), Fault::crash(liar));
    (mesh, plan)
}

/// Two who may remove a member do so on two sides of a partition, and it writes on: what counts of it
/// ends at the lower place.
fn two_removals(seed: u64) -> (Mesh, Plan<Op>) {
    let mut rng = Rng::stream(seed, "two removals", 0);
    let mut plan = Plan::calm(at(30));
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    let mut mesh = Mesh::new(4);
    mesh.ops = 0;
    mesh.expect.cut.insert(3);
    for (when, by, guest) in [(20, 0, 1), (20, 0, 2), (1_500, 1, 3)] {
        plan = plan.op(SimTime::ms(when), by, Op::Invite(guest));
    }
    plan = plan
        .fault(at(6), Fault::split(&[0, 2], &[1, 3]).lasting(secs(12)))
        .op(SimTime::ms(7_000 + rng.below(3_000)), 0, Op::Remove(3))
        // Or it leaves by itself, at a place that does not count any more.
        .op(SimTime::ms(11_000 + rng.below(6_000)), 1 + 2 * rng.below(2) as usize, Op::Remove(3));
    for n in 0..40 {
        let when = SimTime::ms(4_000 + rng.below(14_000));
        let node = if n % 2 == 0 { 3 } else { rng.below(3) as usize };
        plan = plan.op(when, node, drawn_write(2, &mut rng));
    }
    (mesh, plan)
}
