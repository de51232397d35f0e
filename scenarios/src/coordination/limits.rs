//! A node takes as many requests and watches as `docs/protocols/cluster.md` says, and refuses the next. A copy of it is asked,
//! so that no run has to see them all answered.

use bytes::Bytes;
use quorate_core::cluster::{
    Asked, Cluster, Command, Error, Event, Message, Record, Request, WatchEnd, WatchUpdate,
};
use quorate_core::machine::{Cx, Effects, Input, Machine as _, NodeId};
use quorate_core::registry::Target;
use quorate_sim::View;

use super::Coordination;
use super::member::OURS;

const REQUESTS_MAX: u64 = 16_384;
const WATCHES_MAX: u64 = 1_024;
/// Tickets and watches from here on are nobody else's.
const FIRST: u64 = 2 * OURS;

/// What the copy refuses.
#[derive(Default)]
struct Refused(Vec<u64>);

/// Fills up a copy of a follower at which nobody waits.
pub(super) fn fill_up(
    node: usize,
    cluster: &Cluster,
    view: &View<'_, Coordination>,
) -> Result<(), String> {
    let cx = Cx { me: view.id(node), now: view.monotonic(node), wall: view.wall(node), entropy: 0 };
    let (mut copy, mut refused) = (cluster.clone(), Refused::default());
    let mut ask = |command| copy.handle(cx, Input::Command(command), &mut refused);
    let room = WATCHES_MAX - cluster.status().watches as u64;
    let watch =
        |nth| Command::Watch { watch: FIRST + nth, target: Target::Key(Bytes::new()), from: None };
    // One that is there may begin anew, and one that ends makes room.
    (0..=room).chain([0]).map(watch).for_each(&mut ask);
    ask(Command::Unwatch(FIRST));
    ask(watch(room));
    let asked = |nth| Asked {
        ticket: FIRST + nth,
        timeout_ms: 1_000,
        request: Request::KeepAlive { lease: 1 },
    };
    ask(Command::Ask((0..=REQUESTS_MAX).map(asked).collect()));
    if refused.0 != [room, REQUESTS_MAX] {
        refused.0.truncate(4);
        return Err(format!(
            "node {node} has room for {room} watches, and refuses {:?}",
            refused.0
        ));
    }
    view.mark("busy");
    view.mark("too many watches");
    Ok(())
}

impl Effects<Cluster> for Refused {
    fn persist(&mut self, _: Record) {}
    fn send(&mut self, _: NodeId, _: Message) {}
    fn send_now(&mut self, _: NodeId, _: Message) {}

    fn emit(&mut self, event: Event) {
        if let Event::Answer { ticket: of, result: Err(Error::Busy) }
        | Event::Watched { watch: of, update: WatchUpdate::Ended(WatchEnd::TooMany) } = event
        {
            self.0.push(of - FIRST);
        }
    }

    fn emit_now(&mut self, event: Event) {
        self.emit(event);
    }
}
