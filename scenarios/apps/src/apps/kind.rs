//! The kinds of application that the scenarios run.

use quorate_core::apps::definition::Constraints;

/// An application's placement constraints and size.
#[derive(Clone, Debug, Default)]
pub(super) struct Requirements {
    pub(super) place: Constraints,
    pub(super) size: u32,
}

/// The mode and features of a simulated application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    /// Instance count, if the application is a pool.
    pub(crate) pool: Option<u32>,
    /// Partition count, if the application is a ring. With neither count it is a singleton.
    pub(crate) ring: Option<u32>,
    /// Whether the program exits immediately after it starts.
    pub(crate) dies: bool,
    /// Whether the application has a virtual IP.
    pub(crate) address: bool,
    /// Whether the application registers a service and receives calls.
    pub(crate) service: bool,
    /// Whether the application has a replicated database.
    pub(crate) database: bool,
    /// Whether the application is a stack.
    pub(crate) stack: bool,
    /// Indexes of the applications that must be ready before this one starts.
    pub(crate) after: &'static [u8],
    /// How the program responds to health checks.
    pub(super) pulse: HealthBehaviour,
}

impl Kind {
    pub(super) fn is_single(self) -> bool {
        self.pool.is_none() && self.ring.is_none()
    }
}

/// How a program responds to health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum HealthBehaviour {
    /// The program has no health check.
    #[default]
    None,
    /// The program stops responding some time after it becomes ready.
    Stops,
    /// The program fails some checks, but never three in a row.
    Misses,
}

/// A singleton with no optional features.
pub(super) const SINGLE: Kind = Kind {
    pool: None,
    ring: None,
    dies: false,
    address: false,
    service: false,
    database: false,
    stack: false,
    after: &[],
    pulse: HealthBehaviour::None,
};

/// Returns a pool with `count` instances.
pub(super) const fn pool(count: u32) -> Kind {
    Kind { pool: Some(count), ..SINGLE }
}
