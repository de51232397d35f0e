//! A model of what a checkpoint covers and retains, and of its signers, following
//! `docs/protocols/checkpoint.md`.

use std::collections::BTreeSet;

use quorate_core::checkpoint::Mark;
use quorate_core::hlc::Hlc;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::Act;

use super::{AppliedEntry, At, OpEffect, StoreReference};

/// The retained operations of each entry.
pub(in crate::stores) type Lasting = SortedMap<At, Vec<u16>>;
pub(in crate::stores) type Marks = SortedMap<NodeId, Mark>;

pub(in crate::stores) fn height(marks: &Marks, author: NodeId) -> u64 {
    marks.get(&author).map_or(0, |mark| mark.height)
}

pub(in crate::stores) fn covers(marks: &Marks, others: &Marks) -> bool {
    others.values().all(|other| height(marks, other.author) >= other.height)
}

impl StoreReference {
    /// Returns the version vector of the valid entries written up to `until`. An entry is included
    /// only with its dependencies and its author's invitation.
    pub(in crate::stores) fn settles(&self, until: Option<WallTime>) -> Marks {
        let (mut heights, stated) = (SortedMap::new(), self.stated());
        for author in self.held.keys().map(|(author, _)| author).chain(self.marks.keys()).copied() {
            heights.entry(author).or_insert_with(|| {
                let is_old = |applied: &AppliedEntry| {
                    until.is_none_or(|until| applied.known.header().hlc.wall() <= until)
                };
                let old = self
                    .chain(author)
                    .rfind(|(seq, applied)| *seq <= self.end(author) && is_old(applied));
                let floor = if until.is_some() { self.mark(author) } else { self.height(author) };
                old.map_or(0, |(seq, _)| seq).max(floor)
            });
        }
        loop {
            let is_in = |(author, seq): At| seq <= heights.get(&author).copied().unwrap_or(0);
            let is_early = |author: NodeId| {
                let by = self.members.get(&author).map(|it| it.invited_by);
                let invite =
                    stated.iter().find(|it| Some(it.by) == by && it.act == Act::Invite(author));
                let is_first = author != self.founder && self.mark(author) == 0;
                is_first && invite.is_some_and(|it| !is_in((it.by, it.seq)))
            };
            let is_open = |applied: &AppliedEntry| {
                is_early(applied.known.at().0)
                    || applied
                        .cites()
                        .iter()
                        .any(|it| it.seq <= self.end(it.author) && !is_in((it.author, it.seq)))
            };
            let Some((&(author, seq), _)) =
                self.held.iter().find(|(at, applied)| is_in(**at) && is_open(applied))
            else {
                break;
            };
            heights.insert(author, seq - 1);
        }
        let mark = |(author, height): At| {
            self.stamp((author, height))
                .map(|(hash, hlc)| (author, Mark { author, height, hash, hlc }))
        };
        heights.into_iter().filter(|(_, height)| *height > 0).filter_map(mark).collect()
    }

    /// Returns what a checkpoint at `marks` retains: the heads without tombstones, and all
    /// membership and key operations.
    pub(in crate::stores) fn lasting(&self, marks: &Marks) -> Lasting {
        let heads = self.heads(|author| height(marks, author));
        let live = heads.0.values().flatten().filter(|it| it.is_there());
        let mut all: SortedSet<(At, u16)> =
            live.map(|it| ((it.link.author, it.link.seq), it.op)).collect();
        all.extend(self.stated().iter().map(|it| ((it.by, it.seq), it.op)));
        for (at, applied) in &self.held {
            all.extend(
                applied
                    .deeds()
                    .filter(|(_, deed)| matches!(deed, OpEffect::Gives(_)))
                    .map(|(op, _)| (*at, op)),
            );
        }
        let mut lasting = Lasting::new();
        for (at, op) in all.into_iter().filter(|((author, seq), _)| *seq <= height(marks, *author))
        {
            lasting.entry(at).or_default().push(op);
        }
        lasting
    }

    /// Replaces the entries up to `marks` with `retained`. Later entries remain if they extend the
    /// checkpoint's tips.
    pub(in crate::stores) fn rest(&mut self, marks: Marks, retained: Vec<AppliedEntry>) {
        let goes_on = |mark: &&Mark| self.hash((mark.author, mark.height)) == Some(mark.hash);
        let going_on: BTreeSet<NodeId> =
            marks.values().filter(goes_on).map(|mark| mark.author).collect();
        self.held.retain(|(author, seq), _| {
            marks.get(author).is_none_or(|mark| *seq > mark.height && going_on.contains(author))
        });
        retained.into_iter().for_each(|applied| self.hold(applied));
        self.clock = marks.values().map(|mark| mark.hlc).fold(self.clock, Ord::max);
        self.marks = marks;
        self.count_members();
    }

    /// Returns the members as of `marks`, each with the times of its invitation and last activity.
    pub(in crate::stores) fn electorate(&self, marks: &Marks) -> SortedMap<NodeId, (Hlc, Hlc)> {
        let mut then = StoreReference::new(self.me, self.founder);
        let covered = self.held.iter().filter(|((author, seq), _)| *seq <= height(marks, *author));
        then.rest(marks.clone(), covered.map(|(_, applied)| applied.clone()).collect());
        let stated = then.stated();
        let life = |node: NodeId| {
            let invitations = stated.iter().filter(|it| it.act == Act::Invite(node));
            let mut clocks = invitations.map(|it| then.held[&(it.by, it.seq)].known.header().hlc);
            let invited = clocks.clone().min().unwrap_or_default();
            // The specification does not define which of several invitations counts as activity.
            // The store uses that of the lowest id.
            (
                node,
                (
                    invited,
                    clocks.next().max(marks.get(&node).map(|mark| mark.hlc)).unwrap_or_default(),
                ),
            )
        };
        then.members.keys().copied().filter(|node| then.is_active(node)).map(life).collect()
    }
}

/// Returns whether the absent are fewer than half of the members that existed when any of them was
/// last active.
pub(in crate::stores) fn can_spare(
    lives: &SortedMap<NodeId, (Hlc, Hlc)>,
    absent: &[NodeId],
) -> bool {
    let last = absent.iter().map(|node| lives[node].1).max();
    last.is_none_or(|last| {
        2 * absent.len() < lives.values().filter(|(invited, _)| *invited <= last).count()
    })
}
