//! Decides whether a node may create, open or write a secondary store.
//!
//! A secondary store has its own log and its own chain for each member, all signed with the
//! member's one key. A node that writes to a log that is missing some of its earlier entries forks
//! its chain. If it created the store, the fork also cuts off every member that it invited. The
//! host collects the facts, and this module makes the decisions.

pub mod declaration;
pub mod members;

use quorate_store::membership::State;

use crate::Node;

/// Returns whether a node keeps a declared store open. `state` is the node's membership state in
/// the main store, if known.
#[must_use]
pub fn is_kept(state: Option<State>, archived: bool, is_for_node: bool) -> bool {
    let belongs = match state {
        // A forked node still reads, and its own invitation may arrive after a declaration.
        Some(State::Active | State::Forked) | None => true,
        // A mirror of the main store is never invited to the others.
        Some(State::Removed | State::Mirror) => false,
    };
    belongs && is_for_node && !archived
}

/// The state of a store's directory before it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// The directory does not exist.
    Missing,
    /// The directory holds the log that this node last wrote. A founder creates it before it
    /// declares the store.
    Current,
    /// The directory was copied, restored or damaged, alone or as part of the node's data
    /// directory.
    Suspect,
}

/// What the host knows about a store that it is about to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The state of the store's directory.
    pub directory: Directory,
    /// This node declared the store.
    pub is_founder: bool,
    /// This node has a record of having opened the store.
    pub opened_before: bool,
    /// The node's data directory was restored, so that record may be incomplete.
    pub node_restored: bool,
}

/// How a store is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Opening {
    /// As its founder: if the log is empty, no other node has any entries, and writes start
    /// immediately.
    Found,
    /// As a member: if the log is empty, writes start once the node has been invited.
    Join,
    /// The log may be missing this node's entries: writes are refused until every member has
    /// confirmed that it has no more of them.
    Recover,
}

impl Facts {
    /// Returns how the store must be opened.
    #[must_use]
    pub fn opening(self) -> Opening {
        let may_have_written = self.is_founder || self.opened_before || self.node_restored;
        bug!(lost_store_is_founded_again => if self.is_founder && self.directory == Directory::Missing {
            return Opening::Found;
        });
        bug!(restored_node_trusts_its_stores => if self.directory == Directory::Suspect {
            return Facts { directory: Directory::Current, ..self }.opening();
        });
        match self.directory {
            Directory::Suspect => Opening::Recover,
            Directory::Missing if may_have_written => Opening::Recover,
            Directory::Current if self.is_founder => Opening::Found,
            Directory::Missing | Directory::Current => Opening::Join,
        }
    }
}

/// Returns whether the main store of a restored node again has every declaration that the node ever
/// saw. The node may have written to those stores, and to no later one.
#[must_use]
pub fn knows_all_declarations(main: &Node) -> bool {
    main.status().writable && !main.is_opening()
}

/// The recovery progress of a store whose log may be incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The number of entries in the store's log.
    pub entries: u64,
    /// Whether other members of the mesh share the store.
    pub is_shared: bool,
    /// Whether a connected member has not yet sent all its entries.
    pub is_receiving: bool,
}

impl Recovery {
    /// Returns whether the operator's statement that the node's disk is current extends to this
    /// store. It does not if the store is evidently incomplete, because the next write would fork
    /// the node's chain.
    #[must_use]
    pub fn may_be_trusted(self) -> bool {
        // A shared store holds at least the invitations.
        !self.is_receiving && (self.entries > 0 || !self.is_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_facts() -> impl Iterator<Item = Facts> {
        [Directory::Missing, Directory::Current, Directory::Suspect].into_iter().flat_map(
            |directory| {
                (0..8).map(move |bits| Facts {
                    directory,
                    is_founder: bits & 1 != 0,
                    opened_before: bits & 2 != 0,
                    node_restored: bits & 4 != 0,
                })
            },
        )
    }

    #[test]
    fn only_a_current_log_or_a_first_visit_skips_recovery() {
        let first_visit = Facts {
            directory: Directory::Missing,
            is_founder: false,
            opened_before: false,
            node_restored: false,
        };
        for facts in all_facts() {
            let is_safe = facts.directory == Directory::Current || facts == first_visit;
            assert_eq!(facts.opening() != Opening::Recover, is_safe, "{facts:?}");
        }
    }

    #[test]
    fn a_store_is_founded_only_in_the_directory_that_its_founder_prepared() {
        for facts in all_facts() {
            let is_prepared = facts.is_founder && facts.directory == Directory::Current;
            assert_eq!(facts.opening() == Opening::Found, is_prepared, "{facts:?}");
        }
    }

    #[test]
    fn removed_nodes_and_mirrors_keep_no_secondary_store() {
        assert!(is_kept(Some(State::Active), false, true) && is_kept(None, false, true));
        assert!(!is_kept(Some(State::Removed), false, true));
        assert!(!is_kept(Some(State::Mirror), false, true));
        assert!(!is_kept(Some(State::Active), true, true));
        assert!(!is_kept(Some(State::Active), false, false));
    }

    #[test]
    fn an_incomplete_store_is_not_trusted_with_the_node() {
        let complete = Recovery { entries: 3, is_shared: true, is_receiving: false };
        assert!(complete.may_be_trusted());
        assert!(!Recovery { entries: 0, ..complete }.may_be_trusted());
        assert!(!Recovery { is_receiving: true, ..complete }.may_be_trusted());
        assert!(Recovery { entries: 0, is_shared: false, ..complete }.may_be_trusted());
    }
}
