//! Snapshot transfer: a checkpoint's retained entries are sent page by page to a node that is
//! behind, and installed atomically. A snapshot can also be imported from a file, in which case the
//! node treats itself as the sender.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_mesh::transfer::{PAGE_BYTES, PAGE_ENTRIES};
use quorate_store::checkpoint::{
    self, Certificate, Checkpoint, LoadError, Page, Part, RETRY_MS, Snapshot, SnapshotError, covers,
};
use quorate_store::entry::Entry;
use quorate_store::hash::Hash;

use super::{Body, Disconnect, Event, Message, Node, Notice, ReadPurpose, Step};

/// Approximate log overhead per entry, in bytes.
const RECORD_BYTES: u64 = 64;

/// Takes the next page of retained entries from `lasting`. Returns their log positions and the
/// retained operations of each.
pub fn next_page<Ops: Into<Vec<u16>>>(
    lasting: &mut impl Iterator<Item = (u64, usize, Ops)>,
) -> (Vec<u64>, Vec<Vec<u16>>) {
    let (mut positions, mut operations, mut bytes) = (Vec::new(), Vec::new(), 0);
    while positions.len() < PAGE_ENTRIES::get() && bytes < PAGE_BYTES::get() {
        let Some((position, length, ops)) = lasting.next() else { break };
        positions.push(position);
        operations.push(ops.into());
        bytes += length;
    }
    (positions, operations)
}

impl Node {
    /// Starts downloading a snapshot, replacing a download in progress only if this checkpoint
    /// strictly covers it. A concurrent checkpoint has to wait: if two could replace each other,
    /// neither would ever complete.
    pub(super) fn request_snapshot(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        certificate: Certificate,
    ) {
        let marks = &certificate.checkpoint.marks;
        let pending = self.checkpoints.snapshot.as_ref().map(|it| &it.certificate.checkpoint.marks);
        if pending.is_some_and(|pending| covers(pending, marks) || !covers(marks, pending)) {
            return;
        }
        self.drop_snapshot();
        if !self.has_room(&certificate) {
            return;
        }
        let until = step.cx.now.after_ms(RETRY_MS);
        self.checkpoints.snapshot = Some(Snapshot::new(certificate, from, until));
        self.checkpoints.replies_ambiguous = false;
        self.want_page(step);
    }

    /// Returns whether a snapshot fits on disk next to the existing entries, which are deleted only
    /// after it is complete. A node that already has all covered entries, and only needs the list
    /// of retained ones, needs no extra space.
    fn has_room(&self, certificate: &Certificate) -> bool {
        let Checkpoint { bytes, entries, marks, .. } = &certificate.checkpoint;
        let needs = bytes.saturating_add(entries.saturating_mul(RECORD_BYTES));
        let holds = |room| {
            let store = self.store.as_ref().filter(|_| !self.checkpoints.retained_missing);
            needs <= room || store.is_some_and(|store| store.holds(marks))
        };
        self.full.is_none_or(holds)
    }

    /// With `Some`, stops accepting entries and limits snapshots to `room` bytes. With `None`,
    /// lifts both limits.
    pub(super) fn set_full(&mut self, step: &mut Step<'_>, room: Option<u64>) {
        let before = core::mem::replace(&mut self.full, room);
        let snapshot = self.checkpoints.snapshot.as_ref();
        if snapshot.is_some_and(|snapshot| !self.has_room(&snapshot.certificate)) {
            self.drop_snapshot();
        }
        if before.is_some() != room.is_some() {
            let open: Vec<NodeId> = self.peers.open.keys().copied().collect();
            open.iter().for_each(|peer| step.fx.send(*peer, Message::Full(room.is_some())));
        }
        if before.is_some() && before != room {
            // Peers with a different base reply with their checkpoint, whose snapshot may fit now.
            self.broadcast_base(step, None);
            self.sync_soon(step);
        }
    }

    /// Broadcasts this node's base checkpoint, so that peers with a different one reply with
    /// theirs.
    pub(super) fn broadcast_base(&self, step: &mut Step<'_>, but: Option<NodeId>) {
        self.broadcast_checkpoint_message(step, but, &checkpoint::Message::Rests(self.rests_on()));
    }

    fn want_page(&mut self, step: &mut Step<'_>) {
        let Some(snapshot) = &self.checkpoints.snapshot else { return };
        let (root, after) = (snapshot.certificate.checkpoint.root, snapshot.after());
        self.checkpoints.replies_ambiguous |= !self.checkpoints.asked.insert(snapshot.from);
        // The request reveals nothing that a crash could undo, so it need not wait for the disk.
        let want = checkpoint::Message::Want { root, after };
        step.fx.send_now(snapshot.from, Message::Checkpoint(want));
    }

    /// Abandons the snapshot download and marks its staged records as obsolete.
    fn drop_snapshot(&mut self) {
        let dropped = self.checkpoints.snapshot.take();
        self.log.obsolete.extend(dropped.into_iter().flat_map(|snapshot| snapshot.staged));
    }

    /// Abandons the snapshot download if the base checkpoint now covers it. Pruning may already
    /// have deleted entries that the snapshot lists.
    pub(super) fn drop_overtaken_snapshot(&mut self) {
        let (Some(snapshot), Some(store)) = (&self.checkpoints.snapshot, &self.store) else {
            return;
        };
        if covers(&store.rest().marks, &snapshot.certificate.checkpoint.marks) {
            self.drop_snapshot();
        }
    }

    /// Abandons the snapshot after all peers were asked without progress.
    pub(super) fn give_up_snapshot(&mut self, step: &mut Step<'_>) {
        if self.is_loading() {
            return self.end_loading(step);
        }
        let certificate = self.checkpoints.snapshot.as_ref().map(|it| it.certificate.clone());
        self.drop_snapshot();
        certificate.into_iter().for_each(|it| self.do_without_snapshot(step, it));
    }

    /// Requests the rest of a stalled snapshot from the next peer.
    pub(super) fn retry_snapshot_with_next_peer(&mut self, step: &mut Step<'_>) {
        let me = self.id();
        let Some(snapshot) = &mut self.checkpoints.snapshot else { return };
        if snapshot.from == me {
            // Peers may not have a snapshot that is imported from a file.
            return self.end_loading(step);
        }
        let after = self
            .peers
            .open
            .range((core::ops::Bound::Excluded(snapshot.from), core::ops::Bound::Unbounded));
        let next = after.chain(self.peers.open.iter()).map(|(peer, _)| *peer).next();
        snapshot.until = step.cx.now.after_ms(RETRY_MS);
        if let Some(next) = next {
            snapshot.from = next;
            self.want_page(step);
        }
    }

    /// Handles a peer's request for a snapshot page by reading its entries from the log.
    pub(super) fn serve_snapshot(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        root: Hash,
        after: Option<(u32, u64)>,
    ) {
        let Some(store) = &self.store else { return };
        let single = store.rest().single().filter(|_| !self.checkpoints.retained_missing);
        let (positions, lasting) = if single.is_some_and(|rest| rest.checkpoint.root == root) {
            next_page(&mut store.retained(after))
        } else if let Some(mut list) = self.checkpoints.retained_lists.list(&root, after) {
            next_page(&mut list)
        } else {
            return self.send_base_once(step, peer);
        };
        let mut reads = self.reads.in_progress.values().map(|(_, reading)| reading);
        if reads.any(|it| matches!(it, ReadPurpose::Snapshot { peer: to, .. } if *to == peer)) {
            return;
        }
        self.read(step, positions, ReadPurpose::Snapshot { peer, root, lasting });
    }

    /// Sends a snapshot page whose entries have been read.
    pub(super) fn send_page(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        root: Hash,
        lasting: Vec<Vec<u16>>,
        entries: &[Entry],
    ) {
        // Send nothing if an entry is damaged. The requester times out and asks another peer.
        if entries.len() == lasting.len() && self.peers.open.contains_key(&peer) {
            let entries = entries.iter().map(|entry| entry.bytes().clone()).zip(lasting).collect();
            let page = checkpoint::Message::Page(Page { root, entries });
            step.fx.send(peer, Message::Checkpoint(page));
        }
    }

    /// Handles a received snapshot page.
    pub(super) fn on_snapshot_page(&mut self, step: &mut Step<'_>, from: NodeId, page: Page) {
        let is_expected = self.expects(from, &page.root);
        // A request or a page may arrive twice. The latest request is then still unanswered.
        if is_expected && self.is_stale_page(&page) {
            return;
        }
        self.checkpoints.asked.remove(&from);
        if !is_expected {
            return;
        }
        if page.entries.is_empty() {
            return self.refuse_snapshot(step, SnapshotError::CutShort);
        }
        match self.stage_entries(step, page.entries).and_then(|()| self.install_snapshot(step)) {
            Ok(true) => {}
            Ok(false) => self.want_page(step),
            Err(error) => self.refuse_snapshot(step, error),
        }
    }

    /// Returns whether a page starts with an entry that the download already has.
    fn is_stale_page(&self, page: &Page) -> bool {
        let first = page.entries.first().and_then(|(bytes, _)| Entry::decode(bytes.clone()).ok());
        let (Some(snapshot), Some(first)) = (&self.checkpoints.snapshot, first) else {
            return false;
        };
        let (link, marks) = (first.link(), &snapshot.certificate.checkpoint.marks);
        let at = marks.binary_search_by(|mark| mark.author.cmp(&link.author));
        at.is_ok_and(|at| Some((at as u32, link.seq)) <= snapshot.after())
    }

    /// Handles one part of a snapshot that is imported from a file.
    pub(super) fn load(&mut self, step: &mut Step<'_>, ticket: u64, part: Part) {
        let result = match part {
            Part::Of(certificate) => self.begin_loading(step, certificate),
            Part::Page(page) => self.load_page(step, page),
            Part::End => {
                self.end_loading(step);
                Ok((0, 0))
            }
        };
        step.fx.emit(Event::Loaded { ticket, result });
    }

    fn begin_loading(
        &mut self,
        step: &mut Step<'_>,
        certificate: Certificate,
    ) -> Result<(u64, u64), LoadError> {
        let checkpoint = &certificate.checkpoint;
        let store = self.store.as_ref().filter(|store| store.id() == checkpoint.store);
        let store = store.ok_or(LoadError::OtherStore(checkpoint.store))?;
        if covers(&store.rest().marks, &checkpoint.marks) && !self.checkpoints.retained_missing {
            return Err(LoadError::NothingNew);
        }
        if !checkpoint.is_well_formed() || !certificate.is_signed(self.config.verify) {
            return Err(LoadError::Damaged);
        }
        if self.is_loading() {
            return Err(LoadError::Busy);
        }
        self.compare_own_chain(step, &certificate);
        self.drop_snapshot();
        let (me, until) = (self.id(), step.cx.now.after_ms(RETRY_MS));
        self.checkpoints.snapshot = Some(Snapshot::new(certificate, me, until));
        self.load_entries(step, Vec::new())
    }

    fn load_page(&mut self, step: &mut Step<'_>, page: Page) -> Result<(u64, u64), LoadError> {
        if !self.is_loading() {
            return Err(LoadError::Overtaken);
        }
        if !self.expects(self.id(), &page.root) {
            self.end_loading(step);
            return Err(LoadError::Damaged);
        }
        self.load_entries(step, page.entries)
    }

    /// Returns whether a snapshot is being imported from a file.
    fn is_loading(&self) -> bool {
        self.checkpoints.snapshot.as_ref().is_some_and(|snapshot| snapshot.from == self.id())
    }

    /// Ends an import, discarding it if it is incomplete, and asks the peers for their base
    /// checkpoints again.
    fn end_loading(&mut self, step: &mut Step<'_>) {
        if self.is_loading() {
            self.drop_snapshot();
            self.broadcast_base(step, None);
        }
    }

    /// Adds the next entries of an imported snapshot. Returns the number of entries loaded so far
    /// and the total.
    fn load_entries(
        &mut self,
        step: &mut Step<'_>,
        entries: Vec<(Bytes, Vec<u16>)>,
    ) -> Result<(u64, u64), LoadError> {
        let taken = self.stage_entries(step, entries);
        let progress = self.checkpoints.snapshot.as_ref().map(Snapshot::progress);
        if let Err(error) = taken.and_then(|()| self.install_snapshot(step)) {
            self.end_loading(step);
            return Err(LoadError::Bad(error));
        }
        Ok(progress.unwrap_or_default())
    }

    /// Returns whether the next page of the snapshot with this root is expected from `from`.
    fn expects(&self, from: NodeId, root: &Hash) -> bool {
        let snapshot = self.checkpoints.snapshot.as_ref();
        snapshot.is_some_and(|it| it.from == from && it.certificate.checkpoint.root == *root)
    }

    /// Verifies and installs the snapshot if it is complete. Returns whether it was installed.
    fn install_snapshot(&mut self, step: &mut Step<'_>) -> Result<bool, SnapshotError> {
        let (Some(snapshot), Some(store)) = (&mut self.checkpoints.snapshot, &self.store) else {
            return Ok(false);
        };
        (snapshot.until, snapshot.unanswered) = (step.cx.now.after_ms(RETRY_MS), 0);
        if !snapshot.is_whole() {
            return Ok(false);
        }
        snapshot.check(store.founding().founder)?;
        if store.distrusts_signers(&snapshot.certificate, snapshot.retained()) {
            return Err(SnapshotError::OmitsMembers);
        }
        let Some(snapshot) = self.checkpoints.snapshot.take() else { return Ok(false) };
        let from = snapshot.from;
        let (certificate, retained) = snapshot.into_parts();
        let entries = retained.len() as u64;
        self.apply_checkpoint(step, certificate, Some(retained));
        step.notice(Notice::SnapshotTaken { from, entries });
        Ok(true)
    }

    /// Stages a page's entries in the log. They are not trusted until the whole snapshot is
    /// verified.
    fn stage_entries(
        &mut self,
        step: &mut Step<'_>,
        entries: Vec<(Bytes, Vec<u16>)>,
    ) -> Result<(), SnapshotError> {
        for (bytes, lasting) in entries {
            let entry = Entry::decode(bytes).map_err(|_| SnapshotError::Malformed)?;
            let link = entry.link();
            let store = self.store.as_ref();
            let existing = store.and_then(|s| s.position_of(&link.author, link.seq, &link.hash));
            let position = existing.unwrap_or(self.log.logged);
            let Some(snapshot) = &mut self.checkpoints.snapshot else { break };
            snapshot.take(&entry, &lasting, position, self.config.verify)?;
            bug!(dropped_snapshots_take_what_was_held => snapshot.staged.extend(existing));
            if existing.is_none() {
                snapshot.staged.push(position);
                let position = self.next_position();
                self.persist(step, position, Body::Lasting(entry.bytes().clone()));
            }
        }
        Ok(())
    }

    fn refuse_snapshot(&mut self, step: &mut Step<'_>, error: SnapshotError) {
        let Some(from) = self.checkpoints.snapshot.as_ref().map(|snapshot| snapshot.from) else {
            return;
        };
        self.drop_snapshot();
        step.notice(Notice::SnapshotRefused { from, error });
        let is_incomplete = matches!(error, SnapshotError::CutShort | SnapshotError::Silent);
        self.counters.invalid_snapshots +=
            u64::from(!is_incomplete && !self.checkpoints.replies_ambiguous);
        // A late reply to an earlier request may have caused a gap, which is not the peer's fault.
        if self.checkpoints.replies_ambiguous {
            return self.broadcast_base(step, None);
        }
        self.disconnect(step, from, Disconnect::Malformed);
        self.broadcast_base(step, Some(from));
    }

    /// Returns whether a snapshot is being received. If so, the current entries may be replaced at
    /// any moment.
    #[must_use]
    pub fn awaits_snapshot(&self) -> bool {
        self.checkpoints.snapshot.is_some()
    }
}
