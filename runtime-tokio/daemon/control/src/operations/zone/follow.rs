//! `quorate zone follow`

use std::path::PathBuf;

use quorate_core::apps::definition::Definition;

use super::done::{Done, DoneDoc};
use super::joining::join;
use super::zones::Zones;
use crate::app::env_files;
use crate::client::definition;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Follow>()
    .commands(&[runs::<FollowArgs>("zone follow", EXAMPLES)])
    .routes(&[post("/v1/zone/follow", "followZone", Permission::Owner)
        .summary("Make this cluster a standby zone")
        .sends(|input| Ok(input.body::<Follow>()?.into()))
        .accepts(of::<Follow>)]);

const EXAMPLES: &[&str] = &[
    r#"quorate zone follow "$TICKET""#,
    "# Use a different definition at this site",
    r#"quorate zone follow "$TICKET" shop-standby.toml"#,
];

/// The zone to follow.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Follow {
    ticket: String,
    /// This zone's own definition of the application.
    #[serde(skip_serializing_if = "Option::is_none")]
    definition: Option<Box<Definition>>,
}

impl Operation for Follow {
    const FAMILY: Family = Family::Zone;
    const NAME: &str = "follow";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("follow zone", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let Follow { ticket, mut definition } = self;
        if let Some(definition) = &mut definition {
            Box::pin(env_files::seal(context.handles, definition)).await?;
        }

        let name = join(&Zones::new(context.handles), &ticket, definition, None).await?;
        replies.send(DoneDoc::new(&name, Done::Follows)).await
    }
}

/// Become a standby zone: continuously replicate the databases of another cluster's application
#[derive(Debug, Args)]
struct FollowArgs {
    /// The zone ticket, printed by `quorate zone invite` in the primary zone
    ticket: String,
    /// The definition to use in this zone, as for `quorate app apply` [default: the primary
    /// zone's]
    file: Option<PathBuf>,
}

impl Command for FollowArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let definition = self.file.map(|file| definition::read(&file)).transpose()?.map(Box::new);
        client.ask(Follow { ticket: self.ticket, definition }).await
    }
}
