//! `quorate key status`

use std::io::{self, Write};

use super::change::check_is_main_store;
use crate::client::text::{column, short, utc};
use crate::declaration::prelude::*;
use crate::key_status;
use crate::protocol::key::{KeyDoc, KeyProtection, KeysDoc};

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[sends::<Status>("key status", &["quorate key status"])])
    .routes(&[get("/v1/node-keys", "nodeKeys", Permission::ReadAll)
        .summary("Get the public keys of this node and its peers")
        .sends(|_| Ok(Status.into()))]);

/// Show this node's key and what protects it, and the other members' keys
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Status;

impl Operation for Status {
    const FAMILY: Family = Family::Key;
    const NAME: &str = "status";
    type Reply = KeysDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<KeysDoc>) -> Result<(), Failure> {
        check_is_main_store(context.handles)?;
        replies.send(key_status::status(context.handles).await?).await
    }
}

impl Document for KeysDoc {
    const TAGS: Tags<'static> = Tags::answer("key", "status");
}

impl Show for KeysDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "node      {}", self.node)?;
        writeln!(out, "key       {}", summary(&self.own))?;
        if let Some(until_ms) = self.own.previous_until_ms {
            writeln!(out, "          the previous key is accepted until {}", utc(until_ms))?;
        }
        if let Some(request) = &self.own.request {
            writeln!(out, "request   {request}")?;
        }

        for (label, peers) in [("members", &self.members), ("peers", &self.pinned)] {
            for (n, peer) in peers.iter().enumerate() {
                let label = if n == 0 { label } else { "" };
                writeln!(
                    out,
                    "{label:<9} {}  {:<8} {}",
                    column(&peer.node),
                    peer.state.as_str(),
                    peer.key
                )?;
            }
        }

        if self.refused > 0 {
            writeln!(out, "refused   {} connections with a replaced or revoked key", self.refused)?;
        }
        Ok(())
    }
}

/// Describes a node's own key in one line.
pub(in crate::operations) fn summary(key: &KeyDoc) -> String {
    let rotations = match key.rotations {
        0 => "never rotated".to_owned(),
        1 => "rotated once".to_owned(),
        times => format!("rotated {times} times"),
    };
    let protection = match key.protection {
        Some(KeyProtection::Tpm) => "sealed by the TPM",
        Some(KeyProtection::Keychain) => "locked by the keychain",
        Some(KeyProtection::External) => "held by an external signer",
        Some(KeyProtection::File) | None => "in a plain file",
    };
    format!("{}, {rotations}, {protection}", short(&key.key))
}
