//! A founder admits and removes members and mirrors, and creates a credential at each step. Then a removed machine tries
//! to return through a member that may have missed its removal.

use quorate_core::bootstrap::admission::{Applicant, Decision, Freshness};
use quorate_core::bootstrap::{Refusal, Removals, Request};
use quorate_core::machine::NodeId;
use quorate_core::membership::{Act, Membership, State};
use quorate_sim::Rng;

use super::check_equal;

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let founder = NodeId([1; 32]);
    let mut membership = Membership::new(founder);
    // Each credential, and whether a member was removed since. The first is the shared secret.
    let mut credentials = vec![(Removals::default(), false)];
    for step in 2..8 {
        let node = NodeId([step; 32]);
        let (is_mirror, is_removed) = (rng.one_in(3), rng.one_in(2));
        let admission = if is_mirror { Act::Mirror(node) } else { Act::Invite(node) };
        let _ = membership.note(founder, 2 * u64::from(step), 0, admission);
        if is_removed {
            let removal = Act::Remove { node, height: 0 };
            let _ = membership.note(founder, 2 * u64::from(step) + 1, 0, removal);
        }
        membership.evaluate();

        let current = Removals::of(&membership);
        for (removals, has_ended) in &mut credentials {
            *has_ended |= is_removed && !is_mirror;
            let promise = "a credential ends exactly when a member is removed";
            check_equal(promise, *removals != current, *has_ended)?;
        }
        credentials.push((current, false));
    }

    check_return(rng)
}

/// The machine has a new id and an old credential. Its removal has reached most members, including any leader.
fn check_return(rng: &mut Rng) -> Result<(), String> {
    let members: Vec<NodeId> = (0..=rng.below(6)).map(|it| NodeId([it as u8; 32])).collect();
    let informed = &members[..=members.len() / 2];
    let (me, leader) = (rng.any(&members), rng.any(informed));
    let has_cluster = rng.one_in(2);
    let reachable: Vec<NodeId> =
        members.iter().copied().filter(|it| *it != me && !rng.one_in(3)).collect();

    // A member may still believe in a leader that it has just lost.
    let known_leader =
        (leader == me || reachable.contains(&leader) || rng.one_in(2)).then_some(leader);
    let caught_up = Freshness::required(me, has_cluster, known_leader)
        .and_then(|freshness| freshness.check(&reachable, members.len()));
    if reachable.len() + 1 == members.len() {
        check_equal("a member that reaches all others can admit", caught_up, Ok(()))?;
    }

    let is_superseded = reachable.iter().chain([&me]).any(|it| informed.contains(it));
    let joining =
        Applicant { request: Request::Join, state: None, is_superseded, needs_seat: true };
    let may_decide = caught_up.is_ok() || !Applicant::is_stranger(joining.request, joining.state);
    let refusal = Decision::Refuse(Refusal::Superseded);
    if may_decide {
        check_equal("a removed machine is not admitted", joining.decide(), refusal)?;
    }

    let (request, state) = (Request::Enroll { voter: rng.one_in(2) }, Some(State::Active));
    for (needs_seat, expected) in [(true, refusal), (false, Decision::Enroll)] {
        let enrolling = Applicant { request, state, is_superseded: true, needs_seat };
        check_equal("an old credential gives no new seat", enrolling.decide(), expected)?;
    }
    Ok(())
}
