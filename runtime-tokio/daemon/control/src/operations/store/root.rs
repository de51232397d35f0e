//! `quorate proof root` and `quorate proof publish`

use std::io::{self, Write};

use quorate_core::hash::Hash;
use quorate_proof::{SignedRoot, text};
use quorate_prover::{add_signature, published_key};

use super::signing::{prover_failure, sign};
use crate::date::{now_ms, utc};
use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::protocol::proof::SignatureDoc;
use crate::reading::check_complete;

pub(super) const DECLARATION: Declaration = declare::<Root>()
    .commands(&[
        runs::<RootArgs>("proof root", ROOT_EXAMPLES).store(StoreOption::Selects),
        runs::<PublishArgs>("proof publish", &["quorate proof publish"])
            .store(StoreOption::Selects),
    ])
    .routes(&[
        get("/v1/stores/main/root", "getRoot", Permission::ReadAll)
            .summary("Get the store's signed Merkle root")
            .sends(|_| Ok(Root { publish: false }.into())),
        post("/v1/stores/main/root", "publishRoot", Permission::Owner)
            .summary(
                "Publish this node's signature on the root, so that other nodes add it to proofs",
            )
            .sends(|_| Ok(Root { publish: true }.into())),
    ]);

const ROOT_EXAMPLES: &[&str] = &[
    "quorate proof root",
    "# Save the signed root for `proof verify --root`",
    "quorate proof root --json > root.json",
];

/// Signs the store's Merkle root.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Root {
    /// Whether to also write the signed root to the store.
    #[serde(default)]
    publish: bool,
}

impl Operation for Root {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "root";
    type Reply = RootDoc;

    fn properties(&self) -> Properties<'_> {
        match self.publish {
            true => store_write().audited_frequent("publish root", String::new()),
            false => read(),
        }
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RootDoc>) -> Result<(), Failure> {
        let handles = context.handles;
        check_complete(&handles.node).await?;

        // The time is read first, so that a slow build does not make the state look newer than it is.
        let (node, time_ms) = (&handles.node, now_ms());
        let mut signed = handles.provers.root(&handles.data, node).await.map_err(prover_failure)?;
        let (root, own) = (signed.root, sign(handles, signed.root, time_ms));

        if self.publish {
            let value = text::encode(&SignedRoot { root, signatures: vec![own] }.encode());
            let written = node.put(published_key(node.id()).as_bytes(), value.as_bytes()).await;
            written.map_err(|error| write_failure(handles, error))?;
        }

        add_signature(&mut signed, own);
        let document = RootDoc {
            store: Hash(root.store).to_string(),
            root: Hash(root.hash).to_string(),
            keys: root.keys,
            node: node.id().to_string(),
            signing_key: Hash(own.signer).to_string(),
            signatures: signed.signatures.iter().map(SignatureDoc::from).collect(),
            signed_root: text::encode(&signed.encode()),
        };
        replies.send(document).await
    }
}

/// The Merkle root of a store, signed by the node that returns it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct RootDoc {
    /// The store's id.
    store: String,
    /// The root hash.
    root: String,
    /// The number of keys in the tree.
    keys: u64,
    /// The id of this node.
    node: String,
    /// The public key with which this node signs roots.
    signing_key: String,
    /// This node's signature, followed by those that other members have published for this root.
    signatures: Vec<SignatureDoc>,
    /// The root and its signatures in text form. A verifier reads only this field.
    signed_root: String,
}

impl Document for RootDoc {
    const TAGS: Tags<'static> = Tags::reply("root");
}

impl Show for RootDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "store        {}", self.store)?;
        writeln!(out, "root         {}", self.root)?;
        writeln!(out, "keys         {}", self.keys)?;
        writeln!(out, "node         {}", self.node)?;
        writeln!(out, "signing key  {}", self.signing_key)?;
        for SignatureDoc { signing_key, time_ms } in &self.signatures {
            writeln!(out, "signed by    {signing_key:.10} at {}", utc(*time_ms))?;
        }
        Ok(())
    }
}

/// Show the store's Merkle root, signed by this node
#[derive(Debug, Args)]
struct RootArgs;

impl Command for RootArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Root { publish: false }).await
    }
}

/// Publish this node's signature on the root, so that other nodes add it to their proofs
#[derive(Debug, Args)]
struct PublishArgs;

impl Command for PublishArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Root { publish: true }).await
    }
}
