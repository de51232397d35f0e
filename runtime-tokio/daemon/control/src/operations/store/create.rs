//! `quorate store create`

use std::collections::BTreeSet;
use std::io::{self, Write};

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::Node;

use super::secondary::{stores, stores_failure};
use crate::declaration::prelude::*;
use crate::nodes::resolve;

pub(super) const DECLARATION: Declaration = declare::<Create>()
    .commands(&[sends::<Create>("store create", EXAMPLES)])
    .routes(&[post("/v1/stores", "createStore", Permission::Owner)
        .summary("Create a secondary store")
        .sends(from_body)
        .accepts(of::<NewStore>)]);

const EXAMPLES: &[&str] = &[
    "quorate store create orders",
    "# Replicate only to this node, beta and gamma",
    "quorate store create secrets --for beta --for gamma",
];

/// Create a secondary store, replicated to every member; select it in other commands with
/// `--store NAME`
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    /// The new store's name
    name: String,
    /// Replicate the store only to this node and these members (repeatable)
    #[arg(long = "for", value_name = "ID")]
    only_for: Vec<String>,
}

impl Operation for Create {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "create";
    type Reply = CreatedDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().online().audited("create store", &self.name)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<CreatedDoc>) -> Result<(), Failure> {
        let Create { name, only_for } = self;
        let mut nodes = BTreeSet::new();
        for node in &only_for {
            nodes.insert(active_member(&context.handles.node, node).await?);
        }
        let only_for = Some(nodes).filter(|nodes| !nodes.is_empty());

        let made =
            stores(context.handles)?.create(&name, only_for).await.map_err(stores_failure)?;
        let founding = made.status().await?.founding;
        let store = founding.map_or_else(String::new, |it| it.store().to_string());
        replies.send(CreatedDoc { name, store }).await
    }
}

async fn active_member(node: &Node, text: &str) -> Result<NodeId, Failure> {
    let id = resolve(node, text).await?;
    let why = match node.standing(id).await? {
        Some(State::Active) => return Ok(id),
        Some(State::Removed) => "was removed from the mesh: choose another node",
        _ => "is not a member: invite it first",
    };
    Err(Failure::not_found(format!("{id} {why}")))
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CreatedStore")]
struct CreatedDoc {
    name: String,
    store: String,
}

impl Document for CreatedDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "created");
}

impl Show for CreatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let name = &self.name;
        writeln!(out, "created the store: write to it with `quorate --store {name} put KEY VALUE`")
    }
}

/// A secondary store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewStore {
    name: String,
    /// The nodes that have it; all by default.
    #[serde(default)]
    only_for: Vec<String>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let NewStore { name, only_for } = input.body()?;
    Ok(Create { name, only_for }.into())
}
