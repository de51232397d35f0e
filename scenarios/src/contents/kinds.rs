//! What `content_pairs` must reach: each act, and each thing that a node is asked and says.

use quorate_core::content::shape::Part;
use quorate_core::content::{Command, Event, Why};
use quorate_sim::{joined, marks};

use super::Act;

marks! {
    /// What readers do, and what becomes of those who have it.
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
        Act::Alone => "has no peers to meet a fault among",
    }
    /// What its host asks.
    asked(Command) in ASKED {
        Command::Keeps { keeps: true, .. } => "asked: keeps",
        Command::Keeps { keeps: false, .. } => "asked: keeps no more",
        Command::Want { part: Part::Blocks, .. } => "asked: blocks",
        Command::Want { part: Part::Groups(0), .. } => "asked: groups",
        Command::Want { part: Part::Groups(_), .. } => "asked: further groups",
        Command::Want { part: Part::Bytes { .. }, .. } => "asked: bytes",
        Command::Afar(_) => "asked: afar",
        Command::Leave(_) => "asked: leave",
        Command::Hears(_) => "asked: hears",
        Command::Read { bytes: Some(_), .. } => "asked: send",
        Command::Read { bytes: None, .. } => "asked: say that it lacks",
    }
    /// What its host is told.
    said(Event) in SAID {
        Event::Read { .. } => "said: read",
        Event::Got { .. } => "said: got",
        Event::Failed { why: Why::Nobody(_), .. } => "tried again",
        Event::Failed { why: Why::Busy, .. } => "said: busy",
        Event::Seek { again: false, .. } => "said: seek",
        Event::Seek { again: true, .. } => "said: seek again",
        Event::Wrong { .. } => "found out",
    }
}

/// All of them.
pub(super) const EVERY: &[&str] = joined![ACTS, ASKED, SAID];
