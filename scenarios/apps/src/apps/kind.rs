//! The kinds of programs that scenarios run.

use quorate_core::apps::definition::Place;

/// What an application wants of its nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Wants {
    pub(super) place: Place,
    pub(super) size: u32,
}

/// What kind of program an application is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    /// On so many nodes; a singleton otherwise,
    pub(crate) pool: Option<u32>,
    /// or a ring with so many partitions.
    pub(crate) ring: Option<u32>,
    /// Its program ends as soon as it has begun.
    pub(crate) dies: bool,
    /// An address moves with it.
    pub(crate) address: bool,
    /// Others find it by its name, and call it.
    pub(crate) service: bool,
    /// Other nodes have copies of its database.
    pub(crate) database: bool,
    /// It starts once each of these is ready somewhere.
    pub(crate) after: &'static [u8],
    /// How it answers when it is asked how it is.
    pub(super) pulse: Pulse,
}

impl Kind {
    pub(super) fn is_single(self) -> bool {
        self.pool.is_none() && self.ring.is_none()
    }
}

/// How a program answers that is asked how it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pulse {
    /// It is not asked.
    #[default]
    None,
    /// Some time after it is ready it answers no more.
    Stops,
    /// Of three answers one comes at least.
    Misses,
}

/// A singleton, and nothing special about it.
pub(super) const SINGLE: Kind = Kind {
    pool: None,
    ring: None,
    dies: false,
    address: false,
    service: false,
    database: false,
    after: &[],
    pulse: Pulse::None,
};

/// A pool on so many nodes.
pub(super) const fn pool(count: u32) -> Kind {
    Kind { pool: Some(count), ..SINGLE }
}
