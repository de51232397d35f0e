//! The mesh operations that [`quorate_sim::pairs`] combines with faults: lies, operator actions and
//! the loss of durable data.

use quorate_core::entry::Newcomers;
use quorate_core::store::Change;
use quorate_sim::pairs::{Move, paired};
use quorate_sim::{Fault, Plan, Ratio, Rng, SimTime, ms, secs};

use super::{at, mesh, watched};
use crate::malicious::{GARBLED, Lie};
use crate::mesh::{Flaw, Mesh, Op, OperatorAction};

type Turn<'a> = quorate_sim::pairs::Turn<'a, Op>;

/// Number of members. One more node waits to be invited.
const MEMBERS: usize = 4;
const GUEST: usize = MEMBERS;
/// The only node that loses durable data, because data lost on two nodes may be unrecoverable.
const VICTIM: usize = 2;

static MOVES: &[Move<Mesh>] = &[
    |mesh, turn| lie(mesh, turn, Lie::Equivocate),
    |mesh, turn| lie(mesh, turn, Lie::Stories(6)),
    |mesh, turn| lie(mesh, turn, Lie::Retell),
    |mesh, turn| lie(mesh, turn, Lie::BrokenSignature),
    |mesh, turn| lie(mesh, turn, Lie::Garbage),
    |mesh, turn| lie(mesh, turn, Lie::Strangers(20)),
    |mesh, turn| lie(mesh, turn, Lie::OtherStore),
    |mesh, turn| lie(mesh, turn, Lie::Substitute),
    |mesh, turn| lie(mesh, turn, Lie::Forge),
    |mesh, turn| lie(mesh, turn, Lie::Forgeries(20)),
    |mesh, turn| lie(mesh, turn, Lie::Slander),
    |mesh, turn| lie(mesh, turn, Lie::SayAgain),
    |mesh, turn| lie(mesh, turn, Lie::Backwards),
    |mesh, turn| lie_that_waits(mesh, turn, Lie::Orphans(20)),
    |mesh, turn| lie_that_waits(mesh, turn, Lie::Future(5)),
    |mesh, turn| lie_that_waits(mesh, turn, Lie::CiteNothing),
    |mesh, turn| as_liar(mesh, turn, Op::Falsify),
    |mesh, turn| as_liar(mesh, turn, Op::Exaggerate),
    |mesh, turn| {
        let kind = turn.rng.below(GARBLED.into()) as u8;
        as_liar(mesh, turn, Op::Garble(kind));
    },
    |_, turn| deed(turn, |_| OperatorAction::Found),
    |_, turn| deed(turn, |peer| OperatorAction::Sync(Some(peer))),
    |_, turn| deed(turn, OperatorAction::Trust),
    |_, turn| deed(turn, OperatorAction::Hears),
    |_, turn| deed(turn, OperatorAction::Near),
    |_, turn| deed(turn, |peer| OperatorAction::Move(peer as u8)),
    |_, turn| deed(turn, OperatorAction::Unreachable),
    |_, turn| deed(turn, OperatorAction::Meet),
    |_, turn| deed(turn, OperatorAction::Part),
    |_, turn| deed(turn, |_| OperatorAction::Suspect),
    |_, turn| deed(turn, |_| OperatorAction::Trusts),
    |_, turn| deed(turn, |peer| OperatorAction::Full { for_ms: 3_000, room: 1 << (5 * peer) }),
    |_, turn| deed(turn, |_| OperatorAction::Plan),
    |_, turn| deed(turn, OperatorAction::Load),
    |_, turn| {
        let flaw = (turn.rng.below(2) == 0).then(|| Flaw::drawn(turn.rng));
        here(turn, Op::Operate(OperatorAction::Carry { from: 0, pace_ms: 700, flaw }));
    },
    |_, turn| deed(turn, |_| OperatorAction::Crawl(2_000)),
    |_, turn| deed(turn, |seconds| OperatorAction::Keep(Some(seconds as u16))),
    |_, turn| deed(turn, |_| OperatorAction::Stray),
    |_, turn| deed(turn, |_| OperatorAction::Drop(0)),
    |_, turn| deed(turn, |_| OperatorAction::Mirror(GUEST)),
    |_, turn| here(turn, Op::Invite(GUEST)),
    |_, turn| {
        here(turn, Op::Invite(GUEST));
        turn.op(ms(50), GUEST, Op::Redeem(turn.node));
    },
    |_, turn| here(turn, Op::Remove(GUEST)),
    expel,
    |mesh, turn| remove(mesh, turn, |_| 0),
    |mesh, turn| remove(mesh, turn, |member| member),
    |_, turn| here(turn, Op::Write(vec![Change::RotateKey])),
    |_, turn| here(turn, Op::Prune(None)),
    |_, turn| here(turn, Op::Prune(Some(1))),
    |_, turn| here(turn, Op::PruneOld(Some(1), 2)),
    |_, turn| here(turn, Op::Import(140)),
    |_, turn| here(turn, Op::Fill { key: 0, bytes: 70_000 }),
    |_, turn| here(turn, Op::Visitors(10)),
    |_, turn| here(turn, Op::KeepLong(0, true)),
    |_, turn| here(turn, Op::ReadLong(0)),
    |_, turn| {
        here(turn, Op::Deaf(true));
        turn.op(secs(3), turn.node, Op::Deaf(false));
    },
    old_copy,
    lying_sync,
    |mesh, turn| damage(mesh, turn, |node, pick| Fault::BitRot { node, pick }),
    |mesh, turn| damage(mesh, turn, |node, pick| Fault::MisdirectedWrite { node, pick }),
];

/// Runs a pair of moves while all members write and watch. The store may be encrypted and may have
/// been pruned.
pub(super) fn mesh_pairs(seed: u64) -> (Mesh, Plan<Op>) {
    let mut rng = Rng::stream(seed, "mesh pairs", 0);
    let (mut mesh, mut plan) = mesh(MEMBERS, Plan::new(at(20)));
    (plan.swarm.on, plan.settle_us) = (Ratio::NEVER, secs(1_500));
    (mesh.ops, mesh.keys, mesh.fills) = (50, 4, 0);
    assert_eq!(mesh.one_more(), GUEST, "the guest must be the first node after the members");
    mesh.expect.guests.insert(GUEST);
    mesh.expect.cut.insert(GUEST);
    // A member that leaves has the current key until the next write.
    (mesh.expect.sealed, mesh.expect.key_stays) = (rng.below(2) == 0, true);
    if mesh.expect.sealed {
        let seal = Change::Seal { newcomers: Newcomers::ReadAll };
        plan = plan.op(SimTime::ms(1_500), 0, Op::Write(vec![seal]));
    }
    if rng.below(4) == 0 {
        plan = plan.op(at(6), 0, Op::Prune(None));
    }
    let plan = paired(seed, &mut mesh, watched(MEMBERS, plan), MOVES, at(8));
    (mesh, plan)
}

fn here(turn: &mut Turn<'_>, op: Op) {
    turn.node %= MEMBERS;
    turn.op(0, turn.node, op);
}

/// Adds an operator action, which may refer to a random peer.
fn deed(turn: &mut Turn<'_>, deed: fn(usize) -> OperatorAction) {
    let peer = turn.rng.below(MEMBERS as u64) as usize;
    here(turn, Op::Operate(deed(peer)));
}

/// Returns the turn's node, or the victim if that is the founder or the invitee. The checks rely on
/// the founder's view of membership.
fn member(turn: &mut Turn<'_>) -> usize {
    if !(1..MEMBERS).contains(&turn.node) {
        turn.node = VICTIM;
    }
    turn.node
}

fn as_liar(mesh: &mut Mesh, turn: &mut Turn<'_>, op: Op) {
    let liar = member(turn);
    mesh.liars.insert(liar);
    mesh.expect.cut.insert(liar);
    turn.op(0, liar, op);
}

fn lie(mesh: &mut Mesh, turn: &mut Turn<'_>, lie: Lie) {
    as_liar(mesh, turn, Op::Lie(lie));
}

/// Adds a lie whose entries remain as orphans.
fn lie_that_waits(mesh: &mut Mesh, turn: &mut Turn<'_>, what: Lie) {
    mesh.expect.parked = true;
    lie(mesh, turn, what);
}

/// Has node `by(member)` remove a member.
fn remove(mesh: &mut Mesh, turn: &mut Turn<'_>, by: fn(usize) -> usize) {
    let member = member(turn);
    mesh.expect.cut.insert(member);
    turn.op(0, by(member), Op::Remove(member));
}

/// Expels a member at each node separately, and again after the faults end for nodes that were
/// down.
fn expel(mesh: &mut Mesh, turn: &mut Turn<'_>) {
    let member = member(turn);
    mesh.expect.cut.insert(member);
    for node in 0..=GUEST {
        let soon_us = ms(turn.rng.below(1_000));
        turn.op(soon_us, node, Op::Expel(member));
        turn.op(at(21).0 - turn.at.0, node, Op::Expel(member));
    }
}

/// Prepares for data loss at the victim. If its host does not detect the loss, the node may fork
/// its own chain.
fn forgetful(mesh: &mut Mesh, turn: &mut Turn<'_>) {
    (mesh.suspicious, turn.node) = (turn.rng.below(2) == 0, VICTIM);
    mesh.expect.cut.insert(VICTIM);
}

fn old_copy(mesh: &mut Mesh, turn: &mut Turn<'_>) {
    forgetful(mesh, turn);
    let (now, older_us) = (turn.at, ms(turn.rng.below(4_000)));
    turn.at = SimTime(now.0 - older_us);
    turn.fault(0, Fault::KeepCopy { node: VICTIM });
    let down_us = ms(1 + turn.rng.below(1_000));
    turn.fault(older_us, Fault::RestoreOldCopy { node: VICTIM, down_us });
}

fn lying_sync(mesh: &mut Mesh, turn: &mut Turn<'_>) {
    forgetful(mesh, turn);
    let lasts_us = ms(500 + turn.rng.below(3_000));
    turn.fault(0, Fault::LyingSync { node: VICTIM, lasts_us });
    turn.fault(lasts_us - ms(100), Fault::crash(VICTIM).lasting(ms(300)));
}

/// Damages records, and restarts the node so that it finds the damage.
fn damage(mesh: &mut Mesh, turn: &mut Turn<'_>, fault: fn(usize, u64) -> Fault) {
    mesh.expect.cut.insert(VICTIM);
    turn.node = VICTIM;
    for _ in 0..3 {
        let pick = turn.rng.next_u64();
        turn.fault(0, fault(VICTIM, pick));
    }
    let found_us = ms(turn.rng.below(3_000));
    turn.fault(found_us, Fault::crash(VICTIM).lasting(ms(300)));
}
