//! A cluster node with the part of its host that runs in the same process.

use quorate_core::cluster::{Body, Cluster, Command, Event, Message, Record, Seal};
use quorate_core::log::{self, Ballot, TimingBounds};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, NodeId, Time};
use quorate_core::registry::Level;

use crate::coordination::ranges::process::Disk;

/// Small enough for files of several pieces, and large enough to fill a long link.
pub(super) const PIECE_BYTES: u32 = 32 << 10;

/// Number of times that a leader may go back without a rejection. A follower ignores appends in a
/// few cases, such as from a leader that it does not know as a member.
const MAX_RESENDS: u32 = 2;

#[derive(Clone, Debug, Hash)]
pub(crate) enum HostCommand {
    Cluster(Command),
    /// Answered with [`HostEvent::Woken`].
    Wake,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum HostEvent {
    Cluster(Event),
    /// The seal of the records that have become durable, and the promise among them.
    Sealed {
        seal: Seal,
        promised: Ballot,
    },
    /// A seal that must be stored before its records.
    Sealing(Seal),
    Woken,
}

/// The entries that were sent to a peer on its current connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    ballot: Ballot,
    last: u64,
    resends: u32,
}

/// One run of a node.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(super) cluster: Cluster,
    /// The snapshot files and the seal as they were at boot.
    pub(super) files: Disk,
    pub(super) seal: Seal,
    /// `None` for an earlier version, which has no seals and fixed timing.
    pub(super) bounds: Option<TimingBounds>,
    /// The peers with which extensions are negotiated.
    pub(super) extended: Vec<NodeId>,
    /// Set if connections lose nothing.
    pub(super) sent: Option<SortedMap<NodeId, Sent>>,
}

impl Process {
    fn feed(&mut self, cx: Cx, input: Input<Cluster>, effects: &mut Vec<Effect<Cluster>>) {
        let cluster = &mut self.cluster;
        match &input {
            Input::Start => {
                cluster.attach_snapshot_disk(&mut std::mem::take(&mut self.files), PIECE_BYTES);
                if let Some(bounds) = self.bounds {
                    cluster.restore_seal(self.seal, true);
                    cluster.handle(cx, Input::Start, effects);
                    return cluster.handle(
                        cx,
                        Input::Command(Command::BoundTiming(bounds)),
                        effects,
                    );
                }
            }
            &Input::Link { peer, up } => {
                if up && self.extended.contains(&peer) {
                    cluster.enable_extensions(peer);
                }
                let level = Level::LATEST.number();
                cluster.handle(cx, Input::Command(Command::PeerLevel { peer, level }), effects);
                self.sent.iter_mut().for_each(|sent| _ = sent.remove(&peer));
            }
            Input::Message { from, message } => match &message.body {
                Body::Stranger | Body::Log(log::Message::Appended { matched: Err(_), .. }) => {
                    self.sent.iter_mut().for_each(|sent| _ = sent.remove(from));
                }
                Body::Log(log::Message::Extension(_)) => assert!(
                    *from == cx.me || self.extended.contains(from),
                    "an earlier version must be sent no extension"
                ),
                _ => {}
            },
            _ => {}
        }
        cluster.handle(cx, input, effects);
    }

    fn check_sent(&mut self, to: NodeId, message: &Message) {
        let (Some(sent), Body::Log(log::Message::Append { ballot, after, entries, .. })) =
            (&mut self.sent, &message.body)
        else {
            return;
        };
        if entries.is_empty() {
            return;
        }
        let before = sent.get(&to).filter(|before| before.ballot == *ballot);
        let resends = before.map_or(0, |it| it.resends + u32::from(after.index < it.last));
        assert!(resends <= MAX_RESENDS, "entries that are in flight must not be sent again");
        sent.insert(
            to,
            Sent { ballot: *ballot, last: after.index + entries.len() as u64, resends },
        );
    }
}

impl Machine for Process {
    type Message = Message;
    type Record = Record;
    type Command = HostCommand;
    type Event = HostEvent;

    fn restore(&mut self, record: Record) {
        self.cluster.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let mut effects = Vec::new();
        match input.try_cast::<Cluster>() {
            Ok(input) => self.feed(cx, input, &mut effects),
            Err(HostCommand::Cluster(it)) => self.feed(cx, Input::Command(it), &mut effects),
            Err(HostCommand::Wake) => return fx.emit_now(HostEvent::Woken),
        }
        let has_written = effects.iter().any(|effect| matches!(effect, Effect::Persist(_)));
        let seal = has_written.then(|| self.cluster.seal());
        if let Some(seal) = seal.filter(Seal::precedes_records) {
            fx.emit_now(HostEvent::Sealing(seal));
        }
        for effect in effects {
            if let Effect::Send { to, message, .. } = &effect {
                self.check_sent(*to, message);
            }
            effect.apply_with(fx, HostEvent::Cluster);
        }
        if let Some(seal) = seal {
            fx.emit(HostEvent::Sealed { seal, promised: self.cluster.log().promised() });
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.cluster.deadline()
    }

    fn check(&self) {
        self.cluster.check();
    }
}
