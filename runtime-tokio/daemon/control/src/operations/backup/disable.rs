//! `quorate backup disable`

use std::io::{self, Write};

use quorate_runtime_tokio::node::cluster::Read;

use crate::backup::{backups, setting};
use crate::client::prompt::require_confirmation;
use crate::declaration::prelude::*;
use crate::session::Session;

pub(super) const DECLARATION: Declaration =
    declare::<Disable>().commands(&[runs::<DisableArgs>("backup disable", EXAMPLES)]);

const EXAMPLES: &[&str] = &["quorate backup disable --yes"];

/// Records that the cluster is to have no backups. Unless `yes`, it only reports a setting that this would end.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Disable {
    yes: bool,
}

impl Operation for Disable {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "disable";
    type Reply = DisabledDoc;

    fn properties(&self) -> Properties<'_> {
        if self.yes { change().online().audited("disable backups", "") } else { read().online() }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<DisabledDoc>,
    ) -> Result<(), Failure> {
        backups(context.handles)?;
        let plan = setting::plan(context.handles, Read::Linearizable).await?;
        if self.yes {
            setting::decline(context.handles).await?;
        }
        replies.send(DisabledDoc { location: plan.and_then(|it| it.location) }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupsDisabled")]
struct DisabledDoc {
    /// Where the backups went until now.
    location: Option<String>,
}

impl Document for DisabledDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "disabled");
}

impl Show for DisabledDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match &self.location {
            Some(location) => writeln!(out, "backups are off; those in {location} stay there"),
            None => writeln!(out, "backups are off, and `doctor` no longer asks for them"),
        }
    }
}

/// End the cluster's backups, or tell `doctor` that you want none
#[derive(Args)]
struct DisableArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Command for DisableArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        if !self.yes {
            let mut session = Session::open_soon(client.data, true).await?;
            if let Some(location) = session.call(Disable { yes: false }).await?.location {
                require_confirmation(&format!(
                    "This ends the backups to {location}, and the cluster forgets their recovery key."
                ))?;
            }
        }
        client.ask(Disable { yes: true }).await
    }
}
