//! The route that begins a deploy.

use quorate_control::operations::deploy::DeployReply;

use crate::apps;
use crate::operation::Permission::Owner;
use crate::operation::{Operation, post};
use crate::routing::erased;
use crate::schemas::{NewDefinition, of, replies_of};

pub(super) const OPERATIONS: &[Operation] = &[post("/v1/apps/{name}/deploys", "deployApp", Owner)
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
    .returns(replies_of::<DeployReply>)
    .cli(&["deploy"])];
