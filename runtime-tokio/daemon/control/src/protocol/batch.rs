//! The changes of an atomic batch.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Blob;

/// One change in an atomic batch.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum BatchChange {
    Put { key: Blob, value: Blob },
    Delete { key: Blob },
    CounterAdd { key: Blob, delta: i64 },
    SetAdd { key: Blob, member: Blob },
    SetRemove { key: Blob, member: Blob },
}

impl BatchChange {
    /// Returns the key that it changes.
    #[must_use]
    pub fn key(&self) -> &Blob {
        match self {
            BatchChange::Put { key, .. }
            | BatchChange::Delete { key }
            | BatchChange::CounterAdd { key, .. }
            | BatchChange::SetAdd { key, .. }
            | BatchChange::SetRemove { key, .. } => key,
        }
    }
}
