//! A model of a store's membership and of each member's last valid entry, following
//! `docs/protocols/membership.md`.

use quorate_core::machine::sorted::{SortedMap, SortedSet};

use super::Why;

/// A kind of membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Invite,
    Mirror,
    /// A removal, with the removed member's last valid sequence number.
    Remove(u64),
}

/// A membership change: its author, sequence number and subject.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Said {
    pub(crate) author: usize,
    pub(crate) seq: u64,
    pub(crate) of: usize,
    pub(crate) what: What,
}

/// Facts that affect membership but are not membership changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outside {
    /// The first sequence number at which each author forked.
    pub(crate) forks: SortedMap<usize, u64>,
    /// The last valid sequence number of each expelled member.
    pub(crate) expelled: SortedMap<usize, u64>,
    /// For each author, the sequence number up to which entries stay valid despite any removal.
    pub(crate) settled: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stands {
    Active,
    Forked,
    Removed,
    Mirror,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ModelMember {
    /// Number of invitations between the founder and this member.
    pub(crate) depth: usize,
    pub(crate) stands: Stands,
    /// The member's last valid sequence number; `None` if all its entries are valid.
    pub(crate) end: Option<u64>,
    /// Whether the node has only ever been a mirror.
    pub(crate) is_mirror: bool,
}

/// Computes the membership from the changes in `changes` for which `counts` is true. Node 0 is the
/// founder, and each author's changes are in order.
pub(crate) fn members(
    changes: &[Said],
    counts: &dyn Fn(usize, u64) -> bool,
    outside: &Outside,
) -> SortedMap<usize, ModelMember> {
    let mut members: SortedMap<usize, ModelMember> = SortedMap::new();
    let changes: Vec<Said> =
        changes.iter().copied().filter(|it| counts(it.author, it.seq)).collect();
    // A member removed by members closer to the founder ends at the lowest sequence number that
    // they gave.
    let mut removed = outside.expelled.clone();
    let (mut depth, mut guests) = (0, SortedSet::from([0]));
    while !guests.is_empty() {
        for guest in std::mem::take(&mut guests) {
            members.insert(guest, member(guest, depth, removed.get(&guest), &changes, outside));
        }
        let is_effective = |changes: &&Said| {
            let by = members.get(&changes.author).filter(|by| by.depth == depth);
            by.is_some_and(|by| by.end.is_none_or(|end| changes.seq <= end))
        };
        for Said { of, what, .. } in changes.iter().filter(is_effective) {
            match what {
                _ if members.contains_key(of) => {}
                What::Invite => drop(guests.insert(*of)),
                What::Remove(height) => {
                    let lowest = removed.entry(*of).or_insert(*height);
                    *lowest = (*lowest).min(*height);
                }
                What::Mirror => {}
            }
        }
        depth += 1;
    }
    let mirrors = mirrors(&changes, &members);
    members.extend(mirrors);
    members
}

/// Returns the reason why `author` may not make this change to node `of`, if any.
pub(super) fn refuses(
    author: usize,
    what: What,
    of: usize,
    members: &SortedMap<usize, ModelMember>,
) -> Option<Why> {
    let (by, of_it) = (members.get(&author)?, members.get(&of));
    match (what, of_it.map(|of| of.stands)) {
        (What::Invite, None | Some(Stands::Mirror)) | (What::Mirror, None) => None,
        (What::Invite, _) | (What::Mirror, Some(Stands::Active | Stands::Mirror)) => {
            Some(Why::AlreadyInvited)
        }
        // Whether this author may readmit the mirror is determined at the end.
        (What::Mirror, _) => of_it.filter(|of| !of.is_mirror).map(|_| Why::RemovedForGood),
        (What::Remove(_), _) => {
            let may = author == of || of_it.is_some_and(|of| by.depth < of.depth);
            (!may).then_some(Why::MayNotRemove)
        }
    }
}

fn member(
    who: usize,
    depth: usize,
    removed: Option<&u64>,
    changes: &[Said],
    outside: &Outside,
) -> ModelMember {
    let fork = outside.forks.get(&who).map(|fork| fork - 1);
    let mark = outside.settled.get(who).copied().unwrap_or(0);
    let end = removed.copied().into_iter().chain(fork).min().map(|end| end.max(mark));
    // A member's own removal is its last valid entry.
    let leaves =
        |it: &&Said| it.author == who && it.of == who && matches!(it.what, What::Remove(_));
    let left = changes.iter().find(leaves).map(|it| it.seq);
    let left = left.filter(|left| end.is_none_or(|end| *left <= end));
    let state = match (removed, left, fork) {
        (None, None, None) => Stands::Active,
        (None, None, Some(_)) => Stands::Forked,
        _ => Stands::Removed,
    };
    ModelMember { depth, stands: state, end: left.or(end), is_mirror: false }
}

/// Returns the non-members that were admitted as mirrors. A mirror is removed if a member closer to
/// the founder has removed it and not readmitted it.
fn mirrors(
    changes: &[Said],
    members: &SortedMap<usize, ModelMember>,
) -> SortedMap<usize, ModelMember> {
    let effective = |changes: &&Said| {
        let by = members.get(&changes.author);
        by.is_some_and(|by| by.end.is_none_or(|end| changes.seq <= end))
            && !members.contains_key(&changes.of)
    };
    let effective: Vec<&Said> = changes.iter().filter(effective).collect();
    let mut mirrors = SortedMap::new();
    for it in effective.iter().filter(|it| it.what == What::Mirror) {
        let of_it = || effective.iter().filter(|other| other.of == it.of);
        let admits =
            of_it().filter(|it| it.what == What::Mirror).map(|it| members[&it.author].depth);
        let depth = admits.min().map_or(1, |depth| depth + 1);
        let last: SortedMap<usize, What> = of_it().map(|it| (it.author, it.what)).collect();
        let bars = |(by, what): (&usize, &What)| {
            members[by].depth < depth && matches!(what, What::Remove(_))
        };
        let state = if last.iter().any(bars) { Stands::Removed } else { Stands::Mirror };
        mirrors.insert(it.of, ModelMember { depth, stands: state, end: Some(0), is_mirror: true });
    }
    mirrors
}
