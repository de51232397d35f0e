//! `quorate store seal`

use std::io::{self, Write};

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::protocol::store::NewcomersDoc;

pub(super) const DECLARATION: Declaration = declare::<Seal>()
    .commands(&[sends::<Seal>("store seal", EXAMPLES).store(StoreOption::Selects)])
    .routes(&[post("/v1/stores/main/encryption", "sealStore", Permission::Owner)
        .summary("Encrypt a store from now on")
        .sends(from_body)
        .accepts(of::<SealBody>)]);

const EXAMPLES: &[&str] =
    &["quorate store seal", "quorate --store secrets store seal --newcomers-read from-now"];

/// Encrypt the store: only members can read future writes, and mirrors store them without the
/// key
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Seal {
    /// The history that new members can read: all of it, or only writes after their invitation
    #[arg(long, value_enum, default_value = "all")]
    newcomers_read: NewcomersDoc,
}

impl Operation for Seal {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "seal";
    type Reply = SealedDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().audited("seal store", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SealedDoc>) -> Result<(), Failure> {
        let handles = context.handles;
        let before = handles.node.status().await?.node;

        let change = Change::Seal { newcomers: self.newcomers_read.into() };
        handles.node.write(vec![change]).await.map_err(|error| write_failure(handles, error))?;

        let entries = if before.sealing.is_some() { 0 } else { before.held };
        replies.send(SealedDoc { entries }).await
    }
}

/// The store is now encrypted. `entries` counts the earlier entries, which remain readable
/// by any node that has them.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SealedStore")]
struct SealedDoc {
    entries: u64,
}

impl Document for SealedDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "sealed");
}

impl Show for SealedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let earlier = match self.entries {
            0 => String::new(),
            entries => format!("; existing entries ({entries}) remain unencrypted"),
        };
        writeln!(out, "encrypted: only members can read future writes{earlier}")
    }
}

/// How to encrypt a store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Seal")]
struct SealBody {
    newcomers_read: NewcomersDoc,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let SealBody { newcomers_read } = input.body()?;
    Ok(Seal { newcomers_read }.into())
}
