//! Sequential model of a group of keys, for the linearizability checkers. Every written value is
//! unique, so it identifies the revision that wrote it.

use quorate_core::machine::sorted::SortedMap;
use quorate_sim::check::Model;

/// Number of keys that form one object, because transactions write several together.
pub(super) const GROUP: u8 = 2;

/// An operation on one key, or on several keys of one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Call {
    Get(u8),
    /// Writes a value, if `expected` is `None` or matches. `Some(None)` expects the key to be
    /// absent.
    Put {
        key: u8,
        expected: Option<Option<u64>>,
        value: u64,
    },
    Delete {
        key: u8,
        expected: Option<Option<u64>>,
    },
    /// Writes `puts` if `key` has the value `expected`, and otherwise reads those keys.
    Txn {
        key: u8,
        expected: Option<u64>,
        puts: Vec<(u8, u64)>,
    },
}

impl Call {
    pub(super) fn writes(&self) -> bool {
        !matches!(self, Call::Get(_))
    }

    /// Returns the (key, value) pairs that the call writes if it succeeds.
    pub(super) fn values(&self) -> Vec<(u8, u64)> {
        match self {
            Call::Put { key, value, .. } => vec![(*key, *value)],
            Call::Txn { puts, .. } => puts.clone(),
            Call::Get(_) | Call::Delete { .. } => Vec::new(),
        }
    }

    fn of(&self) -> u8 {
        match self {
            Call::Get(key)
            | Call::Put { key, .. }
            | Call::Delete { key, .. }
            | Call::Txn { key, .. } => *key,
        }
    }
}

/// A key's value and version, if the key exists.
pub(super) type VersionedValue = Option<(u64, u64)>;

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Response {
    Value(VersionedValue),
    Written {
        version: u64,
    },
    Deleted {
        existed: bool,
    },
    /// The condition failed. `there` is whether the key exists.
    Stale {
        there: bool,
    },
    /// The transaction succeeded and wrote these versions.
    Swapped(Vec<u64>),
    /// The transaction's condition failed, and it read these values.
    Kept(Vec<VersionedValue>),
}

/// The existing keys of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RegistryKeys(SortedMap<u8, (u64, u64)>);

impl RegistryKeys {
    fn value(&self, key: u8) -> Option<u64> {
        self.0.get(&key).map(|(value, _)| *value)
    }

    fn put(&mut self, key: u8, value: u64) -> u64 {
        let version = self.0.get(&key).map_or(0, |(_, version)| *version) + 1;
        self.0.insert(key, (value, version));
        version
    }

    fn stale(&self, key: u8, expected: Option<Option<u64>>) -> Option<Response> {
        let current = self.value(key);
        let stale = expected.is_some_and(|expected| expected != current);
        stale.then_some(Response::Stale { there: current.is_some() })
    }
}

impl Model for RegistryKeys {
    type Call = Call;
    type Response = Response;
    type Key = u8;

    fn key(call: &Call) -> u8 {
        call.of() / GROUP
    }

    fn apply(&mut self, call: &Call) -> Response {
        match call {
            Call::Get(key) => Response::Value(self.0.get(key).copied()),
            Call::Put { key, expected, value } => self
                .stale(*key, *expected)
                .unwrap_or_else(|| Response::Written { version: self.put(*key, *value) }),
            Call::Delete { key, expected } => self
                .stale(*key, *expected)
                .unwrap_or_else(|| Response::Deleted { existed: self.0.remove(key).is_some() }),
            Call::Txn { key, expected, puts } if self.value(*key) == *expected => {
                let put = |(key, value): &(u8, u64)| self.put(*key, *value);
                Response::Swapped(puts.iter().map(put).collect())
            }
            Call::Txn { puts, .. } => {
                Response::Kept(puts.iter().map(|(key, _)| self.0.get(key).copied()).collect())
            }
        }
    }
}
