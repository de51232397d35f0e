//! `quorate app stop`

use quorate_core::apps::values::Name;
use quorate_core::procedures::lifecycle::Action;

use super::stops::{self, Wait};
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::protocol::app::DoneDoc;

pub(super) const DECLARATION: Declaration = declare::<Stop>()
    .commands(&[runs::<StopArgs>("app stop", &["quorate app stop shop"])])
    .routes(&[post("/v1/apps/{name}/stop", "stopApp", Permission::Owner)
        .summary("Stop an application until it is started again")
        .derived::<Stop>()]);

/// Requests a stop of all instances of an application.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Stop {
    name: Name,
}

impl Operation for Stop {
    const FAMILY: Family = Family::App;
    const NAME: &str = "stop";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("stop application", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        replies.send(Apps::new(context).perform(&self.name, Action::Stop).await?).await
    }
}

/// Stop all instances of an application until it is started again
#[derive(Args, Debug)]
struct StopArgs {
    /// The application's name
    name: Name,
    #[command(flatten)]
    wait: Wait,
}

impl Command for StopArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let StopArgs { name, wait } = self;
        stops::request(client, name.clone(), Stop { name }.into(), wait).await
    }
}
