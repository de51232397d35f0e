//! `quorate proof get` and `quorate proof list`

use std::io::{self, Write};

use quorate_proof::{Query, text};
use quorate_prover::add_signature;

use super::signing::{prover_failure, sign};
use crate::date::now_ms;
use crate::declaration::prelude::*;
use crate::reading::check_complete;

pub(super) const DECLARATION: Declaration = declare::<Prove>().commands(&[
    runs::<GetArgs>("proof get", &["quorate proof get colour > colour.proof"])
        .store(StoreOption::Selects),
    runs::<ListArgs>("proof list", &["quorate --store releases proof list v2/ > v2.proof"])
        .store(StoreOption::Selects),
]);

/// Proves the value or absence of `key`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prove {
    pub key: Blob,
    /// Whether to prove the listing of all keys that start with `key` instead.
    #[serde(default)]
    pub prefix: bool,
}

impl Operation for Prove {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "prove";
    type Reply = ProofDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ProofDoc>) -> Result<(), Failure> {
        let handles = context.handles;
        check_complete(&handles.node).await?;

        let query = if self.prefix { Query::Prefix(self.key.0) } else { Query::Key(self.key.0) };
        let time_ms = now_ms();
        let proof = handles.provers.prove(&handles.data, &handles.node, &query).await;
        let mut proof = proof.map_err(prover_failure)?;

        let own = sign(handles, proof.root.root, time_ms);
        add_signature(&mut proof.root, own);
        replies.send(ProofDoc { proof: text::encode(&proof.encode()) }).await
    }
}

/// A proof. It has no readable fields, so that its contents are not used without verification.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProofDoc {
    /// The proof in text form: URL-safe base64.
    pub proof: String,
}

impl Document for ProofDoc {
    const TAGS: Tags<'static> = Tags::reply("proof");
}

impl Show for ProofDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.proof)
    }
}

/// Print a proof of a key's value or of its absence
#[derive(Debug, Args)]
struct GetArgs {
    /// The key to prove
    key: Blob,
}

impl Command for GetArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Prove { key: self.key, prefix: false }).await
    }
}

/// Print a proof of all keys with a prefix, and of their values
#[derive(Debug, Args)]
struct ListArgs {
    /// The prefix [default: the whole store]
    prefix: Option<Blob>,
}

impl Command for ListArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Prove { key: self.prefix.unwrap_or_default(), prefix: true }).await
    }
}
