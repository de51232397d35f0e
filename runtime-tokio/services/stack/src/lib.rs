//! Compose projects as [stacks](quorate_apps::stack).
//!
//! Compose itself reads a project, and Compose starts its containers. In between, the project is the JSON
//! that `docker compose config` prints, in which includes, profiles and variables are resolved. This
//! package changes only the keys that concern data, names, ports and restarts, and passes all others on.
//!
//! An override file could not do that: it would need the user's files and variables on every node, and it
//! cannot remove a mount or a port in the versions of Compose that distributions ship.
//!
//! | modules | job |
//! |---|---|
//! | `compose`, `reading` | find Compose, and have it read a project |
//! | `draft`, `mounts`, `ports`, `settings` | turn that into a definition and a [`Project`] |
//! | `project`, `model` | the project as it is stored, and access to its JSON |
//! | `release` | the services that run beside a release command |
//! | `render`, `export` | the Compose file for a node, and the one for plain Compose |
//! | [`delivery`] | brings the files beside the Compose file into the volume |
//!
//! The stack's volume has this layout:
//!
//! ```text
//! volumes/NAME                 a named volume
//! named/NAME                   one that has a `name` of its own, or is external
//! anonymous/SERVICE/PATH       an anonymous volume, or an image's `VOLUME`; PATH is escaped
//! project/PATH                 a file or directory beside the Compose file
//! parent-N/PATH                one that is N directories above it
//! host/PATH                    an absolute path that the user has chosen to replicate
//! replaced/PLACE               files from a take-over that a deploy has replaced
//! .quorate/                    what was delivered, and drafts
//! ```
#![forbid(unsafe_code)]

mod compose;
pub mod delivery;
mod dockerfile;
mod draft;
mod error;
mod export;
mod model;
mod mounts;
mod ports;
mod project;
mod reading;
mod release;
mod render;
mod settings;
#[cfg(test)]
mod tests;

pub use compose::Compose;
pub use dockerfile::dockerfile_at;
pub use draft::Draft;
pub use error::Error;
pub use export::ExportedFile;
pub use mounts::Source;
pub use project::{
    Mount, OWN_DIRECTORY, Permissions, Place, Project, anonymous_place, describe_place,
};
pub use reading::{Files, Reading, USUAL_NAMES};
pub use render::{
    Image, LEASE_DIRECTORY, RESTART_LABEL, Rendered, STACK_LABEL, Site, VERSION_LABEL,
};
pub use settings::Options;
