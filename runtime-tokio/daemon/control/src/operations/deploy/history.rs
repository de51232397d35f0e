//! `quorate app history`

use std::io::{self, Write};

use quorate_core::apps::deploy::Kind;
use quorate_core::apps::values::Name;

use super::print::abbreviate;
use crate::app::deployment::describe_deploy;
use crate::app::{Apps, missing};
use crate::client::text::{plain, utc};
use crate::declaration::prelude::*;
use crate::protocol::deploy::DeployDoc;

pub(super) const DECLARATION: Declaration = declare::<History>()
    .commands(&[sends::<History>("app history", &["quorate app history shop"])])
    .routes(&[get("/v1/apps/{name}/deploys", "listDeploys", Permission::Owner)
        .summary("List an application's deploys, newest first")
        .sends(|it| Ok(History { name: it.segment()? }.into()))]);

/// List an application's deploys, newest first; `*` marks the current one
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct History {
    /// The application's name
    pub name: Name,
}

impl Operation for History {
    const FAMILY: Family = Family::App;
    const NAME: &str = "history";
    type Reply = HistoryDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<HistoryDoc>) -> Result<(), Failure> {
        let (apps, name) = (Apps::new(context), &self.name);
        let view = apps.registry.view_of(name).await;
        let view = view.map_err(|error| apps.failed(name.as_str(), &error))?;
        view.app(name).ok_or_else(|| missing(name))?;

        let deploys = view.deploys(name).rev().map(|it| describe_deploy(&view, it)).collect();
        replies.send(HistoryDoc { name: name.to_string(), deploys }).await
    }
}

/// An application's deploys, newest first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployHistory")]
pub struct HistoryDoc {
    pub name: String,
    pub deploys: Vec<DeployDoc>,
}

impl Document for HistoryDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "history");
}

impl Show for HistoryDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let HistoryDoc { name, deploys } = self;
        if deploys.is_empty() {
            return writeln!(
                out,
                "{name} has no recorded deploys; its next change begins the history"
            );
        }
        for deploy in deploys {
            let mark = if deploy.current { '*' } else { ' ' };
            let command = match deploy.kind {
                Kind::Deploy => "deploy",
                Kind::Apply => "apply",
                Kind::Rollback => "rollback",
                _ => "found",
            };
            let commit = (!deploy.commit.is_empty()).then(|| format!("commit {}", deploy.commit));
            let author = Some(deploy.author.clone()).filter(|it| !it.is_empty());
            let program = deploy.artifact.clone().or(deploy.image.clone());
            let details: Vec<String> = [program, commit, author].into_iter().flatten().collect();
            let line = format!(
                "{mark}{:>4}  {}  {command:<8}  {:<12}  {}",
                deploy.number,
                utc(deploy.requested_ms),
                deploy.outcome(),
                plain(&abbreviate(&details.join("  ")))
            );
            writeln!(out, "{}", line.trim_end())?;
            deploy
                .failure
                .iter()
                .try_for_each(|cause| writeln!(out, "       {}", plain(&cause.why)))?;
        }
        Ok(())
    }
}
