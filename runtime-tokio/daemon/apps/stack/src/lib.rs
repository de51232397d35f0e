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
//! | `compose`, `files`, `reading`, `checkout` | find Compose, and have it read a project |
//! | `variables`, `templates`, `assignment` | merge its variables with the stored ones, and change them later |
//! | [`substitution`], `command_line` | Compose's rules for `${NAME}`, and for a command in one string |
//! | `draft`, `previous_version`, `mounts`, `ports`, `site`, `settings` | turn that into a definition and a [`Project`] |
//! | [`shipment`], `databases`, `rules` | select the files that a deploy uploads |
//! | `planning`, `migrate` | list its mounts for the plan; read what 0.3.0 has stored |
//! | `project`, `encoding`, `model` | the project as it is stored, and access to its JSON |
//! | `volume_names` | finds a volume or a container's path in the stack's volume |
//! | `release` | the services that run beside a release command |
//! | `machine` | what a project needs of its machine, and its names on the engine |
//! | `render`, `export` | the Compose file for a node, and the one for plain Compose |
//! | [`delivery`] | brings the files beside the Compose file into the volume |
//!
//! The stack's volume has this layout:
//!
//! ```text
//! volumes/KEY                  the volume that Compose calls PROJECT_KEY
//! named/NAME                   one of any other name
//! anonymous/SERVICE/PATH       an anonymous volume, or an image's `VOLUME`; PATH is escaped
//! project/PATH                 a file or directory beside the Compose file
//! parent-N/PATH                one that is N directories above it
//! host/PATH                    an absolute path
//! replaced/…                   what a deploy has replaced or removed
//! .quorate/                    what was delivered, and drafts
//! ```
#![forbid(unsafe_code)]

mod assignment;
mod checkout;
mod command_line;
mod compose;
mod databases;
pub mod delivery;
mod dockerfile;
mod draft;
mod encoding;
mod error;
mod export;
mod files;
mod machine;
mod migrate;
mod model;
mod mounts;
mod planning;
mod ports;
mod previous_version;
mod project;
mod reading;
mod release;
mod render;
mod rules;
mod settings;
pub mod shipment;
mod site;
pub mod substitution;
mod templates;
#[cfg(test)]
mod tests;
mod variables;
mod volume_names;

pub use assignment::Stored;
pub use checkout::Checkout;
pub use compose::Compose;
pub use dockerfile::dockerfile_at;
pub use draft::Draft;
pub use error::Error;
pub use export::ExportedFile;
pub use files::{Files, USUAL_NAMES};
pub use machine::MachinePort;
pub use migrate::{plan_of as plan_of_earlier_release, unreplicated_paths};
pub use planning::ImageVolumes;
pub use previous_version::Earlier;
pub use project::{Mount, OWN_DIRECTORY, Place, Project, anonymous_place, describe_place};
pub use reading::Reading;
pub use render::{
    Image, LEASE_DIRECTORY, LEASE_LINK, RESTART_LABEL, Rendered, STACK_LABEL, Site, VERSION_LABEL,
};
pub use settings::Options;
pub use volume_names::{LocateError, locate, volume_names};
