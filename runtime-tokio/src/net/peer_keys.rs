//! Shares the [`KeyTable`] among connections, and saves its pins in the file `peer-keys`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use quorate_machine::{NodeId, WallTime};
use quorate_store::identity::pins::KeyTable;
use quorate_store::keys::{KeyChain, KeyRefusal, KnownKey};
use tokio::sync::watch;
use tracing::warn;

use crate::disk::files;

const FILE: &str = "peer-keys";
/// Minimum interval between two warnings about refused keys, in milliseconds.
const WARN_EVERY_MS: u64 = 60_000;

/// What a process knows about other nodes' keys.
#[derive(Debug)]
pub(crate) struct PeerKeys {
    state: Mutex<State>,
    /// Notified when a key may have become unacceptable, including this node's own.
    pub(super) changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    table: KeyTable,
    file: Option<PathBuf>,
    refused: u64,
    last_refused: Option<(NodeId, WallTime)>,
    warned_at: u64,
}

impl State {
    fn save(&self) {
        let Some(file) = &self.file else { return };
        let saved = files::replace(file, |_| {
            postcard::to_vec(&self.table.pinned).map_err(io::Error::other)
        });
        if let Err(error) = saved {
            warn!(%error, "cannot save the peers' keys: replaced ones are accepted after a restart");
        }
    }
}

impl Default for PeerKeys {
    fn default() -> PeerKeys {
        PeerKeys { state: Mutex::default(), changed: watch::Sender::new(()) }
    }
}

impl PeerKeys {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the pinned keys from the data directory `dir`, and saves them there from now on.
    pub(crate) fn load(&self, dir: &Path) {
        let (mut state, file) = (self.state(), dir.join(FILE));
        match fs::read(&file).and_then(|it| postcard::from_bytes(&it).map_err(io::Error::other)) {
            Ok(pinned) => state.table.pinned = pinned,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => warn!(file = %file.display(), %error, "cannot read the peers' keys"),
        }
        state.file = Some(file);
    }

    /// Sets the keys of the members that have rotated theirs.
    pub(crate) fn set_members(&self, members: BTreeMap<NodeId, KnownKey>) {
        let mut state = self.state();
        if state.table.members != members {
            state.table.members = members;
            self.changed.send_replace(());
        }
    }

    /// Checks the key that a peer presents in a handshake, and counts a refusal.
    pub(super) fn check(&self, chain: &KeyChain, now: WallTime) -> Result<(), KeyRefusal> {
        let (mut state, node) = (self.state(), chain.node());
        let refusal = state.table.known(&node).and_then(|known| known.admits(chain, now).err());
        let Some(refusal) = refusal else { return Ok(()) };
        (state.refused, state.last_refused) = (state.refused + 1, Some((node, now)));
        if state.warned_at.abs_diff(now.0) >= WARN_EVERY_MS {
            state.warned_at = now.0;
            warn!(peer = %node.short(), key = %chain.newest().short(), "refused a node: {refusal}");
        }
        Err(refusal)
    }

    /// Returns for how long the peer's key is acceptable if nothing changes. `None` means for ever.
    pub(super) fn acceptable_for(&self, chain: &KeyChain, now: WallTime) -> Option<Duration> {
        let known = *self.state().table.known(&chain.node())?;
        if known.admits(chain, now).is_err() {
            return Some(Duration::ZERO);
        }
        let (_, until) = known.previous.filter(|(key, _)| *key == chain.newest())?;
        Some(Duration::from_millis(until.0.saturating_sub(now.0)))
    }

    /// Notes the key with which a peer has completed a handshake.
    pub(super) fn seen(&self, chain: &KeyChain) {
        self.state().table.seen(chain);
    }

    /// See [`KeyTable::pin`].
    pub(crate) fn pin(&self, node: &NodeId) {
        let mut state = self.state();
        if state.table.pin(node) {
            state.save();
            self.changed.send_replace(());
        }
    }

    /// Forgets the pinned key of `node`. Returns whether there was one.
    pub(crate) fn unpin(&self, node: &NodeId) -> bool {
        let mut state = self.state();
        let was_pinned = state.table.pinned.remove(node).is_some();
        state.save();
        was_pinned
    }

    pub(crate) fn pinned(&self) -> BTreeMap<NodeId, KnownKey> {
        self.state().table.pinned.clone()
    }

    /// Returns the number of refused handshakes, and the node and time of the last.
    pub(crate) fn refused(&self) -> (u64, Option<(NodeId, WallTime)>) {
        let state = self.state();
        (state.refused, state.last_refused)
    }
}
