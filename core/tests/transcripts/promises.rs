//! User-visible guarantees, independent of the messages that implement them: write permission, peer
//! addresses, and waiting for peers.

use bytes::Bytes;
use quorate_core::checkpoint::PruneError;
use quorate_core::entry::Newcomers;
use quorate_core::gossip::News;
use quorate_core::hash::Hash;
use quorate_core::hlc::MAX_DRIFT_MS;
use quorate_core::identity::{Identity, verify};
use quorate_core::invitation::Invitation;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_core::node::{
    CATCH_UP_WAIT_MAX_MS, CATCH_UP_WAIT_MS, Command, Contact, Event, JoinError, LONG_CUT_MS,
    MAX_STRIKES, Message, Notice, OWN_TIP_WAIT_MS, Plan, STRIKES_MS,
};
use quorate_core::store::{Change, Founding, Outcome, Store, WriteError};
use quorate_core::value::{self, Found};

use crate::net::Net;
use crate::{A, B, C};

/// Submits a write and returns its result, or `None` if it is queued.
pub(crate) fn written(net: &mut Net, n: usize) -> Option<Result<(), WriteError>> {
    let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
    net.take_events(n);
    net.write(n, vec![Change::Put { key, value }]);
    answer(net, n)
}

fn answer(net: &mut Net, n: usize) -> Option<Result<(), WriteError>> {
    net.take_events(n).into_iter().find_map(|event| match event {
        Event::Written { result, .. } => Some(result.map(drop)),
        _ => None,
    })
}

fn same(net: &Net, a: usize, b: usize) -> bool {
    net.node(a).store().map(Store::digest) == net.node(b).store().map(Store::digest)
}

#[test]
fn a_clock_is_compared_with_the_nearest_of_the_others() {
    let (far, near) = (MAX_DRIFT_MS as i64 + 1_000, MAX_DRIFT_MS as i64 - 1_000);
    for (of_a, of_c, writes) in [(-far, 0, true), (-far, -near, true), (-far, -far, false)] {
        let mut net = Net::mesh(3);
        net.set_clock(A, of_a);
        net.set_clock(C, of_c);
        net.run_ms(60_000);
        match written(&mut net, B) {
            Some(Ok(())) => assert!(writes),
            Some(Err(WriteError::ClockAhead { ahead_ms })) => {
                assert!(!writes && ahead_ms.abs_diff(far as u64) < 100, "{ahead_ms}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_disconnected_member_is_absent_after_the_inactivity_limit() {
    let mut net = Net::mesh(3);
    net.link(A, C);
    net.put(C, "shape", "round");
    net.run_ms(60_000);
    net.put(A, "colour", "green");
    net.run_ms(60_000);
    let absent = |net: &mut Net, after_ms| {
        net.take_events(A);
        net.command(
            A,
            Command::Prune {
                ticket: 1,
                older_than_ms: None,
                absent_after_ms: after_ms,
                propose: false,
            },
        );
        let plan = net.take_events(A).into_iter().find_map(|event| match event {
            Event::Pruning { result, .. } => Some(result),
            _ => None,
        });
        plan.expect("the command is answered").map(|Plan { absent, .. }| absent)
    };
    let expected = Ok(vec![net.node(C).id()]);
    assert_eq!(absent(&mut net, Some(60_000)), Ok(vec![]), "a connected member is not absent");
    [A, B].into_iter().for_each(|n| net.unlink(n, C));
    assert_eq!(absent(&mut net, Some(120_000)), expected);
    assert_eq!(absent(&mut net, Some(120_001)), Ok(vec![]));
    assert_eq!(absent(&mut net, None), Ok(vec![]), "without a limit no member is absent");
    net.unlink(A, B);
    assert_eq!(absent(&mut net, Some(1_000)), Err(PruneError::TooManyAbsent));
}

#[test]
fn a_removed_member_receives_its_removal_before_the_disconnect() {
    let mut net = Net::mesh(3);
    let node = net.node(B).id();
    net.write(A, vec![Change::Remove { node }]);
    net.run_ms(1_000);
    let member_at = |n: usize| net.node(n).store().and_then(|store| store.membership().get(&node));
    assert_eq!(member_at(B).map(|member| member.state), Some(State::Removed));
    assert!(net.node(B).peers().iter().all(|peer| !peer.open));
    assert!(net.node(A).contacts().all(|contact| contact.node != node));
    assert_eq!(written(&mut net, B), Some(Err(WriteError::Removed)));
    assert_eq!(written(&mut net, A), Some(Ok(())));
}

#[test]
fn a_member_is_dialled_where_it_listened_last() {
    let mut net = Net::mesh(2);
    let b = net.node(B).id();
    let address = |net: &Net| {
        let mut contacts = net.node(A).contacts().filter(|contact| contact.node == b);
        contacts.next().map(|contact| contact.address.clone())
    };
    let dialled = |net: &mut Net| {
        net.take_events(A).into_iter().rev().find_map(|event| match event {
            Event::Dial { contact, .. } if contact.node == b => Some(contact.address),
            _ => None,
        })
    };
    // A learns the new address both from a connected peer and from one that reconnects.
    for (is_there, new) in [(true, "x.example:1"), (true, "y.example:2"), (false, "z.example:3")] {
        if !is_there {
            net.unlink(A, B);
        }
        net.take_events(A);
        net.command(B, Command::Address(Some(new.to_owned())));
        if !is_there {
            net.link(A, B);
        }
        net.run_ms(1_000);
        assert_eq!(
            (address(&net).as_deref(), dialled(&mut net).as_deref()),
            (Some(new), Some(new))
        );
    }
    let log = net.backup(A);
    net.restart(A, log);
    assert_eq!(dialled(&mut net).as_deref(), Some("z.example:3"), "the address survives a restart");
    // After the operator drops the peer, it is not dialled, even after a restart.
    net.command(A, Command::Part(b));
    assert!(net.take_events(A).contains(&Event::Undial(b)));
    let log = net.backup(A);
    net.restart(A, log);
    assert_eq!((address(&net), dialled(&mut net)), (None, None));
}

#[test]
fn a_full_node_refuses_entries_and_catches_up_once_it_has_space() {
    let mut net = Net::mesh(2);
    net.command(B, Command::Full(Some(0)));
    for is_new in [false, true] {
        if is_new {
            net.unlink(A, B);
            net.link(A, B);
        }
        net.run_ms(100);
        assert!(net.node(A).peers()[0].full && !net.node(B).peers()[0].full);
    }
    for n in 0..9 {
        net.put(A, "count", &n.to_string());
    }
    net.run_ms(5_000);
    assert!(!same(&net, A, B));
    net.command(B, Command::Full(None));
    net.run_ms(60_000);
    assert!(!net.node(A).peers()[0].full);
    assert!(same(&net, A, B), "the refused entries are resent after a while");
}

#[test]
fn a_store_with_entries_is_not_left_for_another() {
    let mut net = Net::new(3);
    let join = |net: &mut Net, n: usize, founding| {
        net.take_events(n);
        let (contacts, invitation) = (Vec::new(), Invitation::default());
        net.command(n, Command::Join { ticket: 1, founding, contacts, invitation });
        net.take_events(n).into_iter().find_map(|event| match event {
            Event::Joined { result, .. } => Some(result.map(drop)),
            _ => None,
        })
    };
    [A, B].into_iter().for_each(|n| net.command(n, Command::Found));
    let founding =
        |net: &Net, n: usize| net.node(n).store().expect("the node has a store").founding();
    let (of_a, of_b) = (founding(&net, A), founding(&net, B));
    assert_eq!(join(&mut net, B, of_b), Some(Err(JoinError::AlreadyJoined)));
    net.put(A, "colour", "green");
    assert_eq!(join(&mut net, A, of_b), Some(Err(JoinError::HasEntries { entries: 1 })));
    assert_eq!(join(&mut net, B, of_a), Some(Ok(())), "B's own store was empty");
    assert_eq!(join(&mut net, C, of_a), Some(Ok(())));
    assert_eq!(written(&mut net, C), Some(Err(WriteError::NotAMember)));
    let unknown = Founding { nonce: [9; 16], ..of_a };
    assert_eq!(join(&mut net, C, unknown), Some(Ok(())), "C has no entries from its first join");
}

#[test]
fn a_write_after_startup_waits_for_members_until_a_timeout() {
    let mut net = Net::mesh(2);
    let log = net.backup(A);
    net.restart(A, log);
    assert_eq!(written(&mut net, A), None);
    net.run_ms(OWN_TIP_WAIT_MS - 1);
    assert!(answer(&mut net, A).is_none() && !net.node(A).status().writable);
    net.run_ms(1);
    assert_eq!(answer(&mut net, A), Some(Ok(())));
    // A connected member confirms the tip almost immediately.
    let log = net.backup(A);
    net.restart(A, log);
    net.link(A, B);
    assert_eq!(written(&mut net, A), None);
    net.run_ms(200);
    assert_eq!(answer(&mut net, A), Some(Ok(())));
    // A suspect disk refuses writes until all members have confirmed, or the operator lifts the
    // fence.
    net.unlink(A, B);
    net.command(A, Command::SuspectDisk);
    assert_eq!(written(&mut net, A), Some(Err(WriteError::CatchingUp)));
    net.run_ms(600_000);
    assert_eq!(written(&mut net, A), Some(Err(WriteError::CatchingUp)));
    net.command(A, Command::TrustDisk);
    assert_eq!(written(&mut net, A), Some(Ok(())));
    net.command(A, Command::SuspectDisk);
    net.link(A, B);
    net.run_ms(5_000);
    assert_eq!(written(&mut net, A), Some(Ok(())), "B has confirmed that no entry is missing");
}

#[test]
fn reads_wait_for_a_mirror_until_a_timeout() {
    let mut net = Net::mesh(2);
    net.newcomer();
    let mirror = net.node(C).id();
    net.write(A, vec![Change::Mirror { node: mirror }]);
    let ticket = net.ticket(A, C);
    net.join(C, ticket);
    net.link(A, C);
    net.run_ms(3_000);
    let waits = |net: &mut Net| {
        let waits = |event| match event {
            Event::Notice(Notice::CatchingUp(waits)) => Some(waits),
            _ => None,
        };
        net.take_events(A).into_iter().filter_map(waits).collect::<Vec<bool>>()
    };
    let restart = |net: &mut Net| {
        let log = net.backup(A);
        net.take_events(A);
        net.restart(A, log);
        assert_eq!((waits(net), net.node(A).awaited_mirrors()), (vec![true], vec![mirror]));
    };
    restart(&mut net);
    net.run_ms(CATCH_UP_WAIT_MS - 1);
    assert_eq!(waits(&mut net), [false; 0]);
    net.run_ms(1);
    assert_eq!(waits(&mut net), [false], "the wait times out if the mirror is not connected");
    restart(&mut net);
    net.command(A, Command::Unreachable(net.node(B).id()));
    assert_eq!(waits(&mut net), [false; 0]);
    net.command(A, Command::Unreachable(mirror));
    assert_eq!(waits(&mut net), [false], "the wait ends when the mirror is unreachable");
    restart(&mut net);
    net.link(A, C);
    net.run_ms(1_000);
    assert_eq!(waits(&mut net), [false], "the wait ends after a sync with the mirror");
    restart(&mut net);
    net.mute_stores(true);
    net.link(A, C);
    net.run_ms(CATCH_UP_WAIT_MAX_MS - 1);
    assert_eq!(waits(&mut net), [false; 0], "the wait continues while the mirror is connected");
    net.run_ms(1);
    assert_eq!(waits(&mut net), [false]);
    // Reads wait again after a long disconnect, but not after a short one.
    net.mute_stores(false);
    net.run_ms(20_000);
    for (ms, expected) in [(LONG_CUT_MS - 1_000, vec![]), (LONG_CUT_MS, vec![true, false])] {
        net.unlink(A, C);
        net.run_ms(ms);
        net.take_events(A);
        net.link(A, C);
        net.run_ms(1_000);
        assert_eq!(waits(&mut net), expected, "after {ms} ms");
    }
}

/// Returns `count` entries of an unknown store.
pub(crate) fn foreign_entries(count: usize) -> News {
    let identity = Identity::from_seed([77; 32]);
    let founding = Founding { founder: identity.id(), nonce: [0; 16] };
    let mut store = Store::new(identity.id(), founding, verify, 0);
    let mut out = Vec::new();
    for wall in 1..=count as u64 {
        let put = Change::Put { key: Bytes::from_static(b"key"), value: Bytes::new() };
        store.write(&identity, &[put], WallTime(wall), &mut out).expect("the founder may write");
    }
    let entries = out.into_iter().filter_map(|outcome| match outcome {
        Outcome::Stored { entry, .. } => Some(entry.bytes().clone()),
        _ => None,
    });
    News(entries.collect())
}

#[test]
fn too_many_foreign_entries_disconnect_their_sender() {
    let mut net = Net::mesh(2);
    let a = net.node(A).id();
    let mut stays = |count, then_ms| {
        net.send(B, a, Message::News(foreign_entries(count as usize)));
        net.run_ms(then_ms);
        net.node(A).peers()[0].open
    };
    assert!(stays(MAX_STRIKES - 1, STRIKES_MS));
    assert!(stays(MAX_STRIKES - 1, 100), "strikes expire after a minute");
    assert!(!stays(1, 100));
}

/// Returns the entry hashes of a key's heads, from which a response's ETag is built.
fn head_hashes(net: &Net, n: usize, key: &str) -> Vec<Hash> {
    let store = net.node(n).store().expect("the node has a store");
    value::standing(store.dag(), store.chains(), key.as_bytes())
}

#[test]
fn a_conditional_write_is_refused_after_a_concurrent_write() {
    let text = |text: &'static str| Bytes::from_static(text.as_bytes());
    let put = |value| Change::Put { key: text("key"), value: text(value) };
    let tag = |member| Change::SetAdd { key: text("key"), member: text(member) };
    let add = |delta| Change::Add { key: text("key"), delta };
    for [first, second, third] in
        [[put("a"), put("b"), put("c")], [tag("a"), tag("b"), tag("c")], [add(1), add(2), add(3)]]
    {
        let mut net = Net::mesh(2);
        net.unlink(A, B);
        let write = |net: &mut Net, heads: Vec<Hash>, change: &Change| {
            net.take_events(A);
            net.write(A, vec![Change::Expect { key: text("key"), heads }, change.clone()]);
            answer(net, A).expect("the command is answered")
        };
        assert_eq!(write(&mut net, vec![], &first), Ok(()));
        let read = head_hashes(&net, A, "key");
        net.write(B, vec![second]);
        net.link(A, B);
        net.run_ms(3_000);
        let refused = Err(WriteError::NotFound { key: text("key") });
        for seen in [vec![], read.clone(), vec![Hash([9; 32])]] {
            assert_eq!(write(&mut net, seen, &third), refused, "{first:?}");
        }
        let mut all = head_hashes(&net, A, "key");
        assert!(all.len() == 2 && all.contains(&read[0]));
        all.reverse();
        assert_eq!(write(&mut net, all, &third), Ok(()), "in any order");
    }
}

#[test]
fn the_read_policy_for_new_members_survives_a_key_rotation() {
    let put = |key: &'static str| {
        let (key, value) = (Bytes::from_static(key.as_bytes()), Bytes::from_static(b"v"));
        vec![Change::Put { key, value }]
    };
    for newcomers in [Newcomers::ReadAll, Newcomers::ReadFromNow] {
        for rotates in [false, true] {
            let mut net = Net::mesh(2);
            net.write(A, vec![Change::Seal { newcomers }]);
            net.write(A, put("before"));
            if rotates {
                net.write(A, vec![Change::RotateKey]);
            }
            net.newcomer();
            net.invite(A, C);
            net.link(A, C);
            net.run_ms(10_000);
            net.write(A, put("after"));
            net.run_ms(10_000);
            let store = net.node(C).store().expect("C has joined");
            let reads = |key: &[u8]| value::read(store.dag(), key).found != Found::Nothing;
            let all = newcomers == Newcomers::ReadAll;
            let reads = (reads(b"before"), reads(b"after"));
            assert_eq!(reads, (all, true), "{newcomers:?}, key changed: {rotates}");
        }
    }
}

#[test]
fn only_members_are_dialled_from_shared_addresses() {
    let mut net = Net::mesh(3);
    let [a, c] = [A, C].map(|n| net.node(n).id());
    net.take_events(A);
    let contact = |node, address: &str| Contact { node, address: address.to_owned() };
    let stranger = NodeId([9; 32]);
    let from_b =
        vec![contact(c, "c2.example:1"), contact(stranger, "s.example:1"), contact(a, "a:1")];
    net.send(B, a, Message::Contacts(from_b));
    net.run_ms(100);
    let dialled = |event| match event {
        Event::Dial { contact, told_by } => Some((contact.node, contact.address, told_by)),
        _ => None,
    };
    let dialled: Vec<_> = net.take_events(A).into_iter().filter_map(dialled).collect();
    assert_eq!(dialled, [(c, "c2.example:1".to_owned(), Some(net.node(B).id()))]);
    let known = net.node(A).contacts().any(|known| known.address == "c2.example:1");
    assert!(!known, "the address is stored only after C has answered there");
}

#[test]
fn a_large_mesh_forwards_entries_without_waiting_for_a_sync() {
    let mut net = Net::mesh(3);
    net.count_as_large();
    for n in 0..3 {
        net.put(A, "count", &n.to_string());
        net.run_ms(200);
        assert!(same(&net, A, C), "C is linked to B alone, and waits for no sync");
    }
}
