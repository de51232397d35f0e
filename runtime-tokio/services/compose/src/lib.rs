//! Converts a Compose file into application definitions, and reads dotenv files.
//!
//! Each part of the conversion removes the keys that it understands from the YAML tree. Whatever
//! remains becomes a [`Note`], so no setting is dropped silently. The caller supplies the
//! validation, and a setting that it refuses becomes a note too.
//!
//! | modules | job |
//! |---|---|
//! | `text`, `yaml`, [`dotenv`], `interpolate`, `values` | read files and values |
//! | `project`, `source`, `selection` | run the conversion; find its variables; choose and order the services |
//! | `service`, `environment`, `health`, `ports`, `network`, `volumes` | convert groups of keys |
//! | `replication` | decides which mounts are replicated |
//! | `draft`, `note` | build a definition's text |
//! | `budget` | limits the work |

mod budget;
pub mod dotenv;
mod draft;
mod environment;
mod error;
mod health;
mod interpolate;
mod network;
mod note;
mod ports;
mod project;
mod replication;
mod selection;
mod service;
mod source;
mod text;
mod values;
mod volumes;
mod yaml;

pub use draft::{Application, Validate};
pub use error::{Error, Problem};
pub use interpolate::{Variables, referenced, substitute};
pub use note::{Note, NoteKind};
pub use project::{Conversion, convert};
pub use source::Options;
pub use values::split_command;
