//! What the scenarios of databases must reach: each act, and each thing that a copy is asked and says.

use quorate_core::replication::{Command, Event, Why};
use quorate_sim::marks;

use super::Act;

marks! {
    /// What programs and people do.
    done(Act) in ACTS {
        Act::Write => "act: write",
        Act::Many(_) => "act: many",
        Act::Large { .. } => "act: large",
        Act::Restore => "act: restore",
        Act::Resign => "act: resign",
        Act::Meddle => "act: meddle",
        Act::Damage => "act: damage",
        Act::Deafen(_) => "act: deafen",
    }
    /// What its host says.
    asked(Command) in ASKED {
        Command::Lead(_) => "asked: lead",
        Command::Resign => "asked: resign",
        Command::Registered(_) => "asked: registered",
        Command::Changed { body, .. } if body.is_empty() => "asked: changed, without pages",
        Command::Changed { .. } => "asked: changed",
        Command::Lost => "asked: lost",
        Command::Fetched { found: Some(_), .. } => "asked: fetched",
        Command::Fetched { found: None, .. } => "asked: not fetched",
    }
    /// What its host is told.
    said(Event) in SAID {
        Event::Write { .. } => "said: write",
        Event::Fetch { .. } => "said: fetch",
        Event::Ready(_) => "said: ready",
        Event::CannotLead { why: Why::NotInSync, .. } => "not promoted",
        Event::CannotLead { why: Why::Overtaken, .. } => "overtaken",
        Event::Durable(_) => "said: durable",
        Event::Deposed(_) => "deposed",
        Event::Short { .. } => "too few copies",
        Event::Replaced { aside: true, .. } => "said: replaced, and set aside",
        Event::Replaced { aside: false, .. } => "said: replaced",
    }
}
