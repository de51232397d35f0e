//! Determines whether a store accepts writes, for `doctor`, `status`, `/readyz` and the metrics.
//!
//! The node runs the same checks as a write would, and the resulting error is classified here by
//! matches without a wildcard: a new kind of refusal does not compile until it has been classified.

use quorate_core::store::WriteError;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::data_dir::{disk, home_of};

use super::Store;
use crate::failures::write_failure;
use crate::protocol::Failure;

/// Free space, in bytes, below which the disk counts as full, because the next write may stop the
/// store.
const FULL_DISK_BYTES: u64 = 1 << 20;

/// Whether a store accepts writes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Writability {
    /// The store accepts writes.
    Writable,
    /// The store is read-only by design: it is a mirror's replica, or archived.
    ReadOnly(String),
    /// The store does not accept writes yet, but nothing is wrong: the node is still joining it.
    Pending(String),
    /// The store refuses every write, or its writes would be useless. The text gives the remedy.
    Refused(Cause, String),
}

/// Why a store refuses every write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Cause {
    NotAMember,
    Removed,
    Forked,
    /// The record log was restored or damaged, and may be missing entries that this node wrote.
    Incomplete,
    ClockAhead,
    MemoryLimit,
    Disk,
    MissingKey,
    /// The store cannot be opened, or has stopped.
    Unavailable,
}

impl Cause {
    /// Returns a short description that reveals no store name, path or key, for unauthenticated
    /// callers.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Cause::NotAMember => "not a member",
            Cause::Removed => "removed",
            Cause::Forked => "forked",
            Cause::Incomplete => "restored or damaged log",
            Cause::ClockAhead => "clock ahead",
            Cause::MemoryLimit => "memory limit",
            Cause::Disk => "full or failed disk",
            Cause::MissingKey => "missing encryption key",
            Cause::Unavailable => "not open",
        }
    }
}

impl Writability {
    pub(super) fn unavailable(failure: Failure) -> Writability {
        Writability::Refused(Cause::Unavailable, failure.message)
    }

    /// Returns the reason why the store does not accept writes, whether or not that is a fault.
    #[must_use]
    pub fn refusal(self) -> Option<String> {
        match self {
            Writability::Writable => None,
            Writability::ReadOnly(why)
            | Writability::Pending(why)
            | Writability::Refused(_, why) => Some(why),
        }
    }
}

/// The scope of a write refusal: how much it implies about the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// The refusal concerns only one request.
    Request,
    /// The refusal is transient.
    Moment,
    Mirror,
    Store(Cause),
}

fn scope(error: &NodeError) -> Scope {
    match error {
        NodeError::Write(error) => match error {
            WriteError::NotAMember => Scope::Store(Cause::NotAMember),
            WriteError::Removed => Scope::Store(Cause::Removed),
            WriteError::Forked => Scope::Store(Cause::Forked),
            WriteError::CatchingUp | WriteError::Lost { .. } => Scope::Store(Cause::Incomplete),
            WriteError::ClockAhead { .. } => Scope::Store(Cause::ClockAhead),
            WriteError::Mirror => Scope::Mirror,
            WriteError::Busy => Scope::Moment,
            WriteError::WrongType { .. }
            | WriteError::NotFound { .. }
            | WriteError::TooMuch(_)
            | WriteError::Overflow { .. }
            | WriteError::AlreadyInvited(_)
            | WriteError::MayNotRemove(_)
            | WriteError::RemovedForGood(_)
            | WriteError::NotSealed
            | WriteError::Unread { .. }
            | WriteError::NotInSet { .. } => Scope::Request,
        },
        NodeError::Full { .. } => Scope::Store(Cause::MemoryLimit),
        NodeError::DiskFull { .. } => Scope::Store(Cause::Disk),
        NodeError::Stopped | NodeError::Host(_) | NodeError::Key(_) => {
            Scope::Store(Cause::Unavailable)
        }
        NodeError::Join(_)
        | NodeError::OtherGuest { .. }
        | NodeError::Forgotten
        | NodeError::Prune(_)
        | NodeError::Load(_)
        | NodeError::Votes { .. }
        | NodeError::Damaged { .. }
        | NodeError::NoAddress
        | NodeError::AddressTooLong
        | NodeError::Content(_) => Scope::Request,
    }
}

impl Store {
    /// Returns whether this store currently accepts writes.
    pub async fn writability(&self) -> Result<Writability, Failure> {
        let node = &self.handles.node;
        if let Some(why) = &self.handles.closed {
            return Ok(Writability::ReadOnly(why.clone()));
        }
        if self.handles.joining.as_ref().is_some_and(|joining| joining.is_alone()) {
            return Ok(Writability::Pending("this node has not joined its mesh yet".to_owned()));
        }
        if let Some(error) = node.write_refusal().await? {
            return self.explain(error).await;
        }
        if let Some(why) = self.disk_fault() {
            return Ok(Writability::Refused(Cause::Disk, why));
        }
        // In the remaining cases writes are accepted, but clients should not be directed to this
        // node.
        if node.is_said_to_be_removed().await? {
            let why = "another member reports that this node was removed: no other node accepts its writes";
            return Ok(Writability::Refused(Cause::Removed, why.to_owned()));
        }
        if node.sealing().await?.is_some_and(|sealing| !sealing.has_newest) {
            let why = "this node does not have the store's current encryption key and cannot read other \
                 members' writes: connect it to a member that has the key";
            return Ok(Writability::Refused(Cause::MissingKey, why.to_owned()));
        }
        Ok(Writability::Writable)
    }

    async fn explain(&self, error: NodeError) -> Result<Writability, Failure> {
        if matches!(error, NodeError::Write(WriteError::CatchingUp))
            && self.handles.node.was_suspect()
        {
            let store = self.declared.as_ref().map(|store| format!("--store {} ", store.name));
            let why = format!(
                "the log was restored or damaged, and writes resume once every member has confirmed \
                 that it is complete. If nothing newer exists anywhere, or only on lost members that \
                 no other node can remove, run `quorate {}doctor --trust-disk`",
                store.unwrap_or_default()
            );
            return Ok(Writability::Refused(Cause::Incomplete, why));
        }
        let scope = scope(&error);
        let why = write_failure(&self.handles, error).message;
        let is_secondary = || home_of(&self.handles.data).is_some();
        Ok(match scope {
            Scope::Mirror => Writability::ReadOnly(why),
            Scope::Request | Scope::Moment => Writability::Pending(why),
            // Every member briefly passes through this state when a store is created, which must
            // not take them all out of service.
            Scope::Store(Cause::NotAMember) if is_secondary() => {
                let status = self.handles.node.quick_status().await?;
                if status.forks.is_empty() {
                    let name = self.declared.as_ref().map_or("NAME", |store| &store.name);
                    Writability::Pending(format!(
                        "this node is waiting to be invited by a member that has the store. If all \
                         of those are lost, run `quorate store archive {name}`"
                    ))
                } else {
                    let why =
                        format!("a fork has cancelled this node's invitation; {REPLACE_STORE}");
                    Writability::Refused(Cause::Forked, why)
                }
            }
            Scope::Store(Cause::Forked) if is_secondary() => {
                let why = format!(
                    "this node has forked its chain in the store and cannot write to it; {REPLACE_STORE}"
                );
                Writability::Refused(Cause::Forked, why)
            }
            Scope::Store(cause) => Writability::Refused(cause, why),
        })
    }

    fn disk_fault(&self) -> Option<String> {
        if let Some(error) = &self.recent_failure {
            return Some(format!(
                "the store stopped within the last minute and was reopened: {error}"
            ));
        }
        let data = self.handles.data.display();
        match disk(&self.handles.data) {
            Err(error) => Some(format!("{data}: {error}")),
            Ok(disk) if disk.is_read_only => {
                Some(format!("the disk of {data} is read-only: repair it and restart the node"))
            }
            Ok(disk) if disk.free_bytes.is_some_and(|free| free < FULL_DISK_BYTES) => {
                Some(format!("the disk of {data} is full: free some space"))
            }
            Ok(_) => None,
        }
    }
}

const REPLACE_STORE: &str =
    "export the store, run `quorate store archive` and `quorate store create`, and import it again";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_wide_refusals_are_distinguished_from_per_request_ones() {
        for (error, expected) in [
            (NodeError::Full { most_mb: 1 }, Scope::Store(Cause::MemoryLimit)),
            (WriteError::ClockAhead { ahead_ms: 1 }.into(), Scope::Store(Cause::ClockAhead)),
            (WriteError::Lost { seq: 1, waiting: 1 }.into(), Scope::Store(Cause::Incomplete)),
            (WriteError::Mirror.into(), Scope::Mirror),
            (WriteError::NotSealed.into(), Scope::Request),
        ] {
            assert_eq!(scope(&error), expected, "{error}");
        }
    }
}
