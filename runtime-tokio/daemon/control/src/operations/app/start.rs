//! `quorate app start`

use quorate_core::apps::values::Name;

use super::await_ready::AwaitReady;
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::protocol::app::DoneDoc;

pub(super) const DECLARATION: Declaration = declare::<Start>()
    .commands(&[runs::<StartArgs>("app start", &["quorate app start shop"])])
    .routes(&[post("/v1/apps/{name}/start", "startApp", Permission::Owner)
        .summary("Start a stopped application")
        .derived::<Start>()]);

/// Starts a stopped application.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Start {
    name: Name,
    /// `true`: accept restored data that may be outdated
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    force: bool,
}

impl Operation for Start {
    const FAMILY: Family = Family::App;
    const NAME: &str = "start";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("start application", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        replies.send(Apps::new(context).start(&self.name, self.force).await?).await
    }
}

/// Start a stopped application
#[derive(Args, Debug)]
struct StartArgs {
    /// The application's name
    name: Name,
    /// Wait until it is ready, and fail if it is not
    #[arg(long)]
    wait: bool,
    /// Accept the data of a restored backup, although it may be outdated
    #[arg(long)]
    force: bool,
}

impl Command for StartArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let StartArgs { name, wait, force } = self;
        client.ask(Start { name: name.clone(), force }).await?;
        if wait {
            client.ask(AwaitReady { name, node: None }).await?;
        }
        Ok(())
    }
}
