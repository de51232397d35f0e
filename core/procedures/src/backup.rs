//! Stores an application's data outside the cluster.
//!
//! - [`parts`] copies each database into a backup, from any replica that delivers it.
//! - [`shipping`] takes a primary's snapshots, and appends increments to the latest one.
//! - [`location`] finds the newest data among the snapshots, and deletes those that have expired.

pub mod location;
pub mod parts;
pub mod shipping;
