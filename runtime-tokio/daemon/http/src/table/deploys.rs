//! The routes of deploys and secrets, of commands beside a program, and of the output of jobs.

use quorate_control::protocol::Blob;
use quorate_control::protocol::app::{AppAnswer, AppRequest};
use quorate_control::protocol::deploy::{SecretDoc, StackServiceRequest};
use quorate_core::apps::values::Name;
use schemars::JsonSchema;
use serde::Deserialize;

use super::apps::{DeployNumber, app};
use crate::apps;
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, delete, get, post, put};
use crate::routing::erased;
use crate::schemas::{NewDefinition, of};

/// A command to run beside a program.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Exec {
    /// The command and its arguments.
    run: Vec<String>,
    /// The instance's node: an id, id prefix or name.
    node: Option<String>,
    /// The service of a Compose stack to run it in. By default that is the web service.
    service: Option<String>,
}

/// A command that migrates an application's databases.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Migrate {
    /// The command and its arguments.
    run: Vec<String>,
}

#[derive(Deserialize)]
struct JobQuery {
    job: Name,
    lines: Option<u64>,
    node: Option<String>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    post("/v1/apps/{name}/deploys", "deployApp", Owner)
        .summary("Begin a deploy of a definition, which is rolled back if it fails")
        .handler(|| erased(apps::deploy))
        .query(&[
            ("dry_run", "Only return what would change"),
            ("expected", "Fail unless this is the number of the latest deploy"),
            ("author", "Who deploys, for the history"),
            ("commit", "The git commit, for the history"),
            super::apps::WITHOUT,
        ])
        .accepts(of::<NewDefinition>)
        .example(r#"{ "run": ["/opt/shop/server"], "ready": "tcp:8080" }"#)
        .returns(of::<AppAnswer>)
        .cli(&["deploy"]),
    get("/v1/apps/{name}/deploys", "listDeploys", Owner)
        .summary("List an application's deploys, newest first")
        .sends(|it| Ok(app(AppRequest::History { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("history"))
        .cli(&["app history"]),
    get("/v1/apps/{name}/deploys/watch", "followDeploy", Owner)
        .summary("Stream a deploy's progress and its program's output, until it has ended")
        .streams(|it| {
            let DeployNumber { number } = it.query()?;
            Ok(app(AppRequest::AwaitDeploy { name: it.segment()?, number }))
        })
        .query(&[("number", "The deploy's number; the latest by default")]),
    get("/v1/secrets", "listSecrets", ReadAll)
        .summary("List the secrets, without their values")
        .lists(|_| Ok(app(AppRequest::Secrets)))
        .returns(of::<SecretDoc>)
        .cli(&["secret list"]),
    put("/v1/secrets/{name}", "setSecret", Owner)
        .summary("Set a secret to the body, and restart its users")
        .sends(|it| {
            Ok(app(AppRequest::SetSecret { name: it.segment()?, value: it.body.to_vec().into() }))
        })
        .takes_bytes()
        .returns(|it| it.variant::<AppAnswer>("secret_changed"))
        .cli(&["secret set"]),
    delete("/v1/secrets/{name}", "removeSecret", Owner)
        .summary("Delete a secret that no application uses")
        .sends(|it| Ok(app(AppRequest::RemoveSecret { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("secret_changed"))
        .cli(&["secret remove"]),
    post("/v1/apps/{name}/exec", "execInApp", Owner)
        .summary("Run a command beside a program, and stream its output")
        .streams(|it| {
            let Exec { run, node, service } = it.body()?;
            let name = it.segment()?;
            Ok(app(match service {
                Some(service) => {
                    AppRequest::Service { name, service, ask: StackServiceRequest::Exec { run } }
                }
                None => AppRequest::Exec { name, run, node },
            }))
        })
        .accepts(of::<Exec>)
        .example(r#"{ "run": ["ls", "-l"] }"#)
        .cli(&["app exec"]),
    post("/v1/apps/{name}/migrate", "migrateApp", Owner)
        .summary("Run a command on a stopped application's databases, and stream its output")
        .streams(|it| {
            let Migrate { run } = it.body()?;
            Ok(app(AppRequest::Migrate { name: it.segment()?, run }))
        })
        .accepts(of::<Migrate>)
        .example(r#"{ "run": ["./migrate"] }"#)
        .cli(&["app migrate"]),
    post("/v1/executions/{id}/input", "feedCommand", Owner)
        .summary("Write the body to a command's input; an empty one closes it")
        .sends(|it| Ok(app(AppRequest::Input { id: it.segment()?, bytes: Blob(it.body.to_vec()) })))
        .takes_bytes()
        .returns(of::<serde_json::Map<String, serde_json::Value>>),
    get("/v1/apps/{name}/job-logs", "jobLogs", Owner)
        .summary("Get the last lines of a job's output")
        .lists(|it| {
            let JobQuery { job, lines, node } = it.query()?;
            Ok(app(AppRequest::JobLogs {
                name: it.segment()?,
                job,
                lines: lines.unwrap_or(200),
                node,
            }))
        })
        .query(&[
            ("job", "The job's name, or `release` (required)"),
            ("lines", "Number of most recent lines; 200 by default"),
            ("node", "Read the output on this node: an id, id prefix or name"),
        ])
        .returns(|it| it.variant::<AppAnswer>("said")),
];
