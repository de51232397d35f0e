//! The nodes of a backup, and those of this mesh that take their places.

use std::collections::BTreeMap;

use quorate_core::apps::record::{Card, View, encode};
use quorate_core::apps::restore::replacements;
use quorate_core::apps::values::Id;
use quorate_core::machine::bug;
use quorate_runtime_tokio::node::read::Value;
use quorate_runtime_tokio::node::stores::FIRST;

use crate::backup::records::RowReader;
use crate::backup::replacement::{FORMER, Inheritance};
use crate::backup::store;
use crate::backup::support::{Source, malformed};
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::names::{self, NAMES};
use crate::protocol::Failure;

/// The nodes in the backup, and their replacements.
#[derive(Default)]
pub(super) struct Nodes {
    /// The aliases of nodes and maintainers in the backup.
    names: BTreeMap<String, String>,
    pub(super) replacements: BTreeMap<Id, Id>,
    /// Old nodes that have no replacement yet.
    pub(super) former: BTreeMap<Id, Inheritance>,
}

impl Nodes {
    pub(super) async fn read(handles: &NodeHandles, source: &Source<'_>) -> Result<Nodes, Failure> {
        let mut nodes = Nodes::default();
        let mut inherited = BTreeMap::new();
        if let Ok(main) = store::part(source, FIRST) {
            let mut reader = RowReader::new(&source.repository, main);
            while let Some(rows) = reader.next().await? {
                // Rows are in key order.
                let is_past =
                    rows.last().is_some_and(|(key, _)| &key[..] > b".quorate0".as_slice());
                for (key, value) in rows {
                    let (Ok(key), Value::Register(value)) = (std::str::from_utf8(&key), value)
                    else {
                        continue;
                    };
                    if let Some(who) = key.strip_prefix(NAMES) {
                        nodes
                            .names
                            .insert(who.to_owned(), String::from_utf8_lossy(&value).into_owned());
                    } else if let Some(old) =
                        key.strip_prefix(FORMER).and_then(|id| id.parse::<Id>().ok())
                    {
                        inherited.insert(
                            old,
                            serde_json::from_slice(&value).map_err(|_| malformed(key))?,
                        );
                    }
                }
                if is_past {
                    break;
                }
            }
        }
        let of_nodes = |names: &BTreeMap<String, String>| -> BTreeMap<Id, String> {
            names.iter().filter_map(|(who, name)| Some((who.parse().ok()?, name.clone()))).collect()
        };
        let (old, mut new) = (of_nodes(&nodes.names), of_nodes(&names::all(&handles.node).await?));
        // An interrupted restore may have written the old names already.
        new.retain(|node, _| !old.contains_key(node) || node.0 == handles.node.id());
        let given = handles.joining.as_ref().and_then(|it| it.config().name.clone());
        if let Some(host) = given.or_else(quorate_platform::host_name) {
            new.entry(Id(handles.node.id())).or_insert(host);
        }
        bug!(restore_ignores_the_host_name => new.clear());
        let origin = source.manifest.origin.node.parse().map_err(|_| malformed("the node's id"))?;
        nodes.replacements = replacements(&old, &new, (origin, Id(handles.node.id())));
        nodes.former = inherited;
        for node in old.into_keys() {
            nodes.former.entry(node).or_default();
        }
        Ok(nodes)
    }

    /// Forgets the old nodes whose replacements would inherit nothing.
    pub(super) fn forget_plain(&mut self) {
        let is_plain = |old: &Id, left: &mut Inheritance| {
            let has_card = left.card.as_ref().is_some_and(|it| *it != Card::default());
            !has_card && left.stores.is_empty() && !self.replacements.contains_key(old)
        };
        for (old, _) in self.former.extract_if(.., is_plain) {
            self.names.remove(&old.to_string());
        }
    }

    /// Notes the old nodes' labels and other settings.
    pub(super) fn take_cards(&mut self, view: &View) {
        for node in view.nodes() {
            if let Some(card) = view.card(node) {
                // The maintenance was that of the old machine.
                let card = Card { cordoned: false, draining: false, ..card.clone() };
                self.former.entry(Id(node)).or_default().card = Some(card);
            }
        }
    }

    /// Returns the settings that each replacement inherits.
    pub(super) fn inherited_cards(&self) -> Vec<(Id, Card)> {
        let card = |old: &Id| self.former.get(old)?.card.clone();
        self.replacements.iter().filter_map(|(old, new)| Some((*new, card(old)?))).collect()
    }

    /// Writes the aliases, and the pending settings of the nodes that have no replacement yet.
    pub(super) async fn write(
        mut self,
        handles: &NodeHandles,
        todo: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let current = names::all(&handles.node).await?;
        let mut records = Vec::new();
        for (old, new) in &self.replacements {
            self.former.remove(old);
            let name = self.names.remove(&old.to_string());
            let is_unnamed = !current.contains_key(&new.to_string());
            self.names.extend(name.filter(|_| is_unnamed).map(|name| (new.to_string(), name)));
        }
        let mut waiting = Vec::new();
        for (old, inheritance) in &self.former {
            let name = self.names.entry(old.to_string());
            waiting.push(name.or_insert_with(|| format!("former-{}", old.0.short())).clone());
            records.push((format!("{FORMER}{old}"), encode(inheritance)));
        }
        records.extend(
            self.names.into_iter().map(|(who, name)| (format!("{NAMES}{who}"), name.into_bytes())),
        );
        for (key, value) in records {
            handles.node.put(key.as_bytes(), &value).await.map_err(node_failure)?;
        }
        if !waiting.is_empty() {
            todo.push(format!(
                "replace the other nodes ({}): invite a new node for each, then run `quorate name \
                 ID NAME` to give it the old node's labels, applications and stores",
                waiting.join(", ")
            ));
        }
        Ok(())
    }
}
