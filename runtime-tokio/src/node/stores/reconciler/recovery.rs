//! Keeps a restored or rolled-back node from forking its chain in any store.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_cluster::cluster;
use quorate_node::Command;
use quorate_node::fence::{Containment, OpenStore, contain_rollback};
use quorate_node::secondary::{Directory, Facts, Opening, knows_all_declarations};
use tracing::warn;

use super::{StoreReconciler, blocking};
use crate::disk::damage::{self, Finding, Repair};
use crate::disk::files;
use crate::node::NodeError;
use crate::node::content::blob_store::parse_hash;
use crate::node::data_dir::sources::Sources;
use crate::node::data_dir::{DataDir, secondary};
use crate::node::stores::declared::Declared;
use crate::node::stores::{
    DIR, OPENED_FILE, SPARE_OPENED_FILE, StoresError, directory, opened_before,
};

/// Returns the stores to which the node in `home` may have written, and whether that is all of them.
/// A damaged list is set aside, and the node then recovers it as after a restore.
pub(super) fn known_stores(home: &Path) -> Result<(BTreeSet<String>, bool), StoresError> {
    let (known, path) = (opened_before(home)?, home.join(DIR).join(OPENED_FILE));
    if known.iter().all(|id| parse_hash(id).is_some()) {
        if let Err(error) = save_known_stores(home, &known) {
            warn!(%error, "cannot update both copies of the list of stores");
        }
        return Ok((known, true));
    }
    damage::set_aside(&path).map_err(|error| StoresError::Io { path: path.clone(), error })?;
    Finding::new(&path, "it is not a list of stores", Repair::Done, "written again").report();
    Ok((BTreeSet::new(), false))
}

/// Writes the list of stores and its spare copy, unless they are current.
pub(super) fn save_known_stores(home: &Path, known: &BTreeSet<String>) -> Result<(), StoresError> {
    let save = |path: PathBuf, bytes: Vec<u8>| {
        if known.is_empty() || fs::read(&path).is_ok_and(|old| old == bytes) {
            return Ok(());
        }
        let folder = path.parent().expect("the file is in the data directory");
        let made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.and_then(|()| damage::clear_obstacle(&path))
            .and_then(|_| files::replace(&path, |_| Ok(bytes)))
            .map_err(|error| StoresError::Io { path, error })
    };
    let lines = known.iter().flat_map(|id| id.bytes().chain(*b"\n"));
    save(home.join(DIR).join(OPENED_FILE), lines.collect())?;
    save(home.join(SPARE_OPENED_FILE), files::with_checksum(known))
}

impl StoreReconciler {
    /// Opens or creates the directory of a store, and decides how the store is opened.
    pub(super) async fn open_directory(
        &mut self,
        declared: &Declared,
    ) -> Result<(DataDir, Opening), StoresError> {
        let path = directory(&self.home, declared);
        let missing = Facts {
            directory: Directory::Missing,
            is_founder: declared.founding.founder == self.node.id(),
            opened_before: self.known.contains(&declared.founding.store().to_string()),
            node_restored: self.restored,
        };
        self.remember(declared)?;
        let (keys, at) = (self.node.unlocked(), path.clone());
        let contacts = self.contacts(declared);
        let can_refetch = missing.opened_before && !missing.node_restored && !contacts.is_empty();
        let sources =
            Sources { founding: declared.founding, contacts, may_be_pruned: true, reached: 0 };
        let open = move || {
            if DataDir::has_secondary(&at)? {
                let data = DataDir::open_secondary(&at, keys)?;
                let directory = if data.suspect { Directory::Suspect } else { Directory::Current };
                return Ok((data, Facts { directory, ..missing }.opening()));
            }
            let data = match missing.opening() {
                Opening::Join => DataDir::create_secondary(&at, keys)?,
                _ if can_refetch => DataDir::rebuild_secondary(&at, keys, &sources)?,
                _ => DataDir::open_secondary(&at, keys)?,
            };
            Ok((data, missing.opening()))
        };
        let (data, opening) = blocking(&path, open).await?;
        assert_eq!(
            data.suspect,
            opening == Opening::Recover,
            "exactly the recovering stores are suspect"
        );
        Ok((data, opening))
    }

    /// Returns whether a restored node has recovered its main store, and with it every declaration
    /// that it ever saw.
    pub(super) async fn has_recovered(&self) -> Result<bool, NodeError> {
        Ok(self.restored && self.node.query(knows_all_declarations).await?)
    }

    /// Records that the node may have written to any store declared so far. Later ones are new to it.
    pub(super) fn end_restore(&mut self) -> Result<(), StoresError> {
        let me = self.node.id();
        for declared in self.declared.clone().iter().filter(|store| store.is_for(&me)) {
            self.remember(declared)?;
        }
        secondary::clear_restored(&self.home)?;
        self.restored = false;
        Ok(())
    }

    /// Performs the steps of [`contain_rollback`].
    pub(super) async fn propagate_rollback(&mut self) -> Result<(), StoresError> {
        let is_rolled_back = self.node.was_suspect() && self.node.was_rolled_back().await?;
        let mut stores = vec![OpenStore { was_trusted: self.main_unsuspected, is_rolled_back }];
        for open in self.open.values().filter(|open| open.opened.node.was_suspect()) {
            let is_rolled_back = open.opened.node.was_rolled_back().await.unwrap_or(false);
            stores.push(OpenStore { was_trusted: open.unsuspected, is_rolled_back });
        }
        for step in contain_rollback(&stores) {
            match step {
                Containment::FenceSecondaryStores => {
                    warn!(
                        "the disk was rolled back: no store takes writes until its members have confirmed that it is complete"
                    );
                    self.restored = true;
                    for open in self.open.values_mut() {
                        // A store that has stopped is marked with the closed ones.
                        let _ = open.opened.node.suspect_disk().await;
                        open.unsuspected = false;
                    }
                }
                Containment::FenceMainStore => self.node.suspect_disk().await?,
                Containment::SuspendVoter => {
                    let suspend = Command::Cluster(cluster::Command::StandAside);
                    self.node.command(suspend).await.map_err(NodeError::from)?;
                    self.main_unsuspected = false;
                }
                Containment::MarkClosedStores => {
                    let running = self.open.values().filter(|open| !open.opened.node.has_stopped());
                    let running: Vec<&Path> =
                        running.map(|open| open.opened.data.as_path()).collect();
                    secondary::mark_restored(&self.home, &running)?;
                }
            }
        }
        Ok(())
    }
}
