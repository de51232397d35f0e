//! Whether the registry is whole.
//!
//! A writer that fills the registry in several entries marks it before the first, and clears the
//! mark after the last. So the mark survives a crash of the writer, and every copy of the registry
//! that has a part of the data has the mark too. Every bulk reader asks [`Incomplete::of`].
//!
//! The mark is a key beside the data. Other members would not see a file on the writer's node, and
//! a new kind of log entry would need a feature level.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::Record;
use crate::condition::Condition;

/// The keys that [`Incomplete::of`] needs. The load of a snapshot is marked in the [`Condition`],
/// where earlier versions look for it.
pub const KEYS: [&str; 2] = [Condition::KEY, Mark::KEY];

/// The mark of a writer other than a snapshot's loader. It exists only while the registry is incomplete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Mark {
    /// The registry was restored from a backup of an incomplete one.
    #[default]
    Restored,
    /// The import with this random id is copying etcd's keys.
    Copying(u64),
    /// That import has copied them, and is applying etcd's later changes.
    Following(u64),
}

impl Record for Mark {
    const KEY: &'static str = ".quorate/incomplete";
}

/// Why the registry is not whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Incomplete {
    /// The founder has not loaded all of its snapshot.
    Loading,
    /// An import or a restore has marked it.
    Marked(Mark),
    /// A newer version has written one of the [`KEYS`].
    Unreadable,
}

/// What an import reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    /// It is about to make its first change. This ends any other import.
    Begin,
    /// It is about to write a batch.
    Write,
    /// It has copied all keys of one revision.
    Copied,
    /// It has applied the last change.
    Finish,
}

/// Why an import must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The registry is in a state that an import cannot end.
    Occupied(Incomplete),
    /// Another import has begun, or an operator has accepted the registry as it is.
    Superseded,
}

impl Incomplete {
    /// Decides from the values of the [`KEYS`]. Returns `None` if the registry is whole.
    #[must_use]
    pub fn of([condition, mark]: [Option<&[u8]>; 2]) -> Option<Incomplete> {
        match condition.map(Condition::decode) {
            Some(None) => Some(Incomplete::Unreadable),
            Some(Some(condition)) if condition.is_loading() => Some(Incomplete::Loading),
            _ => Some(Mark::decode(mark?).map_or(Incomplete::Unreadable, Incomplete::Marked)),
        }
    }

    /// Returns whether even clients are refused. Otherwise the registry has all keys of an earlier
    /// revision, which clients may read, but which no copy may pass for the latest.
    #[must_use]
    pub fn lacks_keys(self) -> bool {
        !matches!(self, Incomplete::Marked(Mark::Following(_)))
    }

    /// Says what has happened.
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            Incomplete::Loading => "the cluster is still loading its snapshot",
            Incomplete::Marked(Mark::Copying(_)) => "`reg import` has not copied all keys",
            Incomplete::Marked(Mark::Following(_)) => {
                "`reg import` has not finished, so etcd may have later changes"
            }
            Incomplete::Marked(Mark::Restored) => {
                "it comes from a backup that was taken during a snapshot's load or an import"
            }
            Incomplete::Unreadable => "a newer version has recorded its state",
        }
    }

    /// Says what the operator can do.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Incomplete::Loading => {
                "If the founder has stopped, start it with the same snapshot. If it is lost, start \
                 every member with the snapshot and an empty data directory"
            }
            Incomplete::Marked(Mark::Copying(_) | Mark::Following(_)) => {
                "If the import was interrupted, repeat it with `--replace`, or accept the keys as \
                 they are with `quorate reg delete .quorate/incomplete`"
            }
            Incomplete::Marked(Mark::Restored) => {
                "Start again from a later backup or from the snapshot, or accept the keys as they \
                 are with `quorate reg delete .quorate/incomplete`. etcd's users may be missing \
                 too, which would let every client in"
            }
            Incomplete::Unreadable => "Upgrade this node",
        }
    }
}

/// The start of the text of an [`Incomplete`], by which an import recognises such a source.
pub const HEADLINE: &str = "the registry is incomplete";

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HEADLINE}: {}. {}", self.cause(), self.remedy())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Occupied(state) => state.fmt(f),
            Refusal::Superseded => {
                f.write_str("another import has begun, or this one's mark has been deleted")
            }
        }
    }
}

/// Returns the mark after a step of the import `id`, in a registry that is in `state`.
///
/// # Errors
///
/// Returns why the import must not continue.
pub fn advance(state: Option<Incomplete>, id: u64, step: Step) -> Result<Option<Mark>, Refusal> {
    let own = match state {
        Some(Incomplete::Marked(mark @ (Mark::Copying(it) | Mark::Following(it)))) if it == id => {
            Some(mark)
        }
        Some(Incomplete::Marked(_)) | None => None,
        Some(other) => return Err(Refusal::Occupied(other)),
    };
    match (step, own) {
        (Step::Begin, _) => Ok(Some(Mark::Copying(id))),
        (_, None) => Err(Refusal::Superseded),
        (Step::Write, own) => Ok(own),
        (Step::Copied, _) => Ok(Some(Mark::Following(id))),
        (Step::Finish, _) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;

    /// Applies a step to the stored mark, and returns the registry's state.
    fn step(mark: &mut Option<Mark>, id: u64, step: Step) -> Result<Option<Incomplete>, Refusal> {
        let state =
            |mark: Option<Mark>| Incomplete::of([None, mark.map(|it| it.encode()).as_deref()]);
        *mark = advance(state(*mark), id, step)?;
        Ok(state(*mark))
    }

    #[test]
    fn an_import_is_incomplete_until_it_finishes() {
        let mut mark = None;
        let lacks_keys = [Step::Begin, Step::Write, Step::Copied, Step::Write, Step::Finish]
            .map(|it| step(&mut mark, 1, it).unwrap().map(Incomplete::lacks_keys));
        assert_eq!(lacks_keys, [Some(true), Some(true), Some(false), Some(false), None]);
    }

    #[test]
    fn a_paused_import_neither_writes_nor_finishes_after_another_has_begun() {
        for mut mark in [Some(Mark::Copying(2)), Some(Mark::Following(2)), None] {
            for late in [Step::Write, Step::Copied, Step::Finish] {
                assert_eq!(step(&mut mark, 1, late), Err(Refusal::Superseded));
            }
        }
    }

    #[test]
    fn only_its_loader_ends_the_load_of_a_snapshot() {
        let mut condition = Condition::loading([7; 32], NodeId([1; 32]));
        let state = Incomplete::of([Some(&condition.encode()), None]);
        assert_eq!(advance(state, 1, Step::Begin), Err(Refusal::Occupied(Incomplete::Loading)));
        condition.finish_loading();
        assert_eq!(Incomplete::of([Some(&condition.encode()), None]), None);
    }

    #[test]
    fn a_record_that_cannot_be_read_does_not_count_as_whole() {
        let later: Option<&[u8]> = Some(&[2, 0]);
        for values in [[later, None], [None, later]] {
            assert!(Incomplete::of(values).is_some_and(Incomplete::lacks_keys));
        }
    }
}
