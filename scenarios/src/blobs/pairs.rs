//! The blob operations that [`quorate_sim::pairs`] combines with faults. There are more peers than
//! are queried at once, and few have each blob.

use quorate_core::content::layout::GROUP_BYTES;
use quorate_core::content::{ASKED, MAX_READERS, MAX_SERVED, MAX_WANTED, WINDOW};
use quorate_sim::pairs::{Move, paired};
use quorate_sim::{Fault, Plan, Ratio, Rng, SimTime, ms, secs};

use super::operations::ProviderFault;
use super::test_blobs::{ALL, BLOCK_BYTES, USUAL};
use super::{Act, Contents};

type Turn<'a> = quorate_sim::pairs::Turn<'a, Act>;

const KEEPERS: usize = ASKED + 2;
const READER: usize = KEEPERS;
/// The provider that stores all blobs. Its id sorts last.
const LAST: usize = KEEPERS - 1;

static MOVES: &[Move<Contents>] = &[
    |_, turn| {
        let from = BLOCK_BYTES + 6 * GROUP_BYTES - turn.rng.below(12 * GROUP_BYTES);
        let bytes = turn.rng.below(30 * GROUP_BYTES) >> (4 * turn.rng.below(2));
        read(turn, Act::Range { from, bytes });
        read(turn, Act::Range { from: BLOCK_BYTES - 1, bytes: 2 });
    },
    |_, turn| {
        let lasts_us = secs(1 + turn.rng.below(25));
        (0..KEEPERS)
            .for_each(|keeper| for_a_while(turn, keeper, lasts_us, [true, false].map(Act::Remove)));
        let content = turn.rng.below(USUAL as u64 - 1) as usize;
        read(turn, Act::Afar(content));
    },
    |_, turn| {
        let apart_us = [0, ms(60)][turn.rng.below(2) as usize];
        read(turn, Act::Browse(apart_us));
    },
    |_, turn| read(turn, Act::Throng(MAX_READERS as u64 + 1)),
    |_, turn| {
        // Exceeds the number of readers that can wait for one hash list.
        read(turn, Act::Scatter(MAX_WANTED as u64));
        turn.op(0, READER, Act::Read { content: USUAL - 1, from: 80, patience: 0 });
    },
    |_, turn| {
        turn.op(0, READER, Act::Read { content: USUAL - 1, from: 99, patience: 0 });
        turn.op(ms(800), READER, Act::Fidget((MAX_SERVED / WINDOW[0]) as u32 + 2));
    },
    |_, turn| {
        let lasts_us = secs(1 + turn.rng.below(20));
        for_a_while(turn, turn.node.min(LAST), lasts_us, [true, false].map(Act::Remove));
    },
    |_, turn| {
        let ill = ProviderFault::ALL[turn.rng.below(ProviderFault::ALL.len() as u64) as usize];
        let lasts_us = secs(1 + turn.rng.below(20));
        for_a_while(turn, turn.node.min(LAST), lasts_us, [Some(ill), None].map(Act::Ail));
    },
    |_, turn| {
        // Each provider has a different defect, so a reader has to try them all.
        let (first, lasts_us) =
            (turn.rng.below(KEEPERS as u64) as usize, secs(1 + turn.rng.below(20)));
        for (keeper, ill) in
            ProviderFault::ALL.into_iter().cycle().skip(first).take(KEEPERS).enumerate()
        {
            for_a_while(turn, keeper, lasts_us, [Some(ill), None].map(Act::Ail));
        }
    },
    |_, turn| {
        // A part trickles in for either less or more than the timeout.
        let seconds = [15, 200][turn.rng.below(2) as usize];
        turn.op(0, READER, Act::Read { content: USUAL - 1, from: 99, patience: 0 });
        turn.fault(ms(800), Fault::Clog { lanes: vec![(LAST, READER)], lasts_us: secs(seconds) });
        turn.op(ms(900), READER, Act::Read { content: USUAL - 1, from: 70, patience: 0 });
        (1..seconds / 5).for_each(|n| turn.op(secs(5 * n), READER, Act::Hears(LAST)));
    },
];

fn read(turn: &mut Turn<'_>, act: Act) {
    turn.op(1, READER, act);
}

fn for_a_while(turn: &mut Turn<'_>, node: usize, lasts_us: u64, [begins, ends]: [Act; 2]) {
    turn.op(0, node, begins);
    turn.op(lasts_us, node, ends);
}

pub(super) fn content_pairs(seed: u64) -> (Contents, Plan<Act>) {
    let mut rng = Rng::stream(seed, "content pairs", 0);
    let mut system = Contents::new(KEEPERS + 1, KEEPERS);
    (system.contents, system.held) = (ALL, rng.next_u64() & rng.next_u64());
    system.reads_until = Some(SimTime::secs(12));
    let mut plan = Plan::new(SimTime::secs(20));
    (plan.swarm.on, plan.poll_us) = (Ratio::NEVER, ms(500));
    let mut plan = paired(seed, &mut system, plan, MOVES, SimTime::secs(2));
    plan.active = plan.script.iter().map(|(at, _)| at.after_us(1)).fold(plan.active, SimTime::max);
    (system, plan)
}
