//! `quorate store status`

use std::io::{self, Write};

use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::protocol::store::{NewcomersDoc, SealingDoc};

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[sends::<Status>("store status", &["quorate --store secrets store status"])
        .store(StoreOption::Selects)])
    .routes(&[get("/v1/stores/main/encryption", "encryptionStatus", Permission::ReadAll)
        .summary("Get the encryption status of a store")
        .sends(|_| Ok(Status.into()))]);

/// Show whether the store is encrypted, and how much of it this node can read
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Status;

impl Operation for Status {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "status";
    type Reply = StatusDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<StatusDoc>) -> Result<(), Failure> {
        let status = context.handles.node.status().await?;
        let store = status.founding.map(|founding| founding.store().to_string());
        replies.send(StatusDoc { store, sealing: status.node.sealing.map(Into::into) }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EncryptionStatus")]
struct StatusDoc {
    store: Option<String>,
    sealing: Option<SealingDoc>,
}

impl Document for StatusDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "status");
}

impl Show for StatusDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{:<13}{}", "store", self.store.as_deref().map_or("none yet", short))?;
        writeln!(out, "{:<13}{}", "encryption", encryption_status(self.sealing.as_ref()))
    }
}

/// Describes a store's encryption state in one line.
#[must_use]
pub fn encryption_status(sealing: Option<&SealingDoc>) -> String {
    let Some(sealing) = sealing else { return "no: any node with a replica can read it".into() };
    let newcomers = match sealing.newcomers_read {
        NewcomersDoc::All => "new members read everything",
        NewcomersDoc::FromNow => "new members read only writes after their invitation",
    };

    let SealingDoc { epochs, keys, sealed, opening, .. } = sealing;
    let mut text = format!("yes, {newcomers}; this node has {keys} of {epochs} keys");
    if *sealed > 0 {
        text += &format!("; it cannot read {sealed} entries");
    }
    if *opening > 0 {
        text += &format!("; {opening} are being decrypted");
    }
    text
}
