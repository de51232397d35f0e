//! Decisions about an application's replicated data.
//!
//! [`replicas`] tells from the registry which nodes are in sync, [`copies`] how many of them a
//! commit needs, and [`first_start`] whether a node may create an empty database. The other modules
//! refuse what would lose data. Replication itself is in the package `quorate-replication`.

#[doc(hidden)]
pub mod commit_gate;
pub mod copies;
pub mod first_start;
#[doc(hidden)]
pub mod loss;
#[doc(hidden)]
pub mod new_volume;
#[doc(hidden)]
pub mod paths;
pub mod replicas;
