//! `quorate app owner`. Its route has a handler of its own, which also takes a key in hexadecimal.

use std::io::{self, Write};

use quorate_core::apps::ring::partition;
use quorate_core::apps::values::{Mode, Name};

use crate::app::{Apps, missing};
use crate::client::text::{column, plain};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Owner>()
    .commands(&[sends::<Owner>("app owner", &["quorate app owner carts user-17"])]);

/// Show which node owns a key's partition (shard) in a ring, with its address and fencing token
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owner {
    /// The name of an application in ring mode
    pub name: Name,
    /// The key to look up
    #[arg(allow_hyphen_values = true)]
    pub key: Blob,
}

impl Operation for Owner {
    const FAMILY: Family = Family::App;
    const NAME: &str = "owner";
    type Reply = OwnerDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<OwnerDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let Owner { name, key } = &self;
        let failed = |error| apps.failed(name.as_str(), &error);
        let (app, ..) = apps.registry.app(name).await.map_err(failed)?;
        let app = app.ok_or_else(|| missing(name))?;
        if app.definition.mode != Mode::Ring {
            let message = format!(
                "`{name}` is a {}, not a ring, so its keys have no owners; `quorate app status \
                 {name}` shows where it runs",
                app.definition.mode
            );
            return Err(Failure::refused(message));
        }

        let partition = partition(&key.0, app.definition.partitions());
        let (owner, seat) = apps.registry.owner(name, partition).await.map_err(failed)?;
        let Some((owner, token)) = owner else {
            let message = format!(
                "partition {partition} of `{name}` currently has no owner: retry, or see `quorate \
                 app status {name}` for the cause"
            );
            return Err(Failure::unreachable(message));
        };

        let address = Some(seat.address).filter(|address| !address.is_empty());
        let (partition, node) = (u64::from(partition), owner.node.to_string());
        replies.send(OwnerDoc { partition, node, address, token }).await
    }
}

/// The owner of a key in a ring.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PartitionOwner")]
pub struct OwnerDoc {
    pub partition: u64,
    pub node: String,
    /// The owning instance's address, if the program or its definition provides one.
    pub address: Option<String>,
    /// The owner's fencing token, greater than that of any previous owner.
    pub token: u64,
}

impl Document for OwnerDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "owner");
}

impl Show for OwnerDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let OwnerDoc { partition, node, address, token } = self;
        let address = address.as_ref().map_or_default(|address| format!("  {}", plain(address)));
        writeln!(out, "{}{address}  partition {partition}, token {token}", column(node))
    }
}
