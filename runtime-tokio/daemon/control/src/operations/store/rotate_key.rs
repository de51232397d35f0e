//! `quorate store rotate-key`

use std::io::{self, Write};

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::failures::write_failure;

pub(super) const DECLARATION: Declaration = declare::<RotateKey>()
    .commands(&[sends::<RotateKey>(
        "store rotate-key",
        &["quorate --store secrets store rotate-key"],
    )
    .store(StoreOption::Selects)])
    .routes(&[post("/v1/stores/main/encryption/rotate", "rotateStoreKey", Permission::Owner)
        .summary("Replace the key of an encrypted store")
        .sends(|_| Ok(RotateKey.into()))]);

/// Rotate the key of an encrypted store; this also happens automatically, for example when a
/// member is removed
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct RotateKey;

impl Operation for RotateKey {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "rotate_key";
    type Reply = RotatedDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().audited("rotate key", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RotatedDoc>) -> Result<(), Failure> {
        let written = context.handles.node.write(vec![Change::RotateKey]).await;
        written.map_err(|error| write_failure(context.handles, error))?;
        replies.send(RotatedDoc {}).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RotatedStoreKey")]
struct RotatedDoc {}

impl Document for RotatedDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "rotated");
}

impl Show for RotatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "rotated the key: future writes use the new one")
    }
}
