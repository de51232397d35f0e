//! The stores of a full restore.

use std::collections::BTreeSet;

use quorate_backup::Contents;
use quorate_core::apps::values::Id;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::stores::FIRST;
use quorate_runtime_tokio::node::stores::declared::MAX_NAME_BYTES;

use super::nodes::Nodes;
use crate::backup::support::{Source, refused};
use crate::backup::{half_restored, store};
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// A store of the backup.
pub(super) struct SavedStore {
    /// Its name in the backup, which is unique.
    pub(super) saved_name: String,
    name: String,
    /// The replacements of its members, if it is not for the whole mesh.
    only_for: Option<BTreeSet<NodeId>>,
    is_archived: bool,
    hides_earlier_data: bool,
}

impl SavedStore {
    /// Returns the stores in the order in which they are restored. Notes in `nodes` the members that
    /// have no replacement yet.
    pub(super) fn all(source: &Source<'_>, nodes: &mut Nodes) -> Vec<SavedStore> {
        let mut all = Vec::new();
        for part in &source.manifest.parts {
            let Contents::Store { name: saved, only_for, archived, newcomers_read_all } =
                &part.contents
            else {
                continue;
            };
            let name = match saved.split_once('~') {
                None => saved.clone(),
                Some((name, _)) if *archived => name.to_owned(),
                // The newer of two stores that were created with the same name on different sides of a
                // partition.
                Some((name, id)) => format!("{}-{id}", &name[..name.len().min(MAX_NAME_BYTES - 9)]),
            };

            let mut members = BTreeSet::new();
            for old in only_for.iter().flatten().filter_map(|id| id.parse::<Id>().ok()) {
                match nodes.replacements.get(&old) {
                    Some(new) => drop(members.insert(new.0)),
                    None if *archived => {}
                    None => drop(nodes.former.entry(old).or_default().stores.insert(name.clone())),
                }
            }
            all.push(SavedStore {
                saved_name: saved.clone(),
                name,
                only_for: only_for.as_ref().map(|_| members),
                is_archived: *archived,
                hides_earlier_data: *newcomers_read_all == Some(false),
            });
        }
        // Archived stores come first: each is recreated under its old name, which a live store may have reused.
        all.sort_by_key(|it| !it.is_archived);
        all
    }

    /// Warns if no other node will be able to read it.
    pub(super) async fn advice(&self, handles: &NodeHandles) -> Result<Option<String>, Failure> {
        let is_alone = handles.node.quick_status().await.map_err(node_failure)?.members.len() == 1;
        Ok((self.hides_earlier_data && is_alone && !self.is_archived).then(|| {
            format!(
                "store `{}` hides earlier data from new members, so only this node can read the restored data",
                self.name
            )
        }))
    }

    /// Creates and fills it. Once that has succeeded, it must not be repeated for an archived store.
    pub(super) async fn write(
        &self,
        handles: &NodeHandles,
        source: &Source<'_>,
    ) -> Result<(), Failure> {
        let target = store::open(handles, &self.name, self.only_for.clone()).await?;
        store::begin(source, &self.saved_name, &target).await?;
        store::fill(source, &self.saved_name, &target, true).await?;
        // The main store's mark stands for the whole restore.
        if self.name != FIRST {
            half_restored::unmark(&target).await?;
        }
        drop(target);

        if let (true, Some(stores)) = (self.is_archived, &handles.stores) {
            stores.archive(&self.name).await.map_err(|error| refused(error.to_string()))?;
        }
        Ok(())
    }
}
