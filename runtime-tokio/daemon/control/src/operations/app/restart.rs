//! `quorate app restart`

use quorate_core::apps::values::Name;
use quorate_core::procedures::lifecycle::Action;

use super::await_ready::AwaitReady;
use super::service::{SERVICE_QUERY, ServiceQuery};
use super::stops::{self, Wait};
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::operations::program::StackService;
use crate::protocol::app::DoneDoc;
use crate::protocol::deploy::StackServiceRequest;

pub(super) const DECLARATION: Declaration = declare::<Restart>()
    .commands(&[runs::<RestartArgs>("app restart", &["quorate app restart shop"])])
    .routes(&[post("/v1/apps/{name}/restart", "restartApp", Permission::Owner)
        .summary("Restart an application")
        .sends(from_query)
        .query(SERVICE_QUERY)]);

/// Requests a restart of all instances of an application.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Restart {
    name: Name,
}

impl Operation for Restart {
    const FAMILY: Family = Family::App;
    const NAME: &str = "restart";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("restart application", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        replies.send(Apps::new(context).perform(&self.name, Action::Restart).await?).await
    }
}

/// Restart an application; a pool or ring restarts one instance at a time (rolling restart)
#[derive(Args, Debug)]
struct RestartArgs {
    /// The application's name
    name: Name,
    /// Only this service of a Compose stack
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    #[command(flatten)]
    wait: Wait,
    /// Also wait until every instance is ready again, and fail if one is not
    #[arg(long = "wait", conflicts_with_all = ["no_wait", "service"])]
    until_ready: bool,
}

impl Command for RestartArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let RestartArgs { name, service, wait, until_ready } = self;
        if let Some(service) = service {
            return client.ask(of_service(name, service)).await;
        }

        stops::request(client, name.clone(), Restart { name: name.clone() }.into(), wait).await?;
        if until_ready {
            client.ask(AwaitReady { name, node: None }).await?;
        }
        Ok(())
    }
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let name = input.segment()?;
    Ok(match input.query::<ServiceQuery>()?.service {
        Some(service) => of_service(name, service),
        None => Restart { name }.into(),
    })
}

fn of_service(name: Name, service: String) -> Request {
    StackService { name, service, ask: StackServiceRequest::Restart }.into()
}
