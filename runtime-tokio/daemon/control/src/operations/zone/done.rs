//! The reply to a change of an application's zones.

use std::io::{self, Write};

use quorate_core::apps::values::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, Show};
use crate::protocol::{Document, Tags};

/// This zone's part in an application has changed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangedZone")]
pub struct DoneDoc {
    name: String,
    /// The outcome.
    done: Done,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ZoneChange")]
pub(super) enum Done {
    Follows,
    Witnesses,
    Parted,
    Promoted,
}

impl DoneDoc {
    pub(super) fn new(name: &Name, done: Done) -> DoneDoc {
        DoneDoc { name: name.to_string(), done }
    }
}

impl Document for DoneDoc {
    const TAGS: Tags<'static> = Tags::answer("zone", "done");
}

impl Show for DoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let name = &self.name;
        match self.done {
            Done::Follows => writeln!(
                out,
                "this zone is now a standby for {name}; `quorate zone status {name}` shows the \
                 replication progress"
            ),
            Done::Witnesses => writeln!(
                out,
                "{name} has a witness: if its primary zone is lost, it fails over to a standby zone automatically"
            ),
            Done::Parted => writeln!(out, "{name} is no longer replicated to other zones"),
            Done::Promoted => writeln!(
                out,
                "this zone is now the primary for {name}; check its progress with `quorate app status {name}`"
            ),
        }
    }
}
