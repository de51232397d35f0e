//! `quorate store list`

use std::collections::BTreeSet;
use std::io;

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::stores::FIRST;

use super::secondary::{stores, stores_failure};
use crate::client::text::{short, utc};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<List>()
    .commands(&[sends::<List>("store list", &["quorate store list"])])
    .routes(&[get("/v1/stores", "listStores", Permission::ReadAll)
        .summary("List the mesh's stores")
        .lists_in("stores", |_| Ok(List.into()))]);

/// List the mesh's stores
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct List;

impl Operation for List {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "list";
    type Reply = StoreDoc;

    fn properties(&self) -> Properties<'_> {
        read().online()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<StoreDoc>) -> Result<(), Failure> {
        let stores = stores(context.handles)?;
        let first = context.handles.node.quick_status().await?;
        let mut all = vec![StoreDoc {
            name: FIRST.to_owned(),
            store: first.founding.map_or_else(String::new, |of| of.store().to_string()),
            made_by: None,
            made_ms: None,
            only_for: None,
            archived: false,
            entries: Some(first.node.held),
        }];

        for declared in stores.list().await.map_err(stores_failure)? {
            let entries = match stores.get(&declared.name) {
                Some(node) => Some(node.quick_status().await?.node.held),
                None => None,
            };
            let ids = |nodes: BTreeSet<NodeId>| nodes.iter().map(ToString::to_string).collect();
            all.push(StoreDoc {
                store: declared.founding.store().to_string(),
                name: declared.name,
                made_by: Some(declared.by.to_string()),
                made_ms: Some(declared.made_ms),
                only_for: declared.only_for.map(ids),
                archived: declared.archived,
                entries,
            });
        }

        for store in all {
            replies.send(store).await?;
        }
        Ok(())
    }
}

/// A store of the mesh.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoreDoc {
    pub name: String,
    pub store: String,
    /// The node that created the store. `None` for the main store, which is created with the mesh.
    pub made_by: Option<String>,
    pub made_ms: Option<u64>,
    /// The nodes that the store is restricted to, or `None` if it is for all members.
    pub only_for: Option<Vec<String>>,
    pub archived: bool,
    /// The number of entries on this node, or `None` if the store is not open.
    pub entries: Option<u64>,
}

impl Document for StoreDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "listed");
}

impl Show for StoreDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let StoreDoc { name, store, made_by, made_ms, only_for, archived, entries } = self;
        let mut text = format!(" {}", short(store));
        match entries {
            Some(entries) => text += &format!("  {entries} entries"),
            None if *archived => text += "  archived",
            None => text += "  not open here yet",
        }
        if let (Some(by), Some(ms)) = (made_by, made_ms) {
            text += &format!(", created {} by {}", utc(*ms), short(by));
        }
        if let Some(nodes) = only_for {
            let nodes: Vec<&str> = nodes.iter().map(|node| short(node)).collect();
            text += &format!(", for {}", nodes.join(", "));
        }
        out.row(&[(name.as_str(), 24)], &text)
    }
}
