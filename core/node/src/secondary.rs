//! Whether a node may found, open or write a secondary store.
//!
//! A secondary store has its own log and its own chain for each member, all signed with the member's one key. A node that
//! writes to a log which lacks some of its earlier entries forks its chain. If it founded the store, the fork also cuts
//! off every member that it invited. The host collects the facts; the decisions are made here.

use quorate_store::membership::State;

/// Whether a node keeps a declared store open. `standing` is the node's state in the main store, if it is known yet.
#[must_use]
pub fn is_kept(standing: Option<State>, archived: bool, is_for_node: bool) -> bool {
    let belongs = match standing {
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
    /// It does not exist.
    Missing,
    /// It holds the log that this node last wrote. A founder creates it before it declares the store.
    Current,
    /// It was copied, restored or damaged, or the node's whole data directory was.
    Suspect,
}

/// What the host knows about a store that it is about to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The state of its directory.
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
    /// As its founder: if the log is empty, nobody else holds anything, and writes start at once.
    Found,
    /// As a member: if the log is empty, writes start once the node has been invited.
    Join,
    /// The log may lack entries of this node: no writes until every member has confirmed that it holds no more.
    Recover,
}

impl Facts {
    /// How the store is opened.
    #[must_use]
    pub fn opening(self) -> Opening {
        let may_have_written = self.is_founder || self.opened_before || self.node_restored;
        match self.directory {
            Directory::Suspect => Opening::Recover,
            Directory::Missing if may_have_written => Opening::Recover,
            Directory::Current if self.is_founder => Opening::Found,
            Directory::Missing | Directory::Current => Opening::Join,
        }
    }
}

/// How far a suspect store has recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// Entries in its log.
    pub entries: u64,
    /// The store is also for other members of the mesh.
    pub is_shared: bool,
    /// A connected member has not yet sent everything that it holds.
    pub is_receiving: bool,
}

impl Recovery {
    /// Whether the operator's statement that the node's disk is current extends to this store. It does not where the
    /// store is evidently incomplete: the next write would fork it.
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
