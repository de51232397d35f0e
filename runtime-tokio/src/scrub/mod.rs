//! Verifies and repairs the files of a running node, one small step at a time. The caller sets the
//! pace.
//!
//! The work is divided into *units*, each named by its path in the data directory. A step depends
//! only on its unit and its cursor, so a pass can continue after a restart, and repeating a step
//! shows whether a repair has ended.

mod blobs;
mod image;
mod log;
mod state_files;
mod step;

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::disk::storage::{FILE_NAME, Probe};
use crate::mirror::reconciler::DIR as MIRRORED;
use crate::mirror::{Maintenance, Mirror};
use crate::node::Node;
use crate::node::content::blob_store::{DIR as CONTENT, parse_hash};
use crate::node::stores::{DIR as STORES, Stores};
#[cfg(feature = "rollout")]
use crate::rollout::Rollout;
use blobs::BlobScan;
pub use state_files::{guard_key, guard_state_files};
use step::Owner;
pub use step::{Cursor, Step};

const IMAGE: &str = "log.image";
/// The unit of a store's small files.
const STATE: &str = "state";

/// The stores, blobs, keys and small files of a running node.
#[derive(Debug)]
pub struct NodeFiles {
    data: PathBuf,
    node: Node,
    stores: Option<Stores>,
    /// The owners of the logs that are not stores'.
    others: Vec<(Probe, Owner)>,
    mirror: Option<Mirror>,
    blobs: BlobScan,
    /// The directories of secondary stores that were deleted, until these are reopened.
    recreated: Vec<PathBuf>,
}

impl NodeFiles {
    /// Returns the files of `node`, which runs on the directory `data`.
    #[must_use]
    pub fn new(
        data: &Path,
        node: Node,
        stores: Option<Stores>,
        mirror: Option<Mirror>,
    ) -> NodeFiles {
        let owned = |mirror: &Mirror| -> Vec<(Probe, Owner)> {
            mirror.probes.iter().map(|it| (it.clone(), Owner::Reception(mirror.clone()))).collect()
        };
        let others = mirror.as_ref().map_or_default(owned);
        NodeFiles {
            data: data.to_owned(),
            node,
            stores,
            others,
            mirror,
            blobs: BlobScan::default(),
            recreated: Vec::new(),
        }
    }

    /// Includes the log of the node's rollouts.
    #[cfg(feature = "rollout")]
    pub fn include(&mut self, rollout: &Rollout) {
        let probes = rollout.probes.iter().cloned();
        self.others.extend(probes.map(|probe| (probe, Owner::Rollout(rollout.clone()))));
    }

    /// Returns the names of all units.
    pub async fn units(&self) -> Vec<String> {
        let data = self.data.clone();
        let listed = step::blocking(move || {
            let mut dirs = vec![String::new()];
            for (parent, prefix) in [(STORES, "."), (MIRRORED, "")] {
                let names = fs::read_dir(data.join(parent)).into_iter().flatten().flatten();
                let names = names.filter_map(|entry| entry.file_name().into_string().ok());
                let names =
                    names.filter(|it| it.strip_prefix(prefix).and_then(parse_hash).is_some());
                dirs.extend(names.map(|name| format!("{parent}/{name}/")));
            }
            Ok(dirs)
        });
        let mut dirs = listed.await.unwrap_or_default();
        // The directory of an open store may have been deleted.
        dirs.extend(self.open_stores().iter().map(|(dir, _)| self.unit(dir, "")));
        dirs.sort_unstable();
        dirs.dedup();
        let parts = [CONTENT, IMAGE, FILE_NAME, STATE];
        let of_stores = dirs.iter().flat_map(|dir| parts.map(|part| format!("{dir}{part}")));
        let others = self.others.iter().map(|(probe, _)| self.unit(probe.folder(), FILE_NAME));
        of_stores.chain(others).collect()
    }

    fn unit(&self, dir: &Path, part: &str) -> String {
        dir.strip_prefix(&self.data).unwrap_or(dir).join(part).display().to_string()
    }

    fn open_stores(&self) -> Vec<(PathBuf, Node)> {
        let kept = self.stores.iter().flat_map(Stores::kept);
        let secondary = kept.filter_map(|it| it.opened.ok()).map(|it| (it.data, it.node));
        [(self.data.clone(), self.node.clone())].into_iter().chain(secondary).collect()
    }

    /// Returns the places at which reads have met damage since the last call.
    #[must_use]
    pub fn suspects(&self) -> Vec<(String, Cursor)> {
        let mut suspects = Vec::new();
        for (dir, node) in self.open_stores() {
            if let Some(offset) = node.probe().and_then(Probe::take_corrupt) {
                suspects.push((self.unit(&dir, FILE_NAME), Cursor { offset, ..Cursor::default() }));
            }
            if let Some((content, group)) = node.blob_store().and_then(|it| it.take_suspect()) {
                let cursor = Cursor { item: content.to_string(), offset: group.into() };
                suspects.push((self.unit(&dir, CONTENT), cursor));
            }
        }
        suspects
    }

    /// Returns who uses the directory `dir` at the moment.
    async fn owner(&self, dir: &Path) -> Owner {
        if let Some((_, owner)) = self.others.iter().find(|(probe, _)| probe.folder() == dir) {
            return owner.clone();
        }
        let name = dir.file_name().and_then(|name| name.to_str());
        if let Some((mirror, store)) = self.mirror.clone().zip(name.and_then(parse_hash))
            && dir != self.data
        {
            let node = mirror.maintain(store, Maintenance::Look).await;
            return Owner::Mirrored { mirror, store, node };
        }
        let open = self.open_stores().into_iter().find(|(open, _)| open == dir);
        match (open, &self.stores) {
            (Some((_, node)), Some(stores)) if dir != self.data => {
                Owner::Secondary(node, stores.clone())
            }
            (Some((_, node)), _) => Owner::Main(node),
            (None, _) => Owner::Nobody,
        }
    }

    /// Verifies about `budget` bytes of `unit` from `cursor` on, and repairs what it can.
    ///
    /// # Errors
    ///
    /// Fails if the unit cannot be read for another reason than damage.
    pub async fn step(
        &mut self,
        unit: &str,
        cursor: &Cursor,
        budget: u64,
    ) -> std::io::Result<Step> {
        let path = self.data.join(unit);
        let dir = path.parent().unwrap_or(&self.data).to_owned();
        let owner = self.owner(&dir).await;
        if let Owner::Secondary(_, stores) = &owner {
            let folder = dir.clone();
            if step::blocking(move || recreate(&folder)).await? {
                self.recreated.push(dir.clone());
            } else if unit.ends_with(STATE) && self.recreated.contains(&dir) {
                // The earlier units have written its files again. This restores its name and socket.
                self.recreated.retain(|it| *it != dir);
                stores.reopen(&dir).await;
                return Ok(Step::default());
            }
        }
        match unit.rsplit('/').next().unwrap_or_default() {
            FILE_NAME => {
                let other =
                    self.others.iter().map(|(probe, _)| probe).find(|it| it.folder() == dir);
                let probe = other.or_else(|| owner.node()?.probe()).cloned();
                log::step(&dir, probe, &owner, cursor.offset, budget).await
            }
            IMAGE => {
                let cursor = cursor.clone();
                step::blocking(move || image::step(&path, &cursor, budget)).await
            }
            CONTENT => self.blobs.step(&path, &owner, cursor, budget).await,
            _ => state_files::step(&dir, &owner).await,
        }
    }
}

/// Creates a store's directory if it is missing, and returns whether it was.
fn recreate(dir: &Path) -> std::io::Result<bool> {
    let is_missing = !dir.try_exists()?;
    if is_missing {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    Ok(is_missing)
}
