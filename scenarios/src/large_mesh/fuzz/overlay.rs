//! Random input for the overlay: commands from a parent that knows a few or hundreds of nodes, and
//! neighbours that connect, disconnect and respond arbitrarily.
//!
//! Properties: a node dials only other nodes with a usable address, never a neighbour, and always a
//! provider that it needs. Every dial ends in time. An isolated node keeps trying the nodes that it
//! knows.

use quorate_core::contact::Contact;
use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, Machine, NodeId, Time};
use quorate_core::overlay::{Command, DIAL_MS, Event, MAX_CONTACTS, MAX_DIALLED, Message, Overlay};

use crate::large_mesh::coverage::{LINKED, STEERED, linked, steered};
use crate::random_input::{RandomInput, checked_step, name};

pub(in crate::large_mesh) const MARKS: &[&str] =
    quorate_sim::joined![STEERED, LINKED, &["overlay: comes"]];

/// Maximum time between an isolated node's dials of a known node: the dial timeout, and half a
/// minute.
const REDIAL_MS: u64 = DIAL_MS + 30_000;
const STEPS: usize = 3_000;

#[derive(Clone, Copy)]
enum OverlayInput {
    Met,
    Reached,
    Comes,
    Up,
    Down,
    Answer,
    Shuffle,
    Part,
    Unreached,
    Visit,
    Forget,
    Address,
    Large,
}

const KINDS: &[(OverlayInput, usize)] = &[
    (OverlayInput::Met, 8),
    (OverlayInput::Reached, 12),
    (OverlayInput::Comes, 2),
    (OverlayInput::Up, 10),
    (OverlayInput::Down, 16),
    (OverlayInput::Answer, 24),
    (OverlayInput::Shuffle, 4),
    (OverlayInput::Part, 8),
    (OverlayInput::Unreached, 12),
    (OverlayInput::Visit, 6),
    (OverlayInput::Forget, 2),
    (OverlayInput::Address, 1),
    (OverlayInput::Large, 1),
];

/// The pending dials of a host, each with its start time.
type Dials = SortedMap<NodeId, Time>;

pub(super) fn run(draws: &mut RandomInput) {
    // Use several runs, because some behaviour occurs only shortly after startup.
    for steps in [STEPS, STEPS / 6, STEPS / 6] {
        let (mut overlay, mut dials) = (Overlay::default(), Dials::new());
        let members = draws.of(&[5, 14, 24, 40, 250]);
        for _ in 0..steps {
            let input = match draws.is_due(overlay.deadline()) {
                true => Input::Tick,
                // A small mesh exercises little, so switch to a large one soon.
                false if !overlay.is_large() && draws.one_in(30) => {
                    Input::Command(Command::Large(true))
                }
                false => input(&overlay, &dials, members, draws),
            };
            step(&mut overlay, &mut dials, &input, draws);
        }
    }
    keeps_dialling(draws);
}

fn step(overlay: &mut Overlay, dials: &mut Dials, input: &Input<Overlay>, draws: &mut RandomInput) {
    match input {
        Input::Link { peer, up: true } | Input::Command(Command::Forget(peer)) => {
            dials.remove(peer);
        }
        Input::Command(Command::Large(false)) => dials.clear(),
        _ => {}
    }
    if let Input::Command(command) = input {
        draws.mark(steered(command), true);
    }
    for event in checked_step(overlay, draws.cx(name(0)), input.clone()).events {
        draws.mark(linked(&event), true);
        match event {
            Event::Dial(Contact { node, address }) => {
                let is_usable = (1..=MAX_ADDRESS).contains(&address.len());
                assert!(
                    is_usable && node != name(0) && !overlay.is_linked(&node),
                    "a node may dial only unconnected nodes with a usable address: {node:?} at {address:?}"
                );
                dials.insert(node, draws.now);
            }
            Event::Undial(node) => drop(dials.remove(&node)),
            Event::Release(_) | Event::Measured(..) => {}
        }
    }
    if let Input::Command(Command::Visit(Contact { node, .. })) = input {
        let is_reached = overlay.is_linked(node) || dials.contains_key(node);
        assert!(
            is_reached || !overlay.is_large() || dials.len() >= MAX_DIALLED,
            "a node must dial a provider that it needs, however many neighbours it has"
        );
    }
    let wakes = |since: &Time| overlay.deadline().is_some_and(|at| at <= since.after_ms(DIAL_MS));
    assert!(dials.values().all(wakes), "every dial must time out");
}

/// Checks that a node notices soon when the only node that it knows returns, even after an hour.
fn keeps_dialling(draws: &mut RandomInput) {
    let (mut overlay, mut dials) = (Overlay::default(), Dials::new());
    let known = Contact { node: name(1), address: "away".to_owned() };
    for command in [Command::Large(true), Command::Met(known)] {
        step(&mut overlay, &mut dials, &Input::Command(command), draws);
    }
    let (mut dialled, end) = (draws.now, draws.now.after_ms(3_600_000));
    while draws.now < end {
        draws.now = overlay.deadline().expect("an isolated node must keep a timer");
        assert!(
            draws.now <= dialled.after_ms(REDIAL_MS),
            "an isolated node must dial a known node at least every {REDIAL_MS} ms"
        );
        step(&mut overlay, &mut dials, &Input::Tick, draws);
        dialled = dials.get(&name(1)).copied().unwrap_or(dialled);
    }
}

fn input(
    overlay: &Overlay,
    dials: &Dials,
    members: usize,
    draws: &mut RandomInput,
) -> Input<Overlay> {
    let anybody = name(1 + draws.below(members));
    let mostly = |some: Option<NodeId>, draws: &mut RandomInput| {
        some.filter(|_| !draws.one_in(16)).unwrap_or(anybody)
    };
    let from = mostly(draws.among(overlay.links()), draws);
    let dialled = mostly(draws.among(dials.keys().copied()), draws);
    let up = |peer| match overlay.is_linked(&peer) {
        true => Input::Start,
        false => Input::Link { peer, up: true },
    };
    match draws.kind(KINDS) {
        OverlayInput::Met => {
            Input::Command(Command::Met(contact(name(draws.below(members)), draws)))
        }
        OverlayInput::Reached => up(dialled),
        OverlayInput::Comes => Input::Command(Command::Comes(anybody)),
        OverlayInput::Up => up(anybody),
        OverlayInput::Down => Input::Link { peer: from, up: false },
        OverlayInput::Answer => {
            let contacts = contacts(members, draws);
            Input::Message { from, message: Message::Shuffled { contacts } }
        }
        OverlayInput::Shuffle => {
            let contacts = contacts(members, draws);
            Input::Message { from, message: Message::Shuffle { contacts } }
        }
        OverlayInput::Part => {
            Input::Message { from, message: Message::Part { full: draws.one_in(3) } }
        }
        OverlayInput::Unreached => Input::Command(Command::Unreached(dialled)),
        OverlayInput::Visit => {
            Input::Command(Command::Visit(Contact { node: anybody, address: "afar".to_owned() }))
        }
        OverlayInput::Forget => {
            Input::Command(Command::Forget(draws.of(&[anybody, from, dialled])))
        }
        OverlayInput::Address => {
            let address = draws.of(&[None, Some("here"), Some("there")]);
            Input::Command(Command::Address(address.map(str::to_owned)))
        }
        OverlayInput::Large => Input::Command(Command::Large(!draws.one_in(5))),
    }
}

fn contact(node: NodeId, draws: &mut RandomInput) -> Contact {
    let bytes = match draws.below(16) {
        0 => 0,
        1 => draws.around(MAX_ADDRESS),
        _ => 1 + draws.below(3),
    };
    Contact { node, address: "a".repeat(bytes) }
}

/// Draws the contacts of a shuffle.
fn contacts(members: usize, draws: &mut RandomInput) -> Vec<Contact> {
    let count = draws.of(&[0, 0, 0, 0, 1, 1, 2, 3, MAX_CONTACTS, MAX_CONTACTS + 3]).min(members);
    let first = draws.below(members);
    (0..count).map(|n| contact(name((first + n) % members), draws)).collect()
}
