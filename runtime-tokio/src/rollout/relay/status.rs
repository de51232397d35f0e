//! Shared status of the Nostr relays, which their tasks update and operators read.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_machine::Time;
use quorate_quorum::nostr::PublicKey;
use quorate_quorum::relay_view::{Disagreement, QueryResponse, Seen, View};
use serde::Serialize;

use super::conversation::RelayStats;

/// The status of one Nostr relay.
#[derive(Clone, Debug, Serialize)]
pub struct RelayStatus {
    /// The relay's URL.
    pub relay: String,
    /// When the current connection was established, in seconds since the Unix epoch.
    pub connected_since: Option<u64>,
    /// The most recent connection error.
    pub error: Option<String>,
    /// An operation that the relay denies this node, with the reason.
    pub denied: Option<String>,
    /// The relay's most recent human-readable `NOTICE`.
    pub notice: Option<String>,
    /// Number of events passed from this relay to the state machine.
    pub events: u64,
    /// Number of pages of reports read.
    pub pages: u64,
    /// Number of messages from the relay that were rejected, by reason.
    pub refused: Vec<(&'static str, u64)>,
    /// The ways in which the relay disagrees with the other relays, or with itself.
    pub disagreements: Vec<Disagreement>,
}

/// The status of all relays, in the order of the settings.
#[derive(Debug)]
pub(super) struct Board(Mutex<BoardState>);

#[derive(Debug)]
struct BoardState {
    view: View,
    relays: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    url: String,
    connected_since: Option<u64>,
    stats: RelayStats,
}

impl Board {
    pub(super) fn of(urls: &[String], followed: &[PublicKey]) -> Board {
        let entry = |url: &String| Entry {
            url: url.clone(),
            connected_since: None,
            stats: RelayStats::default(),
        };
        let relays = urls.iter().map(entry).collect();
        Board(Mutex::new(BoardState { view: View::of(urls.len(), followed), relays }))
    }

    pub(super) fn connected(&self, index: usize, wall_s: u64) {
        self.inside().relays[index].connected_since = Some(wall_s);
    }

    pub(super) fn disconnected(&self, index: usize) {
        self.inside().relays[index].connected_since = None;
    }

    pub(super) fn set_stats(&self, index: usize, stats: &RelayStats) {
        self.inside().relays[index].stats.clone_from(stats);
    }

    pub(super) fn follow(&self, authors: &[PublicKey]) {
        self.inside().view.follow(authors);
    }

    pub(super) fn saw(&self, seen: Seen, now: Time) {
        self.inside().view.saw(seen, now);
    }

    pub(super) fn forged(&self, index: usize, author: PublicKey) {
        self.inside().view.forged(index, author);
    }

    pub(super) fn answered(&self, index: usize, answer: QueryResponse) {
        self.inside().view.answered(index, answer);
    }

    pub(super) fn disagreements(&self, index: usize, wall_s: u64) -> Vec<Disagreement> {
        self.inside().view.disagreements(index, wall_s)
    }

    pub(super) fn status(&self, wall_s: u64) -> Vec<RelayStatus> {
        let inside = self.inside();
        let text = |text: &Option<std::sync::Arc<str>>| text.as_deref().map(str::to_owned);
        let all = inside.relays.iter().enumerate().map(|(index, entry)| RelayStatus {
            relay: entry.url.clone(),
            connected_since: entry.connected_since,
            error: text(&entry.stats.error),
            denied: text(&entry.stats.denied),
            notice: text(&entry.stats.notice),
            events: entry.stats.events,
            pages: entry.stats.pages,
            refused: entry.stats.refused.list(),
            disagreements: inside.view.disagreements(index, wall_s),
        });
        all.collect()
    }

    /// Locks the state, ignoring poisoning: nothing panics while it is held, and the state would
    /// remain consistent anyway.
    fn inside(&self) -> MutexGuard<'_, BoardState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
