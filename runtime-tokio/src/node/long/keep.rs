//! What a node keeps by itself: the long values that its store refers to, as far as there is room for them.
//!
//! **What comes**: content that stands at a key, or is one side of a conflict there, and is not here; a few at a time. It is
//! fetched while all of it fits into a limit that the owner sets. What does not fit is fetched when somebody reads it, and not
//! kept. What was put on this node is here in any case: perhaps nobody else has it yet.
//!
//! **What goes**: content to which nothing has referred for a while, be it that the key was written over, deleted or pruned.
//! Nothing goes while a part of the store cannot be read, for that part may refer to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::content::Command as Tell;
use quorate_core::content::shape::Shape;
use quorate_core::hash::Hash;
use quorate_core::node::{Command, Node as Machine};
use quorate_core::reference::Reference;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::blocking;
use super::fetching::Fetching;
use crate::content::shelf::{Growing, Shelf};
use crate::content::{ContentError, Keeping};
use crate::handle::Handle;
use crate::node::{Node, NodeEdge, NodeError};
use crate::random::chance;

/// Contents that are fetched at once.
const AT_ONCE: usize = 3;
/// After a change of the store others may follow: it is looked at this often at most.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Without one, it is looked again after so long, for what others have by then.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// What nobody had is asked for again after so long, and each time after twice as long,
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Of a large mesh about so many look beyond their neighbours at a time: the others get it from those, or thousands would dial whoever
/// has put it.
const SCOUTS: u64 = 32;
/// They do so in the first tries after the very first, and then in one of so many: each makes all nodes look.
const SCOUTING: (u32, u32) = (6, 60);

/// Has the machine know what it may serve.
pub(super) async fn tell(handle: &Handle<NodeEdge>, content: Hash, keeps: bool) {
    // One that has stopped serves nothing.
    let _ = handle.command(Command::Content(Tell::Keeps { content, keeps })).await;
}

/// What a store refers to, and what of it is here.
struct Keeper {
    node: Node,
    handle: Handle<NodeEdge>,
    shelf: Arc<Shelf>,
    keeping: Keeping,
    fetches: JoinSet<(Hash, Result<(), ContentError>)>,
    under_way: BTreeMap<Hash, tokio::task::AbortHandle>,
    /// What came to nothing: when it is tried again, and how often it was.
    later: BTreeMap<Hash, (Instant, u32)>,
    /// Since when nothing refers to it.
    idle: BTreeMap<Hash, Instant>,
    told_full: bool,
}

/// Follows a store as long as its node runs.
pub(crate) async fn keep(
    node: Node,
    shelf: Arc<Shelf>,
    keeping: Keeping,
    mut moves: watch::Receiver<u64>,
) {
    let handle = node.handle.clone();
    let mut keeper = Keeper {
        node,
        handle,
        shelf,
        keeping,
        fetches: JoinSet::new(),
        under_way: BTreeMap::new(),
        later: BTreeMap::new(),
        idle: BTreeMap::new(),
        told_full: false,
    };
    for content in keeper.shelf.kept().into_keys() {
        tell(&keeper.handle, content, true).await;
    }
    loop {
        let begun = Instant::now();
        let has_any = match keeper.look().await {
            Ok(has_any) => has_any,
            Err(NodeError::Stopped) => return,
            Err(error) => {
                // It was pruned meanwhile, or is damaged: the next look tells.
                debug!(%error, "cannot see what the store refers to");
                true
            }
        };
        // Where many keys have long values, a look takes a while.
        sleep(LOOK_EVERY.max(begun.elapsed() * 20)).await;
        tokio::select! {
            moved = moves.changed() => if moved.is_err() { return },
            Some(ended) = keeper.fetches.join_next(), if !keeper.fetches.is_empty() => {
                keeper.ended(ended.ok()).await;
            }
            () = sleep(LOOK_AGAIN), if has_any => {}
        }
    }
}

impl Keeper {
    /// Looks at what the store refers to now: begins to fetch what is lacking, and removes what is not needed. Whether there
    /// is anything of either, or may be.
    async fn look(&mut self) -> Result<bool, NodeError> {
        let refers =
            |machine: &Machine| machine.store().is_some_and(|store| store.dag().has_references());
        if !self.handle.peek(refers).await? && self.shelf.is_empty() {
            self.shelf.lacks(0, 0);
            return Ok(false);
        }
        while let Some(ended) = self.fetches.try_join_next() {
            self.ended(ended.ok()).await;
        }
        // In this order: what is being put is pinned until its entry shows in a snapshot.
        let unpinned = self.shelf.unpinned();
        let whole = self.handle.query(|machine, _| is_whole(machine)).await?;
        let snapshot = self.node.snapshot().await?;
        let wanted = snapshot.references().await?;
        self.under_way.retain(|content, fetch| {
            let stays = wanted.contains_key(content);
            if !stays {
                fetch.abort();
            }
            stays
        });
        if whole {
            self.collect(unpinned, &wanted).await;
        }
        let members = |machine: &Machine| {
            machine.store().map_or(0, |store| store.membership().iter().count())
        };
        let members = self.handle.peek(members).await?;
        self.begin(wanted, members as u64);
        Ok(true)
    }

    /// Removes what nothing has referred to for long enough.
    async fn collect(&mut self, unpinned: Vec<Hash>, wanted: &BTreeMap<Hash, Reference>) {
        let now = Instant::now();
        let idle: BTreeSet<Hash> =
            unpinned.into_iter().filter(|content| !wanted.contains_key(content)).collect();
        self.idle.retain(|content, _| idle.contains(content));
        for content in idle {
            if now.duration_since(*self.idle.entry(content).or_insert(now)) < self.keeping.linger {
                continue;
            }
            self.idle.remove(&content);
            tell(&self.handle, content, false).await;
            let shelf = Arc::clone(&self.shelf);
            match blocking(move || shelf.remove(&content)).await {
                Ok(()) => info!(%content, "removed a long value: nothing refers to it any more"),
                Err(error) => warn!(%content, %error, "cannot remove a long value"),
            }
        }
        let (shelf, wanted) =
            (Arc::clone(&self.shelf), wanted.keys().copied().collect::<BTreeSet<Hash>>());
        let removed = blocking(move || shelf.remove_parts(|content| wanted.contains(content)));
        if let Err(error) = removed.await {
            warn!(%error, "cannot remove what was fetched of long values");
        }
    }

    /// Begins to fetch what is lacking, the short ones first, for most of them fit.
    fn begin(&mut self, wanted: BTreeMap<Hash, Reference>, members: u64) {
        let kept = self.shelf.kept();
        self.later.retain(|content, _| wanted.contains_key(content));
        let lacking = wanted.keys().filter(|content| !kept.contains_key(content)).count();
        self.shelf.lacks(lacking, self.later.len());
        let fetched = self.under_way.keys().filter_map(|content| wanted.get(content));
        let mut taken = kept.values().sum::<u64>() + fetched.map(|one| one.bytes).sum::<u64>();
        let lacking = wanted.into_values().filter(|one| {
            !kept.contains_key(&one.content) && !self.under_way.contains_key(&one.content)
        });
        let mut lacking: Vec<Reference> = lacking.collect();
        lacking.sort_unstable_by_key(|one| (one.bytes, one.content));
        let now = Instant::now();
        for Reference { content, bytes, .. } in lacking {
            if self.later.get(&content).is_some_and(|(at, _)| *at > now) {
                continue;
            }
            taken += bytes;
            let is_full = taken > self.keeping.limit_bytes;
            if is_full && !self.told_full {
                let limit_bytes = self.keeping.limit_bytes;
                info!(
                    limit_bytes,
                    "there is no room for further long values: they are fetched when they are read"
                );
            }
            self.told_full = is_full;
            if is_full || self.under_way.len() >= AT_ONCE {
                return;
            }
            let (handle, shelf) = (self.handle.clone(), Arc::clone(&self.shelf));
            let tries = self.later.get(&content).map_or(0, |(_, tries)| *tries);
            let is_due = tries > 0 && (tries <= SCOUTING.0 || tries.is_multiple_of(SCOUTING.1));
            let afar = is_due && chance() % members.max(1) < SCOUTS;
            let fetch = async move {
                (content, fetch(handle, shelf, (content, Shape::new(bytes)), afar).await)
            };
            self.under_way.insert(content, self.fetches.spawn(fetch));
        }
    }

    /// A fetch has ended; `None` if it was broken off.
    async fn ended(&mut self, ended: Option<(Hash, Result<(), ContentError>)>) {
        let Some((content, fetched)) = ended else { return };
        self.under_way.remove(&content);
        match fetched {
            Ok(()) => {
                self.later.remove(&content);
                tell(&self.handle, content, true).await;
                debug!(%content, "fetched a long value");
            }
            Err(error) => {
                let before = self.later.get(&content).map_or(0, |(_, tries)| *tries);
                let pause = (FIRST_PAUSE * (1 << before.min(8))).min(LONGEST_PAUSE);
                if before == 0 || matches!(error, ContentError::Disk(_)) {
                    info!(%content, %error, "a long value has not come yet");
                }
                self.later.insert(content, (Instant::now() + pause, before + 1));
            }
        }
    }
}

/// Whether all that refers to something shows: no part of the store is damaged, on its way, or without its key.
fn is_whole(machine: &Machine) -> bool {
    let sealed = machine.store().and_then(|store| store.sealing());
    let is_read = sealed.is_none_or(|sealing| sealing.sealed == 0 && sealing.opening == 0);
    is_read && machine.status().damaged == 0 && !machine.awaits_snapshot()
}

/// Content that is being fetched, for as long as somebody does so.
struct Held(Arc<Growing>);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.pause();
    }
}

/// Fetches all of one content.
async fn fetch(
    handle: Handle<NodeEdge>,
    shelf: Arc<Shelf>,
    (content, shape): (Hash, Shape),
    afar: bool,
) -> Result<(), ContentError> {
    let growing = Held(blocking(move || Growing::begin(shelf, content, shape)).await?);
    let before = Some(Arc::clone(&growing.0));
    let mut fetching =
        Fetching::begin(handle, (content, shape), 0..shape.bytes(), before, None).await?.afar(afar);
    while let Some((at, bytes)) = fetching.next().await? {
        let (growing, groups) = (Arc::clone(&growing.0), fetching.groups_at(at).to_vec());
        blocking(move || growing.write(at, &bytes, &groups)).await?;
    }
    let whole = Arc::clone(&growing.0);
    blocking(move || whole.finish()).await
}
