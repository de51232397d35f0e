//! The coverage marks that `content_pairs` must reach: every operation, command and event.

use quorate_core::content::layout::Part;
use quorate_core::content::{Command, Event, Why};
use quorate_sim::{joined, marks};

use super::Act;

marks! {
    /// Returns the coverage mark for an operation.
    done(Act) in ACTS {
        Act::Read { .. } => "act: read",
        Act::Hears(_) => "act: hears",
        Act::Range { .. } => "act: range",
        Act::Afar(_) => "act: afar",
        Act::Browse(_) => "act: browse",
        Act::Throng(_) => "act: throng",
        Act::Scatter(_) => "act: scatter",
        Act::Fidget(_) => "act: fidget",
        Act::Remove(_) => "act: remove",
        Act::Ail(_) => "act: ail",
        ;
        Act::Ranges => "has no peers to meet a fault among",
    }
    /// Returns the coverage mark for a command.
    asked(Command) in ASKED {
        Command::Keeps { keeps: true, .. } => "asked: keeps",
        Command::Keeps { keeps: false, .. } => "command: blob removed",
        Command::Want { part: Part::Blocks, .. } => "asked: blocks",
        Command::Want { part: Part::Groups(0), .. } => "asked: groups",
        Command::Want { part: Part::Groups(_), .. } => "asked: further groups",
        Command::Want { part: Part::Bytes { .. }, .. } => "asked: bytes",
        Command::Afar(_) => "asked: afar",
        Command::Leave(_) => "asked: leave",
        Command::Hears(_) => "asked: hears",
        Command::Read { bytes: Some(_), .. } => "asked: send",
        Command::Read { bytes: None, .. } => "command: report a missing part",
        Command::Confirm(_) => "asked: confirm",
    }
    /// Returns the coverage mark for an event.
    said(Event) in SAID {
        Event::Read { .. } => "event: read a part",
        Event::Got { .. } => "event: part received",
        Event::Failed { why: Why::Nobody(_), .. } => "tried again",
        Event::Failed { why: Why::Busy, .. } => "event: busy",
        Event::Seek { again: false, .. } => "event: seek peers",
        Event::Seek { again: true, .. } => "event: seek peers again",
        Event::Wrong { .. } => "found out",
    }
}

/// All of these coverage marks.
pub(super) const EVERY: &[&str] = joined![ACTS, ASKED, SAID];
