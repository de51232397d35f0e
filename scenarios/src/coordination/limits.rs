//! Checks run on a clone of a node at the end of a run, for cases that a run has too little time or
//! too few nodes to reach: the limits in `docs/protocols/cluster.md`, and messages from a faulty
//! peer or a later version.

mod bench;
mod follower;
mod leader;

use bytes::Bytes;
use quorate_core::cluster::{
    ClientRequest, Cluster, Command, Error, Event, Request, WatchEnd, WatchUpdate,
};
use quorate_core::machine::Cx;
use quorate_core::registry::{self, Target};
use quorate_sim::View;

use super::member::FIRST_CONTENDER_ID;
use super::{Coordination, coverage};
use bench::NodeHarness;

const REQUESTS_MAX: u64 = 16_384;
const WATCHES_MAX: u64 = 1_024;
/// First request and watch id of the range reserved for these checks.
const FIRST: u64 = 2 * FIRST_CONTENDER_ID;

/// Runs the quick checks and the slow one that `seed` selects. `cluster` must be a follower with no
/// pending requests.
pub(super) fn try_out(
    seed: u64,
    node: usize,
    cluster: &Cluster,
    view: &View<'_, Coordination>,
) -> Result<(), String> {
    let cx = Cx { me: view.id(node), now: view.monotonic(node), wall: view.wall(node), entropy: 0 };
    let linked = |ballot: &quorate_core::log::Ballot| {
        let members = cluster.status().members;
        members.iter().any(|it| it.node == ballot.node && it.reachable)
    };
    let copy = || NodeHarness::new(cluster.clone(), cx);
    if let Some(ballot) = cluster.log().leader().filter(linked) {
        follower::ignores_invalid_messages(copy(), ballot)?;
        let why = follower::halts(copy(), ballot, seed.is_multiple_of(2))?;
        view.mark(coverage::said(&Event::Halted(why)));
        let why = follower::halts_at_entries(&copy, ballot)?;
        view.mark(coverage::said(&Event::Unsupported(why)));
        follower::answers_within_an_hour(copy(), ballot)?;
        view.mark("halted");
        if seed % 12 == 5 {
            follower::forwards(copy())?;
        }
    }
    leader::witnesses(leader::alone(cx)?.0)?;
    view.mark("elsewhere");
    view.mark("gives up others");
    let (alone, ballot) = leader::alone(cx)?;
    match seed % 24 {
        1 | 7 | 11 | 19 => {
            fill_up(copy())?;
            view.mark("busy");
            view.mark("too many watches");
        }
        2 | 14 => {
            leader::seats(alone)?;
            view.mark("too many members");
        }
        3 | 15 => leader::waits(alone, ballot)?,
        4 | 16 => leader::serves(alone, ballot)?,
        0 | 6 | 12 | 18 => leader::counts(alone, ballot)?,
        20 => leader::compacts(alone)?,
        _ => {}
    }
    Ok(())
}

/// Checks that a node accepts the maximum number of requests and watches, and refuses one more.
fn fill_up(mut bench: NodeHarness) -> Result<(), String> {
    let room = WATCHES_MAX - bench.cluster.status().watches as u64;
    let mut send = |command| bench.command(command);
    let watch =
        |nth| Command::Watch { watch: FIRST + nth, target: Target::Key(Bytes::new()), from: None };
    // An existing watch may be restarted at the limit, and cancelling one frees a slot.
    (0..=room).chain([0]).map(watch).for_each(&mut send);
    send(Command::Unwatch(FIRST));
    send(watch(room));
    let request = |nth| ClientRequest {
        ticket: FIRST + nth,
        timeout_ms: 1_000,
        request: Request::KeepAlive { lease: 1 },
    };
    send(Command::Ask((0..=REQUESTS_MAX).map(request).collect()));
    let refused = bench.effects.events.iter().filter_map(|event| match event {
        Event::Answer { ticket: of, result: Err(Error::Busy) }
        | Event::Watched { watch: of, update: WatchUpdate::Ended(WatchEnd::TooMany) } => {
            Some(of - FIRST)
        }
        _ => None,
    });
    let refused: Vec<u64> = refused.take(4).collect();
    if refused != [room, REQUESTS_MAX] {
        return Err(format!(
            "a node must refuse exactly the first watch and request beyond its limits: expected \
             refusals of numbers [{room}, {REQUESTS_MAX}], found {refused:?}"
        ));
    }
    Ok(())
}

/// Returns a write whose value has `bytes` bytes.
fn put(bytes: usize) -> Request {
    let (key, value) = (Bytes::from_static(b"k"), Bytes::from(vec![0; bytes]));
    let (lease, previous, fence) = (None, None, None);
    Request::Change(registry::Command::Put { key, value, lease, previous, fence })
}

fn unless(fine: bool, why: &str) -> Result<(), String> {
    if fine { Ok(()) } else { Err(why.to_owned()) }
}
