//! Downloads the files of a peer's snapshot.
//!
//! The leader repeats its manifest while a follower is behind. That retries a stalled download, and
//! extends it by the increments written since, so a slow transfer never starts over while the base
//! stays the same. A node that has all entries up to some increment downloads only from there on.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Input, NodeId, Time};
use serde::{Deserialize, Serialize};

use super::{FileMessage, FileName, Job, MAX_FILES, Manifest, PIECE_BYTES, SnapshotFile, run};
use crate::cluster::{Body, Cluster, Message, State, Step};
use crate::log::{self, Ballot, Flight, MAX_MEMBERS, Piece, Window};
use crate::registry::Registry;

/// Maximum number of pieces that are requested or being stored.
const WINDOW: usize = 8;
quorate_machine::limit!(WINDOW: usize, 1..=4);

/// Time without a piece after which the missing ones are requested again, in milliseconds.
const RETRY_MS: u64 = 1_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Download {
    peer: NodeId,
    /// The peer's latest manifest, which the log gets once the files are loaded.
    offer: (Ballot, Piece),
    /// This node's own files, which the downloaded increments continue.
    own: Vec<SnapshotFile>,
    /// The peer's files, each with its name here.
    wanted: Vec<(SnapshotFile, FileName)>,
    /// The next piece to request: an index into `wanted`, and an offset.
    next: (usize, u64),
    /// The pieces that are requested or being stored.
    pieces: SortedMap<(usize, u64), Requested>,
    window: Window,
    progressed_at: Time,
    /// The registry after the first `loaded` of the wanted files.
    state: Option<Registry>,
    loaded: usize,
    is_loading: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Requested {
    length: u32,
    /// Set until the piece first arrives.
    flight: Option<Flight>,
    is_being_stored: bool,
}

impl Download {
    pub(super) fn names(&self) -> impl Iterator<Item = FileName> {
        self.own.iter().map(|file| file.name).chain(self.wanted.iter().map(|(_, name)| *name))
    }

    pub(super) fn into_state(self) -> Option<Registry> {
        self.state
    }

    fn local_files(&self) -> impl Iterator<Item = SnapshotFile> {
        self.wanted.iter().map(|&(file, name)| SnapshotFile { name, ..file })
    }

    /// Returns the files that follow the wanted ones in `files`, if those are all there.
    fn additions<'a>(&self, files: &'a [SnapshotFile]) -> Option<&'a [SnapshotFile]> {
        let first =
            files.iter().position(|file| Some(file) == self.wanted.first().map(|it| &it.0))?;
        let (same, added) = files[first..].split_at_checked(self.wanted.len())?;
        let fits = self.own.len() + files.len() - first <= MAX_FILES;
        (fits && same.iter().eq(self.wanted.iter().map(|it| &it.0))).then_some(added)
    }

    /// Adds the next piece to the window. Heartbeats wait for it, so on a slow link it is small.
    fn request_next(&mut self, piece_bytes: u32, now: Time) {
        let (file, offset) = self.next;
        let left = self.wanted[file].0.bytes - offset;
        let length = left.min(piece_bytes.into()).min(self.window.message_bytes());
        let flight = Some(self.window.send(length, now));
        let requested = Requested { length: length as u32, flight, is_being_stored: false };
        self.pieces.insert(self.next, requested);
        self.next.1 += length;
    }
}

impl Cluster {
    /// Handles the first chunk of a snapshot, which has the manifest if there are files.
    pub(in crate::cluster) fn on_first_chunk(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ballot: Ballot,
        piece: Piece,
    ) {
        let is_from_leader = self.log.leader() == Some(ballot) && ballot.node == from;
        let is_adopted = ballot.node == self.me
            && ballot == self.log.promised()
            && self.log.members().has(&from);
        let is_needed = (is_from_leader || is_adopted) && piece.at.index > self.log.commit();
        match Manifest::decode(&piece.data) {
            None => {
                if is_needed {
                    self.drop_download();
                }
                self.pass_chunk(step, from, ballot, piece);
            }
            Some(_) if !is_needed => {}
            Some(manifest) if manifest.level > self.supported.number() => {
                self.pass_chunk(step, from, ballot, piece);
            }
            Some(manifest) => self.accept_offer(step, from, (ballot, piece), &manifest),
        }
    }

    fn pass_chunk(&mut self, step: &mut Step<'_>, from: NodeId, ballot: Ballot, piece: Piece) {
        let message = log::Message::Chunk { ballot, piece: Box::new(piece) };
        self.drive_log(step, Input::Message { from, message });
    }

    fn accept_offer(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        offer: (Ballot, Piece),
        manifest: &Manifest,
    ) {
        let (own, first) = self.reusable_files(manifest).unwrap_or_default();
        let Some(files) = &mut self.files else { return };
        let current = files.download.take().filter(|it| it.peer == peer);
        let is_extensible = |it: &Download| it.own.is_empty() || manifest.inline.is_empty();
        let current =
            current.filter(is_extensible).and_then(|it| Some((it.additions(&manifest.files)?, it)));
        if current.as_ref().is_none_or(|(_, it)| it.offer.1.at != offer.1.at) {
            // It would be completed with a state that is no longer loaded.
            self.log.drop_incoming_snapshot();
            files.swept_at = None;
        }
        let (added, mut download) = current.unwrap_or_else(|| {
            let state = (!own.is_empty()).then(|| self.registry.clone());
            let (wanted, next, pieces, loaded, is_loading) = Default::default();
            let (offer, progressed_at) = (offer.clone(), step.cx.now);
            let download = Download {
                peer,
                offer,
                own,
                wanted,
                next,
                pieces,
                window: Window::default(),
                progressed_at,
                state,
                loaded,
                is_loading,
            };
            (&manifest.files[first..], download)
        });
        let mut entropy = step.cx.random("downloaded snapshot file");
        download.wanted.extend(added.iter().map(|file| (*file, files.new_name(&mut entropy))));
        download.offer = offer;
        let is_stalled = step.cx.now >= download.progressed_at.after_ms(RETRY_MS);
        let missing =
            download.pieces.iter().filter(|(_, piece)| is_stalled && !piece.is_being_stored);
        let missing: Vec<(usize, u64)> = missing.map(|(piece, _)| *piece).collect();
        if is_stalled {
            download.progressed_at = step.cx.now;
        }
        files.download = Some(download);
        missing.into_iter().for_each(|piece| self.fetch_piece(step, piece));
        self.continue_download(step);
    }

    /// Returns this node's files if increments of `theirs` continue them, and the first of those.
    fn reusable_files(&self, theirs: &Manifest) -> Option<(Vec<SnapshotFile>, usize)> {
        let own =
            self.manifest().filter(|own| own.inline.is_empty() && theirs.inline.is_empty())?;
        let base = self.log.base().index;
        let first = theirs.files.iter().position(|file| file.revision > base)?;
        let fits = own.files.len() + theirs.files.len() - first < MAX_FILES / 2;
        let continues = theirs.files[first].after.is_some_and(|after| after <= base);
        (continues && fits && self.stores_data() && !self.is_snapshot_damaged())
            .then_some((own.files, first))
    }

    fn fetch_piece(&self, step: &mut Step<'_>, piece: (usize, u64)) {
        let (Some(cluster), Some(files)) = (self.id, &self.files) else { return };
        let Some(download) = &files.download else { return };
        let (name, length) = (download.wanted[piece.0].0.name, download.pieces[&piece].length);
        let body = Body::Files(FileMessage::Fetch { name, offset: piece.1, length });
        step.fx.send_now(download.peer, Message { cluster, body });
    }

    /// Requests more pieces, or loads the files, or gives the log the snapshot.
    fn continue_download(&mut self, step: &mut Step<'_>) {
        loop {
            let Some(files) = &mut self.files else { return };
            let Some(download) = &mut files.download else { return };
            let (file, offset) = download.next;
            match download.wanted.get(file) {
                Some((wanted, _)) if offset >= wanted.bytes => download.next = (file + 1, 0),
                Some(_) if download.pieces.len() < WINDOW::get() && download.window.has_room() => {
                    download.request_next(files.piece_bytes, step.cx.now);
                    self.fetch_piece(step, (file, offset));
                }
                _ if !download.pieces.is_empty() || download.is_loading => return,
                _ if download.loaded < download.wanted.len() => {
                    download.is_loading = true;
                    let files = download.local_files().skip(download.loaded).collect();
                    return run(step, Job::Load { state: download.state.take().map(State), files });
                }
                _ => return self.install_download(step),
            }
        }
    }

    /// Gives the log the peer's manifest with this node's files in it.
    fn install_download(&mut self, step: &mut Step<'_>) {
        let Some(download) = self.files.as_ref().and_then(|files| files.download.as_ref()) else {
            return;
        };
        let (ballot, mut piece) = download.offer.clone();
        let Some(mut manifest) = Manifest::decode(&piece.data) else { return };
        // With an inline part, no files are reused, so the offsets of later chunks stay valid.
        manifest.files = download.own.iter().copied().chain(download.local_files()).collect();
        let rest = piece.total.saturating_sub(piece.data.len() as u64);
        piece.data = manifest.encode().into();
        piece.total = piece.data.len() as u64 + rest;
        self.pass_chunk(step, download.peer, ballot, piece);
    }

    pub(in crate::cluster) fn on_file_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: FileMessage,
    ) {
        let (Some(cluster), Some(files)) = (self.id, &mut self.files) else { return };
        let download = files.download.as_mut().filter(|download| download.peer == from);
        match (message, download) {
            (FileMessage::Fetch { .. }, _) if self.log.members().witnesses.contains(&from) => {
                let body = Body::Files(FileMessage::Witness { as_of: self.log.members_since() });
                step.fx.send_now(from, Message { cluster, body });
            }
            (FileMessage::Fetch { name, offset, length }, _) => {
                let has_room = files.reads < WINDOW::get() * MAX_MEMBERS && length <= PIECE_BYTES;
                if has_room && files.stored.contains(&name) && self.log.members().has(&from) {
                    files.reads += 1;
                    run(step, Job::Read { peer: from, name, offset, length });
                    if offset == 0 {
                        self.verify_file(step, name);
                    }
                }
            }
            (FileMessage::Piece { name, offset, data }, Some(download)) => {
                let Some(file) = download.wanted.iter().position(|(file, _)| file.name == name)
                else {
                    return;
                };
                if let Some(piece) = download.pieces.get_mut(&(file, offset))
                    && !piece.is_being_stored
                    && data.len() == piece.length as usize
                {
                    piece.is_being_stored = true;
                    if let Some(flight) = piece.flight.take() {
                        download.window.on_delivered(flight, step.cx.now);
                    }
                    download.progressed_at = step.cx.now;
                    run(step, Job::Store { name: download.wanted[file].1, offset, data });
                }
            }
            // An earlier index may be of an earlier membership of this node.
            (FileMessage::Witness { as_of }, Some(download))
                if as_of >= self.since && download.offer.0.node == from =>
            {
                let (ballot, piece) = download.offer.clone();
                self.level = self.level.max(piece.data[0]);
                self.drop_download();
                self.pass_chunk(
                    step,
                    from,
                    ballot,
                    Piece { total: 0, data: Bytes::new(), ..piece },
                );
            }
            (FileMessage::Piece { .. } | FileMessage::Witness { .. }, _) => {}
        }
    }

    pub(super) fn send_piece(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        name: FileName,
        offset: u64,
        data: Option<Bytes>,
    ) {
        self.files.iter_mut().for_each(|files| files.reads = files.reads.saturating_sub(1));
        if let (Some(cluster), Some(data)) = (self.id, data) {
            let body = Body::Files(FileMessage::Piece { name, offset, data });
            step.fx.send_now(peer, Message { cluster, body });
        }
    }

    pub(super) fn on_piece_stored(
        &mut self,
        step: &mut Step<'_>,
        name: FileName,
        offset: u64,
        is_ok: bool,
    ) {
        let Some(download) = self.files.as_mut().and_then(|files| files.download.as_mut()) else {
            return;
        };
        let Some(file) = download.wanted.iter().position(|(_, local)| *local == name) else {
            return;
        };
        if is_ok {
            download.pieces.remove(&(file, offset));
            self.continue_download(step);
        } else if let Some(piece) = download.pieces.get_mut(&(file, offset)) {
            // The disk may be full. The piece is requested again once the download has stalled.
            piece.is_being_stored = false;
        }
    }

    pub(super) fn on_download_loaded(
        &mut self,
        step: &mut Step<'_>,
        last: Option<FileName>,
        state: Option<Registry>,
    ) {
        let Some(download) = self.files.as_mut().and_then(|files| files.download.as_mut()) else {
            return;
        };
        let Some(last) = download.wanted.iter().position(|(_, local)| Some(*local) == last) else {
            return;
        };
        if state.is_none() {
            return self.drop_download();
        }
        (download.state, download.loaded, download.is_loading) = (state, last + 1, false);
        self.continue_download(step);
    }

    /// Ends a download whose entries have been committed here in the meantime.
    pub(super) fn drop_overtaken_download(&mut self) {
        let download = self.files.as_ref().and_then(|files| files.download.as_ref());
        let is_idle = self.halted.is_some() || self.suspension.is_some() || self.leading.is_some();
        if download.is_some_and(|it| is_idle || it.offer.1.at.index <= self.log.commit()) {
            self.drop_download();
        }
    }

    fn drop_download(&mut self) {
        if let Some(files) = self.files.as_mut().filter(|files| files.download.is_some()) {
            (files.download, files.swept_at) = (None, None);
            self.log.drop_incoming_snapshot();
        }
    }
}
