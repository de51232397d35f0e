//! `quorate exec`, without a terminal.

use quorate_core::apps::values::Name;

use super::execution::{self, ExecReply, run_beside};
use super::stack_service::StackService;
use crate::app::{Apps, requested};
use crate::declaration::prelude::*;
use crate::protocol::deploy::StackServiceRequest;

pub(super) const DECLARATION: Declaration =
    declare::<Exec>().routes(&[post("/v1/apps/{name}/exec", "execInApp", Permission::Owner)
        .summary("Run a command beside a program, and stream its output")
        .streams(from_body)
        .accepts(of::<ExecBody>)
        .example(r#"{ "run": ["ls", "-l"] }"#)
        .cli(&["app exec"])]);

/// Runs a command beside a ready instance, or a shell if `run` is empty, and streams its output.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exec {
    pub name: Name,
    pub run: Vec<String>,
    pub node: Option<String>,
}

impl Operation for Exec {
    const FAMILY: Family = Family::App;
    const NAME: &str = "exec";
    type Reply = ExecReply;

    fn properties(&self) -> Properties<'_> {
        execution::properties(&self.name, &self.run)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ExecReply>) -> Result<(), Failure> {
        let Exec { name, run, node } = self;
        let node = requested(context.handles, node).await?;
        run_beside(&Apps::new(context), &name, None, run, node, false, replies).await
    }
}

/// A command to run beside a program.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Exec")]
struct ExecBody {
    /// The command and its arguments.
    run: Vec<String>,
    /// The instance's node: an id, id prefix or name.
    node: Option<String>,
    /// The service of a Compose stack to run it in. By default that is the web service.
    service: Option<String>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let ExecBody { run, node, service } = input.body()?;
    let name = input.segment()?;
    Ok(match service {
        Some(service) => {
            StackService { name, service, ask: StackServiceRequest::Exec { run } }.into()
        }
        None => Exec { name, run, node }.into(),
    })
}
