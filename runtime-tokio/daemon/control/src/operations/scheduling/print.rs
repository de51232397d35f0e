//! The human-readable form of a node's status.

use std::io::{self, Write};

use crate::client::output::{Output, Show};
use crate::client::text::column;
use crate::protocol::app::NodeDoc;
use crate::protocol::health::NodeState;

impl Show for NodeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let state = match self {
            NodeDoc { down: true, .. } => NodeState::Unreachable.as_str(),
            _ if let Some(restriction) = self.restriction() => restriction.as_str(),
            NodeDoc { up: true, .. } => NodeState::Up.as_str(),
            NodeDoc { idle: true, .. } => "idle",
            _ => "away",
        };
        write!(out, "{}  {state:<11}", column(&self.node))?;
        if let Some(restriction) = self.restriction().filter(|_| self.down) {
            write!(out, "  {}", restriction.as_str())?;
        }
        if let Some(capacity) = self.capacity {
            write!(out, "  capacity {capacity}")?;
        }
        if let Some(window) = &self.window {
            write!(out, "  {window} UTC")?;
        }
        for label in &self.labels {
            write!(out, "  {label}")?;
        }
        writeln!(out)?;
        self.note.iter().try_for_each(|note| out.print_note(note))?;
        match &self.apps[..] {
            [] => Ok(()),
            apps => writeln!(out, "  runs {}", apps.join(", ")),
        }
    }
}
