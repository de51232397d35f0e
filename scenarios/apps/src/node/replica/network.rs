//! The connections between open replicas, and the transfer of pages.

use bytes::Bytes;
use quorate_core::machine::{Input, NodeId, Time};
use quorate_core::replication::local::ReplicaCommand;
use quorate_core::replication::{Change, Command, History};

use super::file::Job;
use super::interface::{DatabaseEvent, DatabaseMessage, Held};
use super::{Output, SimulatedDatabase};
use crate::node::disk::pages::{Delta, Sums, page_sum, total};

/// Interval at which a replica dials the peers to which it is not connected, in milliseconds.
const DIAL_INTERVAL_MS: u64 = 500;
/// Time after which a transfer with a lost message fails, in milliseconds.
const TRANSFER_TIMEOUT_MS: u64 = 2_000;

/// A transfer of pages to this node.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    id: u64,
    from: NodeId,
    pub(super) ticket: u64,
    pub(super) is_standby: bool,
    pub(super) deadline: Time,
    header: Option<(History, usize)>,
    /// The checksums that were sent with the request.
    sums: Sums,
    pages: Delta,
}

impl SimulatedDatabase {
    fn send(&mut self, to: NodeId, message: DatabaseMessage) {
        self.outputs.push(Output::Send(to, message));
    }

    fn admits(&self, peer: NodeId) -> bool {
        // A replica that has failed connects only once it has read its file.
        let Some(open) = self.open.as_ref().filter(|it| !self.has_failed || it.file_status.read)
        else {
            return false;
        };
        let set = open.machine.replication().registered().in_sync.as_ref();
        self.peers.contains(&peer) || set.is_some_and(|set| set.members.contains(&peer))
    }

    fn disconnect(&mut self, peer: NodeId) {
        if self.open.as_mut().is_some_and(|open| open.links.remove(&peer).is_some()) {
            self.step_machine(Input::Link { peer, up: false });
        }
    }

    pub(super) fn maintain_connections(&mut self) {
        let now = self.cx.now;
        let Some(open) = self.open.as_mut().filter(|open| open.dial_at <= now) else { return };
        open.dial_at = now.after_ms(DIAL_INTERVAL_MS);
        let session = open.session;
        for peer in self.reachable.clone() {
            match (self.admits(peer), self.replica().links.contains_key(&peer)) {
                (true, false) => {
                    self.send(peer, DatabaseMessage::Hello { session, wants_reply: true });
                }
                (false, true) => {
                    self.disconnect(peer);
                    self.send(peer, DatabaseMessage::Goodbye);
                }
                _ => {}
            }
        }
    }

    pub(super) fn on_link(&mut self, peer: NodeId, up: bool) {
        self.disconnect(peer);
        if up {
            self.reachable.insert(peer);
            return;
        }
        self.reachable.remove(&peer);
        if self.transfer.as_ref().is_some_and(|transfer| transfer.from == peer) {
            self.end_transfer(None);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, message: DatabaseMessage) {
        let link = self.open.as_ref().and_then(|open| open.links.get(&from).copied());
        let awaited = self.transfer.as_ref().map(|transfer| transfer.id);
        match message {
            DatabaseMessage::Copy { session, message } if link == Some(session) => {
                self.step_machine(Input::Message { from, message });
            }
            DatabaseMessage::Copy { .. } if !self.admits(from) => {
                self.send(from, DatabaseMessage::Goodbye);
            }
            // The peer's session is not the connected one, so dial again.
            DatabaseMessage::Copy { .. } | DatabaseMessage::Goodbye => self.disconnect(from),
            DatabaseMessage::Hello { session, wants_reply } if self.admits(from) => {
                if wants_reply {
                    let session = self.replica().session;
                    let hello = DatabaseMessage::Hello { session, wants_reply: false };
                    self.outputs.push(Output::SendNow(from, hello));
                }
                if wants_reply || link != Some(session) {
                    self.disconnect(from);
                    self.replica().links.insert(from, session);
                    self.step_machine(Input::Link { peer: from, up: true });
                }
            }
            DatabaseMessage::PageRequest { transfer, sums, is_standby } => {
                if self.admits(from) || is_standby && self.open.is_some() {
                    self.replica().jobs.push_back(Job::Serve { to: from, transfer, sums });
                } else {
                    self.send_pages(from, transfer, None);
                }
            }
            DatabaseMessage::PageHeader { transfer, header } if awaited == Some(transfer) => {
                match header {
                    None => self.end_transfer(None),
                    header => self.receive(|transfer| transfer.header = header),
                }
            }
            DatabaseMessage::Page { transfer, index, page } if awaited == Some(transfer) => {
                self.receive(|transfer| drop(transfer.pages.insert(index, page)));
            }
            DatabaseMessage::Hello { .. }
            | DatabaseMessage::PageHeader { .. }
            | DatabaseMessage::Page { .. }
            | DatabaseMessage::Durable(_) => {}
        }
    }

    /// Starts the fetch that the state machine has requested, once the previous one has ended.
    pub(super) fn start_fetch(&mut self) {
        if let Some(open) = self.open.as_mut().filter(|open| !open.is_fetching)
            && let Some((ticket, from)) = open.progress.fetch
            && open.last_fetch.replace((ticket, from)) != Some((ticket, from))
        {
            open.is_fetching = true;
            open.jobs.push_back(Job::Fetch { ticket, from });
        }
    }

    pub(super) fn request_pages(&mut self, ticket: u64, from: NodeId, is_standby: bool) {
        self.end_transfer(None);
        self.counters.transfers += 1;
        let (id, deadline) = (self.disk.rng.next_u64(), self.cx.now.after_ms(TRANSFER_TIMEOUT_MS));
        let (header, pages, sums) = (None, Delta::new(), self.disk.sums());
        self.transfer =
            Some(Transfer { id, from, ticket, is_standby, deadline, header, sums, pages });
        self.send(from, DatabaseMessage::PageRequest { transfer: id, sums, is_standby });
    }

    pub(super) fn send_pages(
        &mut self,
        to: NodeId,
        transfer: u64,
        found: Option<(Delta, History)>,
    ) {
        let header = found.as_ref().map(|(pages, history)| (history.clone(), pages.len()));
        self.send(to, DatabaseMessage::PageHeader { transfer, header });
        for (index, page) in found.into_iter().flat_map(|(pages, _)| pages) {
            self.send(to, DatabaseMessage::Page { transfer, index, page });
        }
    }

    fn receive(&mut self, add: impl FnOnce(&mut Transfer)) {
        let transfer = self.transfer.as_mut().expect("the transfer is awaited");
        add(transfer);
        let received = transfer.pages.len();
        if let Some((history, _)) = transfer.header.take_if(|(_, count)| *count == received) {
            // Unlike a stream, the simulated network can mix the answers to a duplicated request.
            let mut sums = transfer.sums;
            transfer.pages.iter().for_each(|(index, page)| sums[*index] = page_sum(page));
            let is_whole = total(&sums) == history.stand().position.checksum;
            self.end_transfer(is_whole.then_some(history));
        }
    }

    /// Ends the transfer, if there is one. If it is complete, its pages lead to `history`.
    pub(super) fn end_transfer(&mut self, history: Option<History>) {
        let Some(Transfer { ticket, is_standby, pages, .. }) = self.transfer.take() else { return };
        let to = history.as_ref().map(|history| history.stand().position);
        if let Some(to) = to {
            self.disk.store_fetched(to.checksum, to.txid, pages);
        }
        if is_standby {
            let result = to.ok_or_else(|| "the transfer of pages has failed".to_owned());
            self.emit(DatabaseEvent::Fetched { ticket, result });
        } else {
            let session = self.replica().session;
            self.hold(Held::Fetched(session, ticket, history));
        }
    }

    pub(super) fn on_fetched(&mut self, ticket: u64, history: Option<History>) {
        self.replica().is_fetching = false;
        let found = history.map(|it| (Change { stand: it.stand(), body: Bytes::new() }, it));
        self.submit(ReplicaCommand::Copy(Command::Fetched { ticket, found }));
    }
}
