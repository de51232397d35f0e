//! Random input for the provider state machine: a host that provides, seeks and publishes more than
//! fits, and neighbours with differing tables whose announcements are new, old, about to expire, at
//! the limits or invalid.
//!
//! Properties: an invalid announcement is neither stored nor relayed, the node's own announcements
//! are rate-limited, and the table stays within its limit.

use std::sync::{Arc, LazyLock};

use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::hash::Hash;
use quorate_core::identity::{Identity, Signature};
use quorate_core::machine::{Input, Machine, NodeId, Recorded};
use quorate_core::providers::{
    Announcement, Command, LIFE_MS, MAX_ANNOUNCEMENTS, MAX_CONTENTS, MAX_SOUGHT, MAX_SUBJECT_BYTES,
    MAX_SUBJECTS, Message, PACE_MS, Providers, Topic,
};

use crate::large_mesh::coverage::{FOUND, OFFERED, found, offered};
use crate::large_mesh::providing::{NETWORK, content, identity, light, subjects};
use crate::random_input::{RandomInput, checked_step, name};

pub(in crate::large_mesh) const MARKS: &[&str] =
    quorate_sim::joined![OFFERED, FOUND, &["announcement limit reached"]];

/// Number of checksums with which neighbours compare their tables.
const BUCKETS: usize = 16;
const STEPS: usize = 3_000;
const PEERS: usize = 5;

#[derive(Clone, Copy)]
enum ProviderInput {
    Told,
    Lie,
    Sums,
    Held,
    Link,
    Place,
    Provide,
    Withdraw,
    Says,
    Seek,
    Has,
    Forget,
}

const KINDS: &[(ProviderInput, usize)] = &[
    (ProviderInput::Told, 30),
    (ProviderInput::Lie, 4),
    (ProviderInput::Sums, 5),
    (ProviderInput::Held, 8),
    (ProviderInput::Link, 4),
    (ProviderInput::Place, 2),
    (ProviderInput::Provide, 5),
    (ProviderInput::Withdraw, 4),
    (ProviderInput::Says, 2),
    (ProviderInput::Seek, 4),
    (ProviderInput::Has, 5),
    (ProviderInput::Forget, 1),
];

pub(super) fn run(draws: &mut RandomInput) {
    // Use several runs, because some behaviour occurs only shortly after startup or with little to
    // announce.
    for steps in [STEPS, STEPS / 10, STEPS / 30, STEPS / 30, STEPS / 30] {
        let (mut providers, mut announced) = (light(name(0)), None);
        let (contents, wall_ms) = (draws.of(&[2, 4, 40]), draws.of(&[0, 1 << 40]));
        for _ in 0..steps {
            let (input, is_sound) = match draws.is_due(providers.deadline()) {
                true => (Input::Tick, true),
                false => input(&providers, contents, draws),
            };
            if let Input::Command(command) = &input {
                draws.mark(offered(command), true);
            }
            let mut cx = draws.cx(name(0));
            cx.wall.0 = wall_ms + cx.wall.0 * draws.of(&[0, 1, 1, 1]);
            let before = serial_of(&providers, name(0));
            let output = checked_step(&mut providers, cx, input.clone());
            output.events.iter().for_each(|event| draws.mark(found(event), true));
            if !is_sound {
                assert_ignored(&input, &providers, &output);
            }
            if serial_of(&providers, name(0)) > before {
                let last = announced.replace(cx.now);
                assert!(
                    last.is_none_or(|last| last.after_ms(PACE_MS) <= cx.now),
                    "a node's announcements must be at least {PACE_MS} ms apart"
                );
            }
        }
    }
    if draws.one_in(8) {
        has_room(draws);
    }
}

fn serial_of(providers: &Providers, node: NodeId) -> Option<u64> {
    providers.announcements().find(|it| it.node == node).map(|it| it.serial)
}

/// Asserts that the invalid announcement in `input` was neither stored nor relayed.
fn assert_ignored(input: &Input<Providers>, providers: &Providers, output: &Recorded<Providers>) {
    let Input::Message { message: Message::Told { announcement: invalid, .. }, .. } = input else {
        return;
    };
    let is_relayed = output.sent.iter().any(|(_, message)| {
        matches!(message, Message::Told { announcement, .. } if announcement == invalid)
    });
    let is_stored = providers.announcements().any(|it| *it == **invalid);
    assert!(
        !is_stored && !is_relayed && output.events.is_empty(),
        "an invalid announcement must have no effect: {invalid:?}"
    );
}

/// Draws an input, and returns it with whether any announcement in it is valid.
fn input(
    providers: &Providers,
    contents: usize,
    draws: &mut RandomInput,
) -> (Input<Providers>, bool) {
    let (from, some) = (name(1 + draws.below(PEERS)), content(draws.below(contents) as u8));
    let command = match draws.kind(KINDS) {
        kind @ (ProviderInput::Told | ProviderInput::Lie) => {
            let is_sound = matches!(kind, ProviderInput::Told);
            let announcement = Arc::new(announcement(providers, contents, is_sound, draws));
            let short_ms = draws.of(&[0, 1, 100, 5_000, 61_000, 300_000, 589_999, 590_000]);
            let left_ms = draws.of(&[short_ms, LIFE_MS - 100, LIFE_MS, 9 * LIFE_MS]);
            let message = Message::Told { announcement, left_ms };
            return (Input::Message { from, message }, is_sound);
        }
        ProviderInput::Sums => {
            let count = draws.of(&[BUCKETS, BUCKETS, BUCKETS, 3, BUCKETS + 1]);
            let sums = (0..count).map(|_| draws.of(&[0, 0, 1])).collect();
            return (Input::Message { from, message: Message::Sums(sums) }, true);
        }
        ProviderInput::Held => {
            let stored = providers.announcements().map(|it| (it.node, it.serial));
            let mut serials: Vec<(NodeId, u64)> = stored.collect();
            serials.retain(|_| !draws.one_in(3));
            serials.iter_mut().for_each(|(_, it)| *it = draws.around(*it as usize) as u64);
            let bucket = if draws.one_in(10) { u8::MAX } else { draws.below(BUCKETS + 1) as u8 };
            return (Input::Message { from, message: Message::Held { bucket, serials } }, true);
        }
        ProviderInput::Link => return (Input::Link { peer: from, up: !draws.one_in(4) }, true),
        ProviderInput::Place => {
            let address = draws.of(&[None, Some("here"), Some("here"), Some("there")]);
            Command::Place(NETWORK, address.map(str::to_owned))
        }
        ProviderInput::Provide => Command::Provide(some),
        ProviderInput::Withdraw => Command::Withdraw(some),
        ProviderInput::Says => {
            let count = draws.of(&[0, 0, 0, 1, 2, MAX_SUBJECTS + 1, MAX_SUBJECTS + 2]);
            Command::Says(subjects(draws.of(&[0, 1]), count as u8))
        }
        ProviderInput::Seek => Command::Seek(some),
        ProviderInput::Has => Command::Has(some, draws.of(&[0, 1, 2, 40, 10_000, 10_000])),
        ProviderInput::Forget => Command::Forget(name(1 + draws.below(4 * PEERS))),
    };
    (Input::Command(command), true)
}

/// Returns the identity of node `number`. Identities are cached because they are slow to create.
fn key(number: usize) -> &'static Identity {
    static ALL: LazyLock<Vec<Identity>> =
        LazyLock::new(|| (0..=4 * PEERS).map(name).map(identity).collect());
    &ALL[number]
}

fn blank(node: NodeId, serial: u64) -> Announcement {
    let (address, signature) = (String::new(), Signature::from_bytes(&[0; Signature::BYTES]));
    Announcement { node, serial, address, provides: Vec::new(), seeks: Vec::new(), signature }
}

fn announcement(
    providers: &Providers,
    contents: usize,
    is_sound: bool,
    draws: &mut RandomInput,
) -> Announcement {
    let nodes = draws.of(&[PEERS, 4 * PEERS]);
    let number = draws.below(nodes);
    let node = name(number);
    let stored = serial_of(providers, node).unwrap_or(0);
    let mut it = blank(node, (stored + draws.of(&[0, 1, 2, 2, 2, 900])).max(1) - 1);
    let some = |draws: &mut RandomInput| content(draws.below(contents) as u8);
    it.address = "a".repeat(draws.below(3));
    it.provides = (0..draws.below(3)).map(|_| Topic::Content(some(draws))).collect();
    it.seeks = (0..draws.below(3)).map(|_| some(draws)).collect();
    // Put one field at its limit, or one beyond.
    let (variant, more) = (draws.below(if is_sound { 30 } else { 11 }), usize::from(!is_sound));
    match variant {
        0 => it.address = "a".repeat(MAX_ADDRESS + more),
        1 => it.provides.resize(MAX_CONTENTS + MAX_SUBJECTS + more, Topic::Subject("a".into())),
        2 => {
            let subjects = [1, MAX_SUBJECT_BYTES + more].map(|it| Topic::Subject("a".repeat(it)));
            it.provides.extend(subjects);
        }
        3 => it.seeks.resize(MAX_SOUGHT + more, content(0)),
        _ => {}
    }
    let signer = if variant == 4 && !is_sound { 4 * PEERS } else { number };
    let network = if variant == 5 && !is_sound { Hash::ZERO } else { NETWORK };
    let mut it = it.signed_by(key(signer), &network);
    match variant {
        _ if is_sound => {}
        6 => it.serial += 1,
        7 => it.address.push('a'),
        8 => it.provides.push(Topic::Subject(String::new())),
        9 => it.seeks.push(content(0)),
        10 => it.node = name(98),
        _ => {}
    }
    it
}

/// Checks that a full table rejects new nodes, but accepts updates of known nodes and the node's
/// own announcement.
fn has_room(draws: &mut RandomInput) {
    let mut providers = Providers::new(key(0).clone(), |_| true);
    let (from, cx) = (name(1), draws.cx(name(0)));
    let mut step = |input| drop(checked_step(&mut providers, cx, input));
    step(Input::Command(Command::Place(NETWORK, None)));
    step(Input::Link { peer: from, up: true });
    let all = (1..=MAX_ANNOUNCEMENTS + 1).map(|number| (name(number), 1));
    for (node, serial) in all.chain([(from, 2)]) {
        let announcement = Arc::new(blank(node, serial));
        step(Input::Message { from, message: Message::Told { announcement, left_ms: LIFE_MS } });
    }
    step(Input::Command(Command::Provide(content(0))));
    assert_eq!(
        providers.announcements().count(),
        MAX_ANNOUNCEMENTS + 1,
        "a full table must store MAX_ANNOUNCEMENTS announcements plus the node's own"
    );
    assert_eq!(
        [from, name(MAX_ANNOUNCEMENTS + 1)].map(|node| serial_of(&providers, node)),
        [Some(2), None],
        "a full table must accept updates from known nodes and reject new nodes"
    );
    draws.mark("announcement limit reached", true);
}
