//! The file `sources`: which store a directory holds, and who else has it.
//!
//! The log has the same facts, but a node needs them just when the log is unusable. The file exists
//! only while the store has other members.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mesh::ticket::MAX_TICKET_CONTACTS;
use quorate_node::{Contact, Node as Machine};
use quorate_store::store::Founding;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use crate::disk::{damage, files};
use crate::node::Node;
use crate::task;

pub(crate) const FILE: &str = "sources";
/// Minimum interval between two looks at a store that is changing.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between two writes of the file if only the log has grown.
const GROWTH_INTERVAL: Duration = Duration::from_secs(10);

/// What a node needs to fetch a store again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sources {
    pub(crate) founding: Founding,
    pub(crate) contacts: Vec<Contact>,
    /// Whether the log may start from a checkpoint, without which its entries are of no use.
    pub(crate) may_be_pruned: bool,
    /// A position that the log has durably reached. A shorter log has lost its end.
    pub(crate) reached: u64,
}

impl Sources {
    pub(crate) fn of(machine: &Machine) -> Option<Sources> {
        let (store, me) = (machine.store()?, machine.id());
        let contacts = machine.contacts().filter(|contact| contact.node != me);
        let contacts: Vec<Contact> = contacts.take(MAX_TICKET_CONTACTS).cloned().collect();
        let has_members =
            || store.membership().iter().any(|(node, it)| *node != me && it.may_hold());
        (!contacts.is_empty() || has_members()).then(|| Sources {
            founding: store.founding(),
            contacts,
            may_be_pruned: !store.rest().certificates.is_empty(),
            reached: machine.next_record(),
        })
    }

    /// Reads the file in `dir`, if it exists and is intact.
    pub(crate) fn read(dir: &Path) -> Option<Sources> {
        files::checked(&fs::read(dir.join(FILE)).ok()?)
    }

    /// Writes the file in `dir`, or removes it.
    pub(crate) fn save(sources: Option<&Sources>, dir: &Path) -> io::Result<()> {
        let file = dir.join(FILE);
        damage::clear_obstacle(&file)?;
        match sources {
            Some(sources) => files::replace(&file, |_| Ok(files::with_checksum(sources))),
            None => files::remove(&file),
        }
    }
}

/// The task that keeps the file up to date.
#[derive(Debug)]
pub(crate) struct SourcesWriter {
    stop: DropGuard,
    task: JoinHandle<()>,
}

impl SourcesWriter {
    pub(crate) fn start(node: Node, dir: PathBuf) -> SourcesWriter {
        let stop = CancellationToken::new();
        let task = task::spawn(follow(node, dir, stop.clone()));
        SourcesWriter { stop: stop.drop_guard(), task }
    }

    /// Writes the file a last time.
    pub(crate) async fn finish(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            warn!(%error, "the task that records the store's sources has failed");
        }
    }
}

async fn follow(node: Node, dir: PathBuf, stop: CancellationToken) {
    let (mut saved, mut saved_at) = (Sources::read(&dir), Instant::now());
    let (mut changes, mut has_warned) = (node.changes(), false);
    let but_growth = |it: &Option<Sources>| it.clone().map(|it| Sources { reached: 0, ..it });
    loop {
        let is_last = stop.is_cancelled();
        changes.mark_unchanged();
        let Ok(now) = node.query(Sources::of).await else { return };
        let is_urgent = is_last || but_growth(&now) != but_growth(&saved);
        if now != saved && (is_urgent || saved_at.elapsed() >= GROWTH_INTERVAL) {
            let (sources, dir) = (now.clone(), dir.clone());
            match spawn_blocking(move || Sources::save(sources.as_ref(), &dir)).await {
                Ok(Err(error)) if !std::mem::replace(&mut has_warned, true) => {
                    warn!(%error, "cannot record the store's sources: a damaged log may not be rebuilt");
                }
                _ => {}
            }
            // After a failure, the log's next growth causes another attempt.
            (saved, saved_at) = (now.clone(), Instant::now());
        }
        if is_last {
            return;
        }
        let changed = async {
            sleep(CHECK_INTERVAL).await;
            if now == saved {
                // If the node has stopped, the next query fails.
                let _ = changes.changed().await;
            }
        };
        stop.run_until_cancelled(changed).await;
    }
}
