//! One batch of `quorate reg import`.

use quorate_runtime_tokio::node::cluster::{Item, kv};

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_IMPORTS;
use crate::cluster::incomplete::advance;
use crate::declaration::prelude::*;
use crate::protocol::cluster::{ImportStep, KeyDoc};

pub(super) const DECLARATION: Declaration = declare::<Import>();

/// Deletes keys, and writes others with the revisions that they have in another store.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Import {
    pub items: Vec<KeyDoc>,
    pub deleted: Vec<Blob>,
    /// Refuses the write unless the registry has this import's mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<u64>,
}

impl Operation for Import {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "import";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        // Imports never touch a reserved key.
        change().pipelined().on_own_registry(NO_IMPORTS)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let call = Call::new(context);
        if let Some(import) = self.import {
            advance(&call.cluster, (import, ImportStep::Write), |error| call.failed(&error))
                .await?;
        }

        let items = self.items.into_iter().map(Item::from).collect();
        let deleted = self.deleted.into_iter().map(|key| key.0.into()).collect();
        let revision = call.execute(kv::Command::Import { items, deleted }).await?;
        replies.send(DoneDoc { revision }).await
    }
}
