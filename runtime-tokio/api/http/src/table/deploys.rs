//! The routes of secrets, of commands beside a program, and of the output of jobs.

use quorate_control::protocol::Blob;
use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::deploy::SecretDoc;
use schemars::JsonSchema;
use serde::Deserialize;

use super::apps::app;
use super::common::{change, commands, giving, listing, read, with};
use crate::operation::{Operation, Permission, Replies, Route};
use crate::schemas::of;

const BYTES: Option<&str> = Some("application/octet-stream");

/// A command to run beside a program.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Exec {
    /// The command and its arguments.
    run: Vec<String>,
    /// The instance's node: an id, id prefix or name.
    node: Option<String>,
}

#[derive(Deserialize)]
struct JobQuery {
    job: quorate_core::apps::words::Name,
    lines: Option<u64>,
    node: Option<String>,
}

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/secrets",
        &[listing(
            read(
                "listSecrets",
                Permission::ReadAll,
                "List the secrets, without their values",
                |_| Ok(app(AppAsk::Secrets)),
            )
            .returns(of::<SecretDoc>)
            .cli(&["secret list"]),
        )],
    ),
    commands(
        "/v1/secrets/{name}",
        &[
            Operation {
                takes: BYTES,
                ..change(
                    "PUT",
                    "setSecret",
                    "Set a secret to the body, and restart its users",
                    |it| {
                        Ok(app(AppAsk::SetSecret {
                            name: it.segment()?,
                            value: it.body.to_vec().into(),
                        }))
                    },
                )
                .returns(|it| it.variant::<AppAnswer>("secret_changed"))
                .cli(&["secret set"])
            },
            change("DELETE", "removeSecret", "Delete a secret that no application uses", |it| {
                Ok(app(AppAsk::RemoveSecret { name: it.segment()? }))
            })
            .returns(|it| it.variant::<AppAnswer>("secret_changed"))
            .cli(&["secret remove"]),
        ],
    ),
    commands(
        "/v1/apps/{name}/exec",
        &[giving(
            Replies::Stream,
            with(
                r#"{ "run": ["ls", "-l"] }"#,
                change(
                    "POST",
                    "execInApp",
                    "Run a command beside a program, and stream its output",
                    |it| {
                        let Exec { run, node } = it.body()?;
                        Ok(app(AppAsk::Exec { name: it.segment()?, run, node }))
                    },
                )
                .accepts(of::<Exec>)
                .cli(&["app exec"]),
            ),
        )],
    ),
    commands(
        "/v1/executions/{id}/input",
        &[Operation {
            takes: BYTES,
            ..change(
                "POST",
                "feedCommand",
                "Write the body to a command's input; an empty one closes it",
                |it| Ok(app(AppAsk::Input { id: it.segment()?, bytes: Blob(it.body.to_vec()) })),
            )
            .returns(of::<serde_json::Map<String, serde_json::Value>>)
        }],
    ),
    commands(
        "/v1/apps/{name}/job-logs",
        &[listing(Operation {
            query: &[
                ("job", "The job's name, or `release` (required)"),
                ("lines", "Number of most recent lines; 200 by default"),
                ("node", "Read the output on this node: an id, id prefix or name"),
            ],
            ..read("jobLogs", Permission::Owner, "Get the last lines of a job's output", |it| {
                let JobQuery { job, lines, node } = it.query()?;
                Ok(app(AppAsk::JobLogs {
                    name: it.segment()?,
                    job,
                    lines: lines.unwrap_or(200),
                    node,
                }))
            })
            .returns(|it| it.variant::<AppAnswer>("said"))
        })],
    ),
];
