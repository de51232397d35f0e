//! Decides what happens to a standby whose disk is short of space.
//!
//! - The primary *sets aside* one that cannot hold the volume: the replication protocol is told that its
//!   link is down, so it leaves and returns exactly as a dead one does.
//! - One that could hold the volume, but not beside its outdated contents, discards those.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::{Input, NodeId, Time};
use quorate_replication::local::ReplicaCommand;
use quorate_replication::{History, InSync, Record};

use super::{Closing, Io, Replica};
use crate::disk::Error;
use crate::job::{Snapshot, Spare, Work};
use crate::log::Entry;
use crate::message::{Message, Request, Response};

/// The room that a standby needs beyond what the volume uses, in bytes. It covers the writes until the
/// next report. One that was set aside needs twice as much.
const MARGIN_BYTES: u64 = 64 << 20;
quorate_machine::limit!(MARGIN_BYTES: u64, 0..=4_096);
/// Time for which a member must lack room before it is set aside, in milliseconds. A disk that is being
/// written reports too little for a moment.
const DOUBT_MS: u64 = 1_500;
/// Minimum time for which a standby is set aside unless writes need it, in milliseconds.
const ASIDE_MS: u64 = 5_000;
/// Time after a transfer has stopped for lack of space in which no other begins, in milliseconds.
const PAUSE_MS: u64 = 1_500;

#[derive(Clone, Debug, Default)]
pub(super) struct Rooms {
    /// The size that the image of each connected replica can reach.
    pub(super) of_peers: BTreeMap<NodeId, u64>,
    /// What this replica has last told them.
    pub(super) own: Option<u64>,
    /// When each standby was set aside. Invariant: each is in `of_peers`.
    aside: BTreeMap<NodeId, Time>,
    /// Since when each member has lacked room. Invariant: each is in `of_peers`.
    doubted: BTreeMap<NodeId, Time>,
    /// The standbys whose rooms this primary has considered. Invariant: each is in `of_peers`.
    judged: Vec<NodeId>,
    /// The ID of the transfer that each of the others has requested.
    waiting: BTreeMap<NodeId, u64>,
    /// That of the smallest member which writes need.
    pub(super) needed_spare: Option<Spare>,
    /// The member whose room is the volume's limit, unless this replica's is.
    limiting: Option<NodeId>,
    /// The number of transfers that have stopped for lack of space since the image was last whole.
    refusals: u32,
    /// The source of the last of them, and the end of the pause. Invariant: `refusals` is then not zero.
    paused: Option<(NodeId, Time)>,
}

impl Rooms {
    pub(super) fn on_link(&mut self, peer: NodeId, up: bool) {
        self.aside.remove(&peer);
        self.doubted.remove(&peer);
        self.judged.retain(|judged| *judged != peer);
        self.waiting.remove(&peer);
        self.paused.take_if(|(source, _)| *source == peer);
        if !up {
            self.of_peers.remove(&peer);
        }
    }

    pub(super) fn on_refused(&mut self, source: NodeId, now: Time) {
        self.refusals = self.refusals.saturating_add(1);
        self.paused = Some((source, now.after_ms(PAUSE_MS)));
    }

    pub(super) fn on_whole(&mut self) {
        self.refusals = 0;
        self.paused = None;
    }

    /// Returns the source of the transfer that has just stopped for lack of space.
    pub(super) fn paused_source(&self, now: Time) -> Option<NodeId> {
        self.paused.filter(|(_, until)| now < *until).map(|(source, _)| source)
    }

    pub(super) fn check_invariants(&self) {
        invariant!(
            self.aside
                .keys()
                .chain(self.doubted.keys())
                .chain(&self.judged)
                .all(|peer| self.of_peers.contains_key(peer)),
            "only a connected standby is set aside"
        );
        invariant!(self.paused.is_none() || self.refusals > 0, "a pause follows a refusal");
    }
}

/// What the primary expects of a standby's room. The sizes are in bytes.
#[derive(Clone, Copy, Debug)]
struct Demand {
    used: u64,
    /// What the volume could hold on the best of the replicas that a write needs.
    best: u64,
    /// Whether too few members are connected for a write.
    is_short: bool,
}

impl Demand {
    /// Returns whether `room` is about the best. Equal disks never report quite the same, and a replica
    /// is worth more than the difference.
    fn is_about_best(&self, room: u64) -> bool {
        room >= self.best - self.best / 16
    }

    fn is_needed(&self, room: u64) -> bool {
        self.is_short && room >= self.used
    }

    fn may_stay(&self, room: u64) -> bool {
        room >= self.best - self.best / 8
            || room >= self.used.saturating_add(MARGIN_BYTES::get())
            || self.is_needed(room)
    }

    fn may_return(&self, room: u64) -> bool {
        self.is_about_best(room) || room >= self.used.saturating_add(2 * MARGIN_BYTES::get())
    }
}

impl Replica {
    /// Tells the other replicas that this one's image can reach the size `own`. On the primary, whose
    /// volume takes `used`, it also decides which standbys are set aside. Returns the size that the
    /// replicas which a write needs can reach. All are in bytes.
    pub fn share_room(&mut self, io: &mut Io<'_>, own: u64, used: u64) -> Result<u64, Error> {
        self.rooms.own = Some(own);
        let copy = self.machine.replication();
        let linked = copy.peers().chain(self.rooms.aside.keys());
        linked.for_each(|peer| io.send(*peer, Message::Room(own)));

        // The connected members, those with the most room first.
        let members = copy.registered().in_sync.iter().flat_map(|set| &set.members);
        let room_of = |member: &NodeId| Some((*self.rooms.of_peers.get(member)?, *member));
        let mut members: Vec<(u64, NodeId)> = members.filter_map(room_of).collect();
        members.sort_unstable_by(|left, right| right.cmp(left));

        let wanted = copy.required_copies().saturating_sub(1);
        let needed = &members[..wanted.min(members.len())];
        let best = needed.last().map_or(own, |(room, _)| own.min(*room));
        let demand = Demand { used, best, is_short: needed.len() < wanted };
        self.sort_standbys(io, demand, &members, needed.len())?;
        for (peer, id) in core::mem::take(&mut self.rooms.waiting) {
            self.on_request(io, peer, id, Request::Open);
        }

        // A replacement may use some of the reserve that a room leaves out.
        self.rooms.needed_spare = needed.last().map(|(room, node)| Spare {
            node: *node,
            bytes: room.saturating_sub(used).saturating_add(MARGIN_BYTES::get()),
        });

        if members.iter().any(|(_, member)| self.rooms.aside.contains_key(member)) {
            self.step(io, Input::Command(ReplicaCommand::Shrink))?;
        }

        // A member with far less room does not limit the program. It leaves before it is outgrown.
        let smallest = members.iter().rfind(|(room, _)| *room < own && demand.is_about_best(*room));
        self.rooms.limiting = smallest.map(|(_, member)| *member);
        self.settle(io).map(|()| smallest.map_or(own, |(room, _)| *room))
    }

    /// Sets standbys aside, and lets them return. Writes depend on the first `needed` of `members`.
    fn sort_standbys(
        &mut self,
        io: &mut Io<'_>,
        demand: Demand,
        members: &[(u64, NodeId)],
        needed: usize,
    ) -> Result<(), Error> {
        let is_primary = self.machine.replication().writes_under().is_some();
        let now = io.cx.now;
        let doubted = core::mem::take(&mut self.rooms.doubted);

        for (peer, room) in self.rooms.of_peers.clone() {
            let since = self.rooms.aside.get(&peer).copied();
            let up = match since {
                _ if !is_primary || members[..needed].contains(&(room, peer)) => true,
                None if demand.may_stay(room) => true,
                None if members.contains(&(room, peer)) => {
                    let since = doubted.get(&peer).copied().unwrap_or(now);
                    self.rooms.doubted.insert(peer, since);
                    now < since.after_ms(DOUBT_MS)
                }
                None => false,
                Some(_) if demand.is_needed(room) => true,
                Some(since) => since.after_ms(ASIDE_MS) <= now && demand.may_return(room),
            };

            match (since, up) {
                (None, false) => _ = self.rooms.aside.insert(peer, now),
                (Some(_), true) => _ = self.rooms.aside.remove(&peer),
                _ => continue,
            }
            self.step(io, Input::Link { peer, up })?;
        }

        self.rooms.judged = self.rooms.of_peers.keys().copied().filter(|_| is_primary).collect();
        Ok(())
    }

    /// Handles a request of a transfer. A standby that cannot hold the volume would only fill its disk with a
    /// part of it, so one outside the in-sync set gets nothing before its room is known.
    pub(super) fn on_request(&mut self, io: &mut Io<'_>, from: NodeId, id: u64, request: Request) {
        let copy = self.machine.replication();
        let is_outside = copy.writes_under().is_some()
            && copy.peers().any(|peer| *peer == from)
            && copy.registered().in_sync.as_ref().is_some_and(|set| !set.members.contains(&from));
        let is_unknown = is_outside && !self.rooms.judged.contains(&from);

        if request == Request::Open {
            self.rooms.waiting.remove(&from);
            self.snapshots.retain(|it| !matches!(it, Snapshot::Peer(of, ..) if *of == from));
        }

        let failed = Message::Response(id, Response::Failed);
        match request {
            Request::Close => io.start(Work::Request(from, id, request)),
            _ if self.rooms.aside.contains_key(&from) => io.send(from, failed),
            Request::Open if !self.exists() => io.send(from, failed),
            Request::Open if is_unknown => _ = self.rooms.waiting.insert(from, id),
            Request::Open => self.snapshots.push(Snapshot::Peer(from, id, History::default())),
            request => io.start(Work::Request(from, id, request)),
        }
    }

    /// Returns the standbys that this primary excludes from replication, because they lack space.
    pub fn set_aside(&self) -> impl Iterator<Item = NodeId> {
        self.rooms.aside.keys().copied()
    }

    /// Returns the member whose disk limits the volume, unless this replica's does.
    #[must_use]
    pub fn limiting_peer(&self) -> Option<NodeId> {
        self.rooms.limiting
    }

    /// Returns whether this replica could not catch up for lack of space, and has not since.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.rooms.refusals > 0
    }

    /// Gives up the contents of a replica that [lacks room](Self::lacks_room), if they are outdated and
    /// the primary has just offered newer ones. `current` must be from a linearizable read.
    ///
    /// # Errors
    ///
    /// [`Error::Discarded`] if it has done so. The replica is empty and lost when it is opened again.
    pub fn discard_if_outdated(&mut self, io: &mut Io<'_>, current: &InSync) -> Result<(), Error> {
        let copy = self.machine.replication();
        let mut sets = copy.registered().in_sync.iter().chain([current]);
        let is_member = sets.any(|set| set.members.contains(&io.cx.me));
        bug!(member_discards_its_contents => let is_member = false);
        let is_offered = self.rooms.paused_source(io.cx.now) == Some(current.primary)
            && current.token == copy.promised();
        // A primary does not ask a second time if it knows that discarding would not be enough.
        let is_repeated = self.rooms.refusals >= 2;

        let is_busy = copy.is_leading() || self.closing != Closing::No;
        if is_member || !is_offered || !is_repeated || is_busy {
            return Ok(());
        }

        self.log.append(io.disk, &Entry { record: Record::Lost, adopts_image: true })?;
        self.log.begin_sync().run(io.disk)?;
        Err(Error::Discarded)
    }
}
