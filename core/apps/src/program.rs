//! How a definition's program runs on a node.
//!
//! A [`backend`] runs it as a process, a unit or a container. It may need an [`artifact`] and
//! [`secrets`] first. [`validation`] checks that the settings suit the backend and the node.

pub mod artifact;
pub mod backend;
mod commands;
#[doc(hidden)]
pub mod container_user;
#[doc(hidden)]
pub mod own_user;
pub mod secrets;
mod stack_checks;
pub mod validation;
mod volume_image;
