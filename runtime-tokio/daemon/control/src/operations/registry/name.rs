//! Reads the state of a lock.

use std::io::{self, Write};

use quorate_core::registry;
use quorate_runtime_tokio::node::cluster::{Query, Read};

use super::replies::held_by;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::protocol::cluster::HolderDoc;
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration = declare::<Name>();

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Name {
    pub name: Blob,
}

impl Operation for Name {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "name";
    type Reply = NameDoc;

    fn properties(&self) -> Properties<'_> {
        read().pipelined().on_any_registry().with_ids().naming(Resources::key(&self.name))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<NameDoc>) -> Result<(), Failure> {
        let call = Call::new(context).about(&self.name);
        let reply =
            call.query(Query::Name { name: self.name.0.into() }, Read::Linearizable).await?;
        let registry::Reply::Name { revision, name } = reply else {
            return Err(unexpected_reply());
        };

        let (holder, waiting) = (name.holder.map(Into::into), name.queue.len() as u64);
        replies.send(NameDoc { revision, holder, waiting }).await
    }
}

/// A lock's holder, if any, and the number of waiting candidates.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LockState")]
pub struct NameDoc {
    pub revision: u64,
    pub holder: Option<HolderDoc>,
    pub waiting: u64,
}

impl Document for NameDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "name");
}

impl Show for NameDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}; {} waiting", held_by(self.holder.as_ref()), self.waiting)
    }
}
