//! `quorate app migrate`

use quorate_core::apps::data::replicas::{MigrationSite, migration_site};
use quorate_core::apps::values::Name;

use super::execution::{ExecReply, follow_execution};
use crate::app::restore::lock_timeout;
use crate::app::{Apps, missing, node_names};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Migrate>().routes(&[post(
    "/v1/apps/{name}/migrate",
    "migrateApp",
    Permission::Owner,
)
.summary("Run a command on a stopped application's databases, and stream its output")
.streams(from_body)
.accepts(of::<MigrateBody>)
.example(r#"{ "run": ["./migrate"] }"#)
.cli(&["app migrate"])]);

/// Verifies a stopped application's databases, runs a command on them like [`Exec`](super::Exec), and records the
/// result.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Migrate {
    pub name: Name,
    pub run: Vec<String>,
}

impl Operation for Migrate {
    const FAMILY: Family = Family::App;
    const NAME: &str = "migrate";
    type Reply = ExecReply;

    fn properties(&self) -> Properties<'_> {
        change().audited("migrate databases", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ExecReply>) -> Result<(), Failure> {
        let Migrate { name, run } = self;
        let (apps, name) = (&Apps::new(context), &name);
        apps.check_not_restoring(name).await?;
        let view = apps.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        app.definition.check_command(&run).map_err(|why| Failure::usage(why.to_string()))?;

        let me = apps.handles.node.id();
        let names = node_names(apps.handles).await?;
        let refusal = |why: &str| Failure::refused(format!("`{name}` was not migrated: {why}"));
        match migration_site(&view, app, me) {
            MigrationSite::Here => {}
            MigrationSite::On(node) => {
                let why = format!(
                    "run the command on {}, which has its latest commits",
                    names.node(node)
                );
                return Err(refusal(&why).with("node", node.to_string()));
            }
            MigrationSite::Running => {
                return Err(refusal(&format!("run `quorate app stop {name}` first")));
            }
            _ => return Err(refusal("no node that is up has a `database` of it in sync")),
        }

        let started =
            apps.instances()?.migrate(app.definition.clone(), run, lock_timeout(&view, app)).await;
        let execution = started.map_err(|why| refusal(&why.to_string()))?;
        follow_execution(apps, name, me, execution, replies).await
    }
}

/// A command that migrates an application's databases.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Migrate")]
struct MigrateBody {
    /// The command and its arguments.
    run: Vec<String>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let MigrateBody { run } = input.body()?;
    Ok(Migrate { name: input.segment()?, run }.into())
}
