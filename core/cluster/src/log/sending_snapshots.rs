//! Sends the snapshot, in chunks, to a node that needs entries that have been compacted.

use alloc::boxed::Box;

use quorate_machine::NodeId;

use super::entry::{Ballot, Position};
use super::message::{Message, Piece, Snapshot};
use super::{ElectionRole, Log, LogStep, MAX_CHUNK};

impl Log {
    /// Sends the requested snapshot chunk, or the first chunk if no chunk or an older snapshot was
    /// requested.
    pub(super) fn serve_snapshot(
        &mut self,
        step: &mut LogStep<'_>,
        to: NodeId,
        ballot: Ballot,
        requested: Option<(Position, u64)>,
    ) {
        let Some(Snapshot { at, members, data }) = &self.snapshot else { return };
        if let ElectionRole::Leading(leading) = &mut self.role {
            let fed = leading.followers.iter_mut().find(|follower| follower.id == to);
            fed.into_iter().for_each(|follower| follower.chunk_sent_at = Some(step.cx.now));
        }

        let offset =
            requested.filter(|(requested, _)| requested == at).map_or(0, |(_, offset)| offset);
        let total = data.len() as u64;
        let begin = offset.min(total) as usize;
        let piece = data.slice(begin..data.len().min(begin + MAX_CHUNK::get()));
        let piece =
            Box::new(Piece { at: *at, members: members.clone(), offset, total, data: piece });
        step.fx.send_now(to, Message::Chunk { ballot, piece });
    }

    pub(super) fn on_pull(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        at: Position,
        offset: u64,
    ) {
        let leads =
            matches!(&self.role, ElectionRole::Leading(leading) if leading.ballot == ballot);
        let promised = ballot == self.promised && ballot.node == from;
        if leads || promised && !self.is_blank() {
            self.serve_snapshot(step, from, ballot, Some((at, offset)));
        }
    }
}
