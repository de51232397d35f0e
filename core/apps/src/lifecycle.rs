//! What one node does to run the applications that are placed on it.
//!
//! The [`agent`] derives each application's [`desired_state`] from the registry, takes the steps of
//! its [activation](crate::activation), and restarts it as its [`health`] requires. Each
//! [`virtual_ip`] has a state machine of its own. A busy node paces its `starts`, and after a power cut
//! the nodes wait for each other in a [`gathering`].

pub mod agent;
pub mod desired_state;
pub mod gathering;
pub mod health;
mod starts;
pub mod virtual_ip;
