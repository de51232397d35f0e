//! The anti-rollback version (the *floor*): the highest version that this node has ever started. It
//! never decreases.
//!
//! Without it, an attacker who replays old votes could bring back an old, broken version. TUF calls
//! this the rollback attack, and Uptane's clients refuse "an image whose version is lower than the
//! last installed". Maintainers may still need to go back, so a vote can declare itself a
//! *rollback* of a version. Its lower target version may then run on nodes whose floor is the
//! rolled-back version, or lies between the two because they missed that version. A node that is
//! below both, or is new, runs the target like any other release. Afterwards the floor is the
//! rolled-back version. A replayed rollback is stopped by a higher floor or by its own entry in the
//! history. A rolled-back version is never run again, and the next release must have a higher
//! version.

use core::fmt;

use serde::{Deserialize, Serialize};

use super::signal::{Action, Proposal, Version};

/// The anti-rollback version: the highest version that this node has ever started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Floor(Option<Version>);

/// The reason why the anti-rollback version blocks a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Below {
    /// The proposal's version is not newer than one that has already run.
    NotNewer,
    /// The proposal is a rollback that does not apply to the highest version started on this node.
    NothingToTakeBack,
}

impl fmt::Display for Below {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Below::NotNewer => "not newer than the highest version that this node has started",
            Below::NothingToTakeBack => {
                "the rollback does not apply to the highest version that this node has started"
            }
        })
    }
}

impl Floor {
    /// Returns the anti-rollback version of a node on which `installed` was installed manually.
    #[must_use]
    pub fn at(installed: Option<Version>) -> Floor {
        Floor(installed)
    }

    /// Returns the version, or `None` if none has run.
    #[must_use]
    pub fn version(&self) -> Option<&Version> {
        self.0.as_ref()
    }

    /// Checks whether the anti-rollback version allows a proposal.
    ///
    /// # Errors
    /// Returns the reason if it does not.
    pub fn admits(&self, proposal: &Proposal) -> Result<(), Below> {
        bug!(floor_is_ignored => return Ok(()));
        bug!(newcomers_take_nothing_back => if self.0.is_none() && proposal.rollback_of.is_some() {
            return Err(Below::NothingToTakeBack);
        });
        let (admitted, or_else) = match (&self.0, &proposal.rollback_of) {
            (Some(floor), Some(of)) => {
                (floor <= of && *floor != proposal.version, Below::NothingToTakeBack)
            }
            (None, _) => return Ok(()),
            // A network can be rebooted with its current version or a newer one.
            (Some(floor), None) if proposal.action == Action::Reboot => {
                (proposal.version >= *floor, Below::NotNewer)
            }
            (Some(floor), None) => (proposal.version > *floor, Below::NotNewer),
        };
        if admitted { Ok(()) } else { Err(or_else) }
    }

    /// Raises the anti-rollback version to `version`, if that is higher.
    pub(super) fn raise(&mut self, version: &Version) {
        if self.0.as_ref().is_none_or(|floor| floor < version) {
            self.0 = Some(version.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signal::Artifact;

    fn version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    fn proposal(action: Action, to: &str, rollback_of: Option<&str>) -> Proposal {
        Proposal {
            action,
            network: "net".into(),
            version: version(to),
            artifact: Artifact([0; 32]),
            genesis: None,
            rollback_of: rollback_of.map(version),
        }
    }

    #[test]
    fn only_newer_versions_and_applicable_rollbacks_are_admitted() {
        let mut floor = Floor::at(Some(version("1.0.0")));
        let passes = |floor: &Floor, action, to: &str, back: Option<&str>| {
            floor.admits(&proposal(action, to, back)).is_ok()
        };
        let upgrade = Action::Upgrade;
        assert!(passes(&floor, upgrade, "1.0.1", None));
        assert!(!passes(&floor, upgrade, "1.0.0", None));
        assert!(!passes(&floor, upgrade, "1.0.0-rc.1", None));
        assert!(passes(&floor, Action::Reboot, "1.0.0", None));
        assert!(!passes(&floor, Action::Reboot, "0.9.0", None));
        floor.raise(&version("2.0.0"));
        floor.raise(&version("1.5.0"));
        assert_eq!(floor.version(), Some(&version("2.0.0")));
        assert!(passes(&floor, upgrade, "1.0.0", Some("2.0.0")));
        assert!(!passes(&floor, upgrade, "1.0.0", Some("1.5.0")));
        assert!(passes(&floor, upgrade, "1.0.0", Some("2.1.0")), "the node missed 2.1.0");
        assert!(
            passes(&floor, upgrade, "2.0.1", Some("2.1.0")),
            "a node below the target also follows the rollback"
        );
        assert!(
            !passes(&floor, upgrade, "2.0.0", Some("2.1.0")),
            "the target version already runs"
        );
        assert!(
            passes(&Floor::default(), upgrade, "1.0.0", Some("2.0.0")),
            "a new node follows the rollback"
        );
    }
}
