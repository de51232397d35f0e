//! The setting `zones`: the services and events that an application's zones share, and what the
//! primary zone does when it is partitioned from the others.
//!
//! Each zone exports and imports only what its own definition lists, and never exports what it has
//! imported, so nothing circulates.

use alloc::format;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::event::{MAX_SUBJECTS, Pattern};
use crate::values::{Mode, Name, ValidationError};

/// What a primary zone does when it cannot reach the other zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PartitionPolicy {
    /// It keeps running. Promoting another zone causes split brain.
    Autonomous,
    /// It stops unless it reaches every standby zone, and a promotion waits until it has.
    FailSafe,
    /// A zone witness decides which zone runs. Without one, this is `FailSafe`.
    Coordinated,
}

/// An application's settings for its zones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in { services = [\"web\"] }")]
#[non_exhaustive]
pub struct ZoneSettings {
    /// By default, `Coordinated` with a witness and `Autonomous` without.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_partition: Option<PartitionPolicy>,
    /// The services that the zones can discover and call in each other.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<Name>,
    /// The subjects whose events reach the other zones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<Pattern>,
}

impl ZoneSettings {
    pub(crate) fn check(&self, mode: Mode) -> Result<(), ValidationError> {
        if mode != Mode::Singleton {
            return Err(ValidationError(
                "only a singleton has `zones`: list this application's services in that of a singleton".into(),
            ));
        }
        if self.services.len().max(self.events.len()) > MAX_SUBJECTS {
            return Err(ValidationError(format!(
                "`zones` can have at most {MAX_SUBJECTS} entries in each list"
            )));
        }
        Ok(())
    }

    /// Returns whether the program must run under leases from other zones, even without a witness.
    #[must_use]
    pub fn needs_leases(&self) -> bool {
        self.on_partition.is_some_and(|policy| policy != PartitionPolicy::Autonomous)
    }

    /// Checks that the policy allows a zone witness.
    ///
    /// # Errors
    ///
    /// Explains the conflict.
    pub fn check_witness(&self) -> Result<(), ValidationError> {
        match self.on_partition {
            None | Some(PartitionPolicy::Coordinated) => Ok(()),
            Some(_) => Err(ValidationError(
                "a zone witness needs `zones.on_partition = \"coordinated\"`: set that, or use no witness".into(),
            )),
        }
    }
}
