//! Catching up: a replica compares its tree with a view of the source's, and fetches what differs.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, Time};
use quorate_replication::History;

use super::view::Reader;
use super::{Store, sync_image};
use crate::batch::Batch;
use crate::disk::{Disk, Error, File};
use crate::job::Report;
use crate::message::{Message, Request, Response};
use crate::patch::Patch;
use crate::tree::{LEAF_BLOCKS, Leaf, children, differences, leaf_of};

/// Maximum number of unanswered requests. A response has up to 2 MiB.
const MAX_REQUESTS: usize = 8;
quorate_machine::limit!(MAX_REQUESTS: usize, 1..=2);
/// Time without a request after which a source closes its view, in milliseconds.
const IDLE_MS: u64 = 600_000;
/// The number of leaves in the largest volume.
const LEAVES: u32 = u32::MAX / LEAF_BLOCKS + 1;

/// A transfer of which this replica is the source.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    id: u64,
    idle_since: Option<Time>,
}

/// A part of the tree in which the replicas differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Group(u32),
    Leaf(u32),
}

#[derive(Clone, Debug)]
pub(super) struct Incoming {
    source: NodeId,
    id: u64,
    /// Whether the replica is outside the in-sync set.
    is_outdated: bool,
    /// The history of the source's view, once it is open.
    history: Option<History>,
    queued: VecDeque<Part>,
    requested: BTreeSet<Part>,
    batch: Batch,
}

impl Incoming {
    fn send(&self, request: Request) -> Report {
        Report::Send(self.source, Message::Request(self.id, request))
    }
}

impl Store {
    pub(super) fn begin_sending(
        &mut self,
        disk: &mut dyn Disk,
        peer: NodeId,
        id: u64,
        point: u64,
        history: History,
    ) -> Result<Report, Error> {
        self.open_reader(disk, Reader::Peer(peer), point)?;
        self.outgoing.insert(peer, Outgoing { id, idle_since: None });
        let groups = self.views[&Reader::Peer(peer)].totals.groups();
        Ok(Report::Send(peer, Message::Response(id, Response::Opened(history, groups))))
    }

    pub(super) fn end_sending(&mut self, peer: NodeId) {
        self.outgoing.remove(&peer);
        self.views.remove(&Reader::Peer(peer));
    }

    /// Closes the views of peers whose last request was lost. They would keep the history for ever.
    pub(super) fn expire_transfers(&mut self, now: Time) {
        let mut expired = Vec::new();
        for (peer, outgoing) in &mut self.outgoing {
            if outgoing.idle_since.get_or_insert(now).after_ms(IDLE_MS) <= now {
                expired.push(*peer);
            }
        }
        expired.into_iter().for_each(|peer| self.end_sending(peer));
    }

    pub(super) fn serve(
        &mut self,
        disk: &mut dyn Disk,
        peer: NodeId,
        id: u64,
        request: Request,
        reports: &mut Vec<Report>,
    ) -> Result<(), Error> {
        let outgoing = self.outgoing.get_mut(&peer).filter(|outgoing| outgoing.id == id);
        let view = outgoing.map(|outgoing| {
            outgoing.idle_since = None;
            &self.views[&Reader::Peer(peer)]
        });

        let response = match (request, view) {
            (Request::Close, None) => return Ok(()),
            (Request::Close, Some(_)) => {
                self.end_sending(peer);
                return Ok(());
            }
            (Request::Totals(group), Some(view)) if group < LEAVES / LEAF_BLOCKS => {
                Response::Totals(group, view.totals.in_group(group))
            }
            (Request::Blocks(leaf, sums), Some(view))
                if leaf < LEAVES
                    && let Some(sums) = Leaf::decode(&sums) =>
            {
                // A damaged block is sent with the checksum that it should have, and both replicas
                // repair it. Refusing would leave a volume with one bad block without replicas.
                let patch = self.difference(disk, view, leaf, &sums)?;
                report_damage(&patch, reports);
                Response::Blocks(leaf, patch.bytes().clone())
            }
            _ => Response::Failed,
        };

        reports.push(Report::Send(peer, Message::Response(id, response)));
        Ok(())
    }

    pub(super) fn begin_receiving(&mut self, source: NodeId, id: u64, is_outdated: bool) -> Report {
        assert!(self.incoming.is_none(), "the previous transfer has ended");
        let incoming = Incoming {
            source,
            id,
            is_outdated,
            history: None,
            queued: VecDeque::new(),
            requested: BTreeSet::new(),
            batch: Batch::default(),
        };
        self.incoming.insert(incoming).send(Request::Open)
    }

    pub(super) fn abandon(
        &mut self,
        disk: &mut dyn Disk,
        reports: &mut Vec<Report>,
    ) -> Result<(), Error> {
        let Some(incoming) = self.incoming.take() else { return Ok(()) };
        reports.push(incoming.send(Request::Close));
        self.apply(disk, &incoming.batch)
    }

    pub(super) fn receive(
        &mut self,
        disk: &mut dyn Disk,
        peer: NodeId,
        id: u64,
        response: Response,
        reports: &mut Vec<Report>,
    ) -> Result<(), Error> {
        let is_ours = |incoming: &mut Incoming| (incoming.source, incoming.id) == (peer, id);
        let Some(mut incoming) = self.incoming.take_if(is_ours) else { return Ok(()) };
        let is_valid = match self.accept(disk, &mut incoming, response, reports) {
            Err(error @ Error::NoRoom { .. }) => {
                reports.extend([incoming.send(Request::Close), Report::Replaced(id, Err(error))]);
                return Ok(());
            }
            accepted => accepted?,
        };

        while is_valid
            && incoming.requested.len() < MAX_REQUESTS::get()
            && let Some(part) = incoming.queued.pop_front()
        {
            incoming.requested.insert(part);
            reports.push(incoming.send(match part {
                Part::Group(group) => Request::Totals(group),
                Part::Leaf(leaf) => {
                    Request::Blocks(leaf, Bytes::copy_from_slice(self.leaf(disk, leaf)?.encode()))
                }
            }));
        }

        let is_over = !is_valid || incoming.history.is_some() && incoming.requested.is_empty();
        let history = incoming.history.clone();
        self.incoming = Some(incoming);
        if !is_over {
            return Ok(());
        }

        // The result counts only if the whole image has the root that the source has announced.
        self.abandon(disk, reports)?;
        sync_received(disk)?;
        let result = match history.filter(|it| it.stand().position.checksum == self.totals.root()) {
            Some(history) => Ok((self.totals.clone(), Some(history))),
            None => Err(Error::Damaged(File::Image)),
        };
        reports.push(Report::Replaced(id, result));
        Ok(())
    }

    /// Returns whether the transfer can go on. A repeated response is ignored.
    fn accept(
        &mut self,
        disk: &mut dyn Disk,
        incoming: &mut Incoming,
        response: Response,
        reports: &mut Vec<Report>,
    ) -> Result<bool, Error> {
        match response {
            Response::Opened(history, groups) if incoming.history.is_none() => {
                let differing = differences(&self.totals.groups(), &groups);
                incoming.queued.extend(differing.into_iter().map(Part::Group));
                incoming.history = Some(history);
                return Ok(groups.keys().all(|group| *group < LEAVES / LEAF_BLOCKS));
            }
            Response::Totals(group, totals) if incoming.requested.remove(&Part::Group(group)) => {
                // Depth first, so that the queue stays short.
                for leaf in differences(&self.totals.in_group(group), &totals).into_iter().rev() {
                    incoming.queued.push_front(Part::Leaf(leaf));
                }
                return Ok(totals.keys().all(|leaf| children(group).contains(leaf)));
            }
            Response::Blocks(leaf, bytes) if incoming.requested.remove(&Part::Leaf(leaf)) => {
                let is_inside = |patch: &Patch| patch.blocks().all(|it| leaf_of(it.0) == leaf);
                let Some(patch) = Patch::decode(bytes).filter(is_inside) else { return Ok(false) };
                let collected = incoming.batch.leaves.values().map(|leaf| leaf.blocks.len());
                let blocks = collected.sum::<usize>() + patch.blocks().count();
                self.make_room_to_receive(disk, blocks, incoming.is_outdated)?;

                report_damage(&patch, reports);
                self.collect(disk, &mut incoming.batch, leaf, &patch)?;
            }
            Response::Failed => return Ok(false),
            _ => {}
        }
        Ok(true)
    }
}

fn report_damage(patch: &Patch, reports: &mut Vec<Report>) {
    let damaged: Vec<u32> = patch.damaged().collect();
    if !damaged.is_empty() {
        reports.push(Report::Suspects(damaged));
    }
}

/// A replica that has caught up joins the in-sync set, and its log does not have what it received.
fn sync_received(disk: &mut dyn Disk) -> Result<(), Error> {
    bug!(received_image_is_not_synced => return Ok(()));
    sync_image(disk)
}
