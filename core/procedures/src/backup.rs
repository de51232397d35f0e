//! Stores a cluster's state and its applications' data outside the cluster.
//!
//! - [`plan`] records where the cluster's backups go, [`duty`] says which node writes what, and [`coverage`] how far they reach.
//! - [`following`] backs up what has no primary, after each change.
//! - [`parts`] copies each database into a backup, from any replica that delivers it.
//! - [`shipping`] takes a primary's snapshots, and appends increments to the latest one.
//! - [`location`] finds the newest data among the snapshots, and deletes those that have expired.

pub mod coverage;
pub mod duty;
pub mod following;
pub mod location;
pub mod parts;
pub mod plan;
pub mod shipping;
