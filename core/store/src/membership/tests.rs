//! Tests of the authority rules, and that the order of statements does not matter.

use super::*;
use proptest::prelude::*;
use quorate_machine::sorted::SortedMap;

fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn remove(n: u8, height: u64) -> Act {
    Act::Remove { node: node(n), height }
}

/// Builds the membership of a mesh founded by node 0 from (author, seq, act) statements.
fn mesh(acts: &[(u8, u64, Act)]) -> Membership {
    let mut membership = Membership::new(node(0));
    for (author, seq, act) in acts {
        membership.note(node(*author), *seq, 0, *act);
    }
    membership.evaluate();
    membership
}

#[test]
fn an_inviter_can_remove_and_an_equal_cannot() {
    let invited = [(0, 1, Act::Invite(node(1))), (0, 2, Act::Invite(node(2)))];
    let by_founder = mesh(&[invited[0], invited[1], (0, 3, remove(1, 5))]);
    assert_eq!(by_founder.get(&node(1)).unwrap().limit, Some(5));
    let by_equal = mesh(&[invited[0], invited[1], (2, 1, remove(1, 5))]);
    assert!(by_equal.is_active(&node(1)));
    assert!(!by_equal.may_remove(&node(2), &node(1)));
    assert!(by_equal.may_remove(&node(0), &node(1)));
}

#[test]
fn a_member_is_beyond_removal_only_if_all_who_may_remove_it_are_unavailable() {
    let mesh = mesh(&[
        (0, 1, Act::Invite(node(1))),
        (0, 2, Act::Invite(node(2))),
        (1, 1, Act::Invite(node(3))),
        (0, 3, Act::Mirror(node(4))),
    ]);
    let beyond = |available: &[u8]| -> Vec<u8> {
        let is_available = |id: &NodeId| available.contains(&id.0[0]);
        (0..=5).filter(|n| mesh.is_beyond_removal(&node(*n), is_available)).collect()
    };
    assert_eq!(beyond(&[0, 1, 2, 3]), [0; 0]);
    assert_eq!(beyond(&[2, 3]), [0, 1, 2]);
    assert_eq!(beyond(&[3]), [0, 1, 2, 3], "neither a mirror nor a stranger");
}

#[test]
fn a_removal_invalidates_invitations_after_the_cut() {
    let acts = [
        (0, 1, Act::Invite(node(1))),
        (1, 4, Act::Invite(node(2))),
        (1, 6, Act::Invite(node(3))),
        (0, 2, remove(1, 5)),
    ];
    let mesh = mesh(&acts);
    assert!(mesh.is_active(&node(2)), "invited before its inviter's cut");
    assert_eq!(mesh.get(&node(3)), None, "invited after its inviter's cut");
}

#[test]
fn a_removed_member_cannot_backdate_its_revenge() {
    // Node 1 is cut at 5, so its later removal of its invitee 2 has no effect.
    let acts = [
        (0, 1, Act::Invite(node(1))),
        (1, 1, Act::Invite(node(2))),
        (0, 2, remove(1, 5)),
        (1, 6, remove(2, 0)),
    ];
    assert!(mesh(&acts).is_active(&node(2)));
}

#[test]
fn leaving_ends_a_chain_at_the_self_removal() {
    let left = mesh(&[(0, 1, Act::Invite(node(1))), (1, 3, remove(1, 2))]);
    let member = left.get(&node(1)).unwrap();
    assert_eq!((member.limit, member.state), (Some(3), State::Removed));
}

#[test]
fn a_fork_sets_the_limit_and_the_state() {
    let mut mesh = mesh(&[(0, 1, Act::Invite(node(1)))]);
    mesh.forked(node(1), 7);
    assert_eq!(mesh.evaluate(), [node(1)]);
    let member = mesh.get(&node(1)).unwrap();
    assert_eq!((member.limit, member.state), (Some(6), State::Forked));
}

#[test]
fn one_member_invites_no_more_than_its_share() {
    let mut mesh = mesh(&[(0, 1, Act::Invite(node(1)))]);
    for n in 0..=MAX_GUESTS {
        let mut id = [9; 32];
        id[..4].copy_from_slice(&n.to_be_bytes());
        mesh.note(node(1), u64::from(n) + 1, 0, Act::Invite(NodeId(id)));
    }
    assert_eq!(mesh.iter().count(), 2 + MAX_GUESTS as usize);
    let again = Act::Invite(node(2));
    assert_eq!(
        mesh.note(node(1), 20_000, 0, again),
        Noted::Nothing,
        "node 1 has reached its invitation limit"
    );
    assert_eq!(
        mesh.note(node(0), 2, 0, again),
        Noted::Moved(node(2)),
        "node 0 has not reached its limit"
    );
    assert_eq!(
        mesh.note(node(0), 3, 0, again),
        Noted::Nothing,
        "a repeated invitation has no effect"
    );
}

#[test]
fn repeated_removals_by_one_member_are_limited() {
    let mut mesh = mesh(&[(0, 1, Act::Invite(node(1))), (1, 1, Act::Invite(node(2)))]);
    for n in 0..50 {
        mesh.note(node(1), 2 + n, 0, remove(2, 100 - n));
        mesh.note(node(1), 100 + n, 0, remove(2, 100));
    }
    assert_eq!(mesh.get(&node(2)).unwrap().limit, Some(101 - MAX_REMOVALS as u64));
    assert_eq!(mesh.acts.len(), 2 + MAX_REMOVALS, "redundant statements are not stored");
    assert_eq!(mesh.evaluate(), []);
}

#[test]
fn a_mirror_holds_and_writes_nothing_until_it_is_invited() {
    let mirror = Act::Mirror(node(1));
    let mirrored = mesh(&[(0, 1, mirror), (1, 1, Act::Invite(node(2)))]);
    let member = mirrored.get(&node(1)).unwrap();
    assert_eq!((member.limit, member.state), (Some(0), State::Mirror));
    assert!(mirrored.may_hold(&node(1)) && !mirrored.is_active(&node(1)));
    assert_eq!(mirrored.get(&node(2)), None, "a mirror cannot invite");
    let removed = mesh(&[(0, 1, mirror), (0, 2, remove(1, 0))]);
    assert!(!removed.may_hold(&node(1)), "a mirror can be removed like a member");
    let invited = [(0, 1, Act::Invite(node(3))), (3, 1, Act::Invite(node(1))), (0, 2, mirror)];
    assert!(mesh(&invited).is_active(&node(1)), "any invitation outranks admission as a mirror");
}

#[test]
fn a_mirror_can_be_readmitted_and_removed_again_by_its_remover() {
    let (mirror, removal) = (Act::Mirror(node(1)), remove(1, 0));
    let guest = (0, 1, Act::Invite(node(2)));
    let holds = |acts: &[(u8, u64, Act)]| mesh(acts).may_hold(&node(1));
    let again =
        [guest, (0, 2, mirror), (0, 3, removal), (0, 4, mirror), (0, 5, removal), (0, 6, mirror)];
    assert_eq!([2, 3, 4, 5, 6].map(|n| holds(&again[..n])), [true, false, true, false, true]);
    // An invitee cannot readmit a mirror that the founder removed. The founder can readmit any
    // mirror.
    let by_guest = [guest, (0, 2, mirror), (0, 3, removal), (2, 1, mirror)];
    assert!(!holds(&by_guest));
    let by_founder = [guest, (2, 1, mirror), (2, 2, removal), (0, 2, mirror)];
    assert!(holds(&by_founder));
    assert!(!mesh(&by_guest).may_readmit(&node(2), &node(1)));
    assert!(mesh(&by_guest).may_readmit(&node(0), &node(1)));
    // Readmissions stop before the limit on removals would make the mirror unremovable.
    let mut often = mesh(&[guest]);
    for n in 0..50 {
        often.note(node(0), 2 + 2 * n, 0, mirror);
        often.note(node(0), 3 + 2 * n, 0, removal);
    }
    assert!(!often.may_hold(&node(1)) && !often.may_readmit(&node(0), &node(1)));
    // A removed full member cannot be readmitted as a mirror.
    let member = [(0, 1, Act::Invite(node(1))), (0, 2, remove(1, 4)), (0, 3, mirror)];
    assert!(!holds(&member));
}

proptest! {
    /// The membership is a function of the set of statements, regardless of the order in which they
    /// are recorded.
    #[test]
    fn order_does_not_matter(
        acts in proptest::collection::vec((0u8..6, 1u64..9, 0u8..6, 0u64..9, 0u8..6), 0..24),
        fork in proptest::option::of((1u8..6, 1u64..9))
    ) {
        let mut acts: Vec<_> = acts
            .into_iter()
            .map(|(author, seq, who, height, act)| {
                let act = match act {
                    0 | 5 => Act::Mirror(node(who)),
                    1 | 2 => remove(who, height),
                    _ => Act::Invite(node(who)),
                };
                (author, seq, act)
            })
            .collect();
        acts.sort_by_key(|(author, seq, _)| (*author, *seq));
        acts.dedup_by_key(|(author, seq, _)| (*author, *seq));
        let mut forward = mesh(&acts);
        // Record the chains in reverse order of authors, recomputing only when `note` requests it.
        acts.sort_by_key(|(author, seq, _)| (core::cmp::Reverse(*author), *seq));
        let mut backward = Membership::new(node(0));
        if let Some((author, seq)) = fork {
            forward.forked(node(author), seq);
            forward.evaluate();
            backward.forked(node(author), seq);
            backward.evaluate();
        }
        for (author, seq, act) in &acts {
            let before = backward.members.clone();
            match backward.note(node(*author), *seq, 0, *act) {
                Noted::Nothing => prop_assert_eq!(&before, &backward.members),
                Noted::Moved(who) => {
                    let others = |of: &SortedMap<NodeId, Member>| {
                        of.iter().filter(|(id, _)| **id != who).map(|(id, m)| (*id, *m)).collect()
                    };
                    let (before, after): (Vec<_>, Vec<_>) =
                        (others(&before), others(&backward.members));
                    prop_assert_eq!(before, after);
                }
                Noted::Recount => drop(backward.evaluate()),
            }
            let shown = backward.members.clone();
            prop_assert_eq!(backward.evaluate(), []);
            prop_assert_eq!(shown, backward.members.clone());
        }
        prop_assert_eq!(&forward.members, &backward.members);
        prop_assert!(forward.is_active(&node(0)) || forward.get(&node(0)).unwrap().limit.is_some());
    }
}

/// The statement that gives node 0 its second key, `node(9)`.
fn founders_new_key() -> Act {
    let (founder, until) = (node(0), WallTime(0));
    Act::NewKey { node: founder, key: node(9), generation: 1, replaces: founder, until }
}

/// Returns the statements with which two of three voters approve the founder's new key.
fn founder_approved() -> Vec<(u8, u64, Act)> {
    let invitations = (1..=3).map(|guest| (0, u64::from(guest), Act::Invite(node(guest))));
    invitations.chain([1, 2].map(|voter| (voter, 1, founders_new_key()))).collect()
}

#[test]
fn the_founders_approved_key_survives_a_checkpoint_of_its_invitations() {
    let mut acts = founder_approved();
    acts.extend([(9, 1, Act::Invite(node(4))), (9, 2, remove(1, 1))]);
    for covered in 1..=2 {
        let mut mesh = mesh(&acts[..5 + covered]);
        assert!(mesh.is_current(&node(9)));
        let heights = [(0, 3), (1, 1), (2, 1), (9, covered as u64)];
        let heights = heights.map(|(author, height)| (node(author), height));
        mesh.rest_on(heights.into(), [].into_iter(), |_, _| true);
        mesh.evaluate();
        assert!(mesh.is_current(&node(9)), "{covered} of its entries are covered");
    }
}

#[test]
fn the_founders_approved_key_survives_the_departure_of_a_voter() {
    let mut acts = founder_approved();
    acts.push((2, 2, remove(2, 1)));
    assert!(mesh(&acts).is_current(&node(9)));
}

#[test]
fn the_votes_of_members_that_the_founder_has_removed_do_not_count() {
    let mut acts = founder_approved();
    acts.push((0, 4, remove(2, 1)));
    assert!(mesh(&acts).is_current(&node(0)));
}

#[test]
fn a_member_at_its_limit_of_invitations_can_still_rotate() {
    let mut mesh = mesh(&[]);
    for n in 0..MAX_GUESTS {
        let mut guest = [0xaa; 32];
        guest[..4].copy_from_slice(&n.to_le_bytes());
        mesh.note(node(0), u64::from(n) + 1, 0, Act::Invite(NodeId(guest)));
    }
    mesh.note(node(0), u64::from(MAX_GUESTS) + 1, 0, founders_new_key());
    mesh.evaluate();
    assert!(mesh.is_current(&node(9)));
}
