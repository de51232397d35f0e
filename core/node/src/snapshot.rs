//! Snapshots: what lasts of a checkpoint goes to who is behind, a page at a time, and is taken up at once or not at
//! all. It may as well come by hand, out of a file: then this node is the one that sends it to itself.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_mesh::transfer::{PAGE_BYTES, PAGE_ENTRIES};
use quorate_store::checkpoint::{
    self, Certificate, Checkpoint, LoadError, Page, Part, RETRY_MS, Snapshot, SnapshotError, covers,
};
use quorate_store::entry::Entry;
use quorate_store::hash::Hash;

use super::{Body, Disconnect, Event, Message, Node, Notice, Reading, Step};

/// What a log takes of an entry besides its own bytes, in bytes, roughly.
const RECORD_BYTES: u64 = 64;

/// The next of the entries that last, as many as make a page: where in the log they are, and which operations of
/// each last.
pub fn next_page<Ops: Into<Vec<u16>>>(
    lasting: &mut impl Iterator<Item = (u64, usize, Ops)>,
) -> (Vec<u64>, Vec<Vec<u16>>) {
    let (mut positions, mut operations, mut bytes) = (Vec::new(), Vec::new(), 0);
    while positions.len() < PAGE_ENTRIES && bytes < PAGE_BYTES {
        let Some((position, length, ops)) = lasting.next() else { break };
        positions.push(position);
        operations.push(ops.into());
        bytes += length;
    }
    (positions, operations)
}

impl Node {
    /// Asks for a snapshot, unless one is on its way that this does not cover. What is neither older nor newer
    /// has its turn after that: taking each other's place, none of them would ever be whole.
    pub(super) fn ask_snapshot(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        certificate: Certificate,
    ) {
        let marks = &certificate.checkpoint.marks;
        let known = self.checkpoints.snapshot.as_ref().map(|it| &it.certificate.checkpoint.marks);
        if known.is_some_and(|known| covers(known, marks) || !covers(marks, known)) {
            return;
        }
        self.drop_snapshot();
        if !self.has_room(&certificate) {
            return;
        }
        let until = step.cx.now.after_ms(RETRY_MS);
        self.checkpoints.snapshot = Some(Snapshot::new(certificate, from, until));
        self.checkpoints.mixed = false;
        self.want_page(step);
    }

    /// Whether there is room for a snapshot beside what is held: until all of it is here, nothing goes. Who
    /// holds all that it settles, and cannot tell what lasts, writes nothing of it down.
    fn has_room(&self, certificate: &Certificate) -> bool {
        let Checkpoint { bytes, entries, marks, .. } = &certificate.checkpoint;
        let needs = bytes.saturating_add(entries.saturating_mul(RECORD_BYTES));
        let holds = |room| {
            let store = self.store.as_ref().filter(|_| !self.checkpoints.lacking);
            needs <= room || store.is_some_and(|store| store.holds(marks))
        };
        self.full.is_none_or(holds)
    }

    /// Takes no further entries, and snapshots of no more than `room`; or everything again.
    pub(super) fn fill(&mut self, step: &mut Step<'_>, room: Option<u64>) {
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
            // Whoever rests on something else answers with that: perhaps it fits now.
            self.ask_rests(step, None);
            self.sync_soon(step);
        }
    }

    /// Has the others say what they rest on, if it is something else.
    pub(super) fn ask_rests(&self, step: &mut Step<'_>, but: Option<NodeId>) {
        self.tell_others(step, but, &checkpoint::Message::Rests(self.rests_on()));
    }

    fn want_page(&mut self, step: &mut Step<'_>) {
        let Some(snapshot) = &self.checkpoints.snapshot else { return };
        let (root, after) = (snapshot.certificate.checkpoint.root, snapshot.after());
        self.checkpoints.mixed |= !self.checkpoints.asked.insert(snapshot.from);
        // It reveals nothing that a crash could take back, and need not wait for the disk.
        let want = checkpoint::Message::Want { root, after };
        step.fx.send_now(snapshot.from, Message::Checkpoint(want));
    }

    /// What was written down for a snapshot is not needed.
    fn drop_snapshot(&mut self) {
        let dropped = self.checkpoints.snapshot.take();
        self.log.forgotten.extend(dropped.into_iter().flat_map(|snapshot| snapshot.staged));
    }

    /// The store has come to rest by itself on all that a snapshot would bring, and may have forgotten what that lists.
    pub(super) fn drop_overtaken_snapshot(&mut self) {
        let (Some(snapshot), Some(store)) = (&self.checkpoints.snapshot, &self.store) else {
            return;
        };
        if covers(&store.rest().marks, &snapshot.certificate.checkpoint.marks) {
            self.drop_snapshot();
        }
    }

    /// Every peer was asked, and none goes on.
    pub(super) fn give_up_snapshot(&mut self, step: &mut Step<'_>) {
        if self.is_loading() {
            return self.end_loading(step);
        }
        let certificate = self.checkpoints.snapshot.as_ref().map(|it| it.certificate.clone());
        self.drop_snapshot();
        certificate.into_iter().for_each(|it| self.do_without_snapshot(step, it));
    }

    /// A snapshot does not go on: another peer is asked for the rest.
    pub(super) fn ask_another(&mut self, step: &mut Step<'_>) {
        let me = self.id();
        let Some(snapshot) = &mut self.checkpoints.snapshot else { return };
        if snapshot.from == me {
            // What came by hand perhaps nobody else has.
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

    /// Reads a part of what lasts, for a peer.
    pub(super) fn serve_snapshot(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        root: Hash,
        after: Option<(u32, u64)>,
    ) {
        let Some(store) = &self.store else { return };
        let single = store.rest().single().filter(|_| !self.checkpoints.lacking);
        let (positions, lasting) = if single.is_some_and(|rest| rest.checkpoint.root == root) {
            next_page(&mut store.retained(after))
        } else if let Some(mut list) = self.checkpoints.parts.list(&root, after) {
            next_page(&mut list)
        } else {
            return self.say_rest_once(step, peer);
        };
        let mut reads = self.reads.under_way.values().map(|(_, reading)| reading);
        if reads.any(|it| matches!(it, Reading::Snapshot { peer: to, .. } if *to == peer)) {
            return;
        }
        self.read(step, positions, Reading::Snapshot { peer, root, lasting });
    }

    /// That part has been read.
    pub(super) fn send_page(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        root: Hash,
        lasting: Vec<Vec<u16>>,
        entries: &[Entry],
    ) {
        // What is damaged here another peer has.
        if entries.len() == lasting.len() && self.peers.open.contains_key(&peer) {
            let entries = entries.iter().map(|entry| entry.bytes().clone()).zip(lasting).collect();
            let page = checkpoint::Message::Page(Page { root, entries });
            step.fx.send(peer, Message::Checkpoint(page));
        }
    }

    /// A part of a snapshot has come.
    pub(super) fn take_page(&mut self, step: &mut Step<'_>, from: NodeId, page: Page) {
        self.checkpoints.asked.remove(&from);
        if !self.expects(from, &page.root) || self.checkpoints.mixed && self.is_past(&page) {
            return;
        }
        if page.entries.is_empty() {
            return self.refuse_snapshot(step, SnapshotError::CutShort);
        }
        match self.take_entries(step, page.entries).and_then(|()| self.take_up(step)) {
            Ok(true) => {}
            Ok(false) => self.want_page(step),
            Err(error) => self.refuse_snapshot(step, error),
        }
    }

    /// Whether a page begins with what the snapshot has got beyond.
    fn is_past(&self, page: &Page) -> bool {
        let first = page.entries.first().and_then(|(bytes, _)| Entry::decode(bytes.clone()).ok());
        let (Some(snapshot), Some(first)) = (&self.checkpoints.snapshot, first) else {
            return false;
        };
        let (link, marks) = (first.link(), &snapshot.certificate.checkpoint.marks);
        let at = marks.binary_search_by(|mark| mark.author.cmp(&link.author));
        at.is_ok_and(|at| Some((at as u32, link.seq)) <= snapshot.after())
    }

    /// Takes a part of a snapshot that comes by hand.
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
        if covers(&store.rest().marks, &checkpoint.marks) && !self.checkpoints.lacking {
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
        self.loaded(step, Vec::new())
    }

    fn load_page(&mut self, step: &mut Step<'_>, page: Page) -> Result<(u64, u64), LoadError> {
        if !self.is_loading() {
            return Err(LoadError::Overtaken);
        }
        if !self.expects(self.id(), &page.root) {
            self.end_loading(step);
            return Err(LoadError::Damaged);
        }
        self.loaded(step, page.entries)
    }

    /// Whether a snapshot comes in by hand.
    fn is_loading(&self) -> bool {
        self.checkpoints.snapshot.as_ref().is_some_and(|snapshot| snapshot.from == self.id())
    }

    /// No more of it comes by hand: what peers have is asked for again, as if there had been nothing.
    fn end_loading(&mut self, step: &mut Step<'_>) {
        if self.is_loading() {
            self.drop_snapshot();
            self.ask_rests(step, None);
        }
    }

    /// Takes the next entries of what comes by hand; how many are here now, and how many there are.
    fn loaded(
        &mut self,
        step: &mut Step<'_>,
        entries: Vec<(Bytes, Vec<u16>)>,
    ) -> Result<(u64, u64), LoadError> {
        let taken = self.take_entries(step, entries);
        let progress = self.checkpoints.snapshot.as_ref().map(Snapshot::progress);
        if let Err(error) = taken.and_then(|()| self.take_up(step)) {
            self.end_loading(step);
            return Err(LoadError::Bad(error));
        }
        Ok(progress.unwrap_or_default())
    }

    /// Whether the next part of the snapshot with this root is to come from `from`.
    fn expects(&self, from: NodeId, root: &Hash) -> bool {
        let snapshot = self.checkpoints.snapshot.as_ref();
        snapshot.is_some_and(|it| it.from == from && it.certificate.checkpoint.root == *root)
    }

    /// Rests on the snapshot, if all of it is here and it is as it was signed; whether it does.
    fn take_up(&mut self, step: &mut Step<'_>) -> Result<bool, SnapshotError> {
        let (Some(snapshot), Some(store)) = (&mut self.checkpoints.snapshot, &self.store) else {
            return Ok(false);
        };
        if !bug!(snapshots_have_one_deadline) {
            (snapshot.until, snapshot.unanswered) = (step.cx.now.after_ms(RETRY_MS), 0);
        }
        if !snapshot.is_whole() {
            return Ok(false);
        }
        snapshot.check(store.founding().founder)?;
        if store.omits_members(&snapshot.certificate.checkpoint.marks, snapshot.retained()) {
            return Err(SnapshotError::OmitsMembers);
        }
        let Some(snapshot) = self.checkpoints.snapshot.take() else { return Ok(false) };
        let from = snapshot.from;
        let (certificate, retained) = snapshot.into_parts();
        let entries = retained.len() as u64;
        self.rest_on(step, certificate, Some(retained));
        step.notice(Notice::SnapshotTaken { from, entries });
        Ok(true)
    }

    /// Writes down what a page brought, without believing it.
    fn take_entries(
        &mut self,
        step: &mut Step<'_>,
        entries: Vec<(Bytes, Vec<u16>)>,
    ) -> Result<(), SnapshotError> {
        for (bytes, lasting) in entries {
            let entry = Entry::decode(bytes).map_err(|_| SnapshotError::Malformed)?;
            let link = entry.link();
            let store = self.store.as_ref();
            let known = store.and_then(|s| s.position_of(&link.author, link.seq, &link.hash));
            let position = known.unwrap_or(self.log.logged);
            let Some(snapshot) = &mut self.checkpoints.snapshot else { break };
            snapshot.take(&entry, &lasting, position, self.config.verify)?;
            bug!(dropped_snapshots_take_what_was_held => snapshot.staged.extend(known));
            if known.is_none() {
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
        // The late answer to an earlier question may have left a hole, for which nobody is to blame.
        if self.checkpoints.mixed {
            return self.ask_rests(step, None);
        }
        self.disconnect(step, from, Disconnect::Malformed);
        self.ask_rests(step, Some(from));
    }

    /// Whether a snapshot is on its way here: then what is held may be gone in a moment.
    #[must_use]
    pub fn awaits_snapshot(&self) -> bool {
        self.checkpoints.snapshot.is_some()
    }
}
