//! `quorate app list`, `status` and `check`

use quorate_core::apps::values::Name;

use crate::app::health::{Members, assess};
use crate::app::restoring;
use crate::app::status::{local_app_status, unreadable_app_status};
use crate::app::{Apps, missing, node_names};
use crate::declaration::DEFAULT_TIMEOUT;
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::protocol::app::AppDoc;
use crate::session::Session;

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[
        runs::<ListArgs>("app list", &["quorate app list", "quorate app list --quiet"]),
        runs::<StatusArgs>("app status", &["quorate app status", "quorate app status shop"]),
        runs::<CheckArgs>("app check", &["quorate app check shop"]),
    ])
    .routes(&[
        get("/v1/apps", "listApps", Permission::ReadAll)
            .summary("List all applications with their status")
            .lists(|_| Ok(Status { name: None }.into())),
        get("/v1/apps/{name}", "appStatus", Permission::ReadAll)
            .summary("Get an application's state, instances, database replicas and latest moves")
            .sends(|it| Ok(Request::within(DEFAULT_TIMEOUT, Status { name: Some(it.segment()?) }))),
    ]);

/// Returns the status of one application, or of all.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Status {
    pub name: Option<Name>,
}

impl Operation for Status {
    const FAMILY: Family = Family::App;
    const NAME: &str = "status";
    type Reply = AppDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<AppDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let view = match apps.view().await {
            Err(failure) if failure.code == Code::Unreachable => {
                self.send_local(&apps, replies).await?;
                return Err(failure);
            }
            view => view?,
        };
        let names = node_names(apps.handles).await?;

        let mut is_found = false;
        for name in view.unread().filter(|name| view.app(name).is_none() && self.includes(name)) {
            is_found = true;
            replies.send(with_moves(&apps, name, unreadable_app_status(name))).await?;
        }

        let members = Members::of(apps.handles).await;
        for (name, app) in view.apps().filter(|(name, _)| self.includes(name)) {
            is_found = true;
            let mut doc = assess(&view, &names, &members, (name, app));
            restoring::annotate(apps.registry.cluster(), &view, &mut doc).await;
            replies.send(with_moves(&apps, name, doc)).await?;
        }
        self.name.as_ref().filter(|_| !is_found).map_or(Ok(()), |name| Err(missing(name)))
    }

    fn output(&self) -> OutputKind {
        const NONE: &str = "there are no applications: `quorate app apply FILE` defines one";
        if self.name.is_none() { OutputKind::Perhaps(NONE) } else { OutputKind::Rows }
    }
}

impl Status {
    fn includes(&self, name: &Name) -> bool {
        self.name.as_ref().is_none_or(|it| it == name)
    }

    /// Reports the status of this node's instances only. Used when the quorum is unreachable.
    async fn send_local(&self, apps: &Apps<'_>, replies: &Replies<AppDoc>) -> Result<(), Failure> {
        let Ok(view) = apps.registry.heard().await else { return Ok(()) };
        let here = apps.handles.apps.as_ref().map_or_default(|runner| runner.here());
        for (name, app) in view.apps().filter(|(name, _)| self.includes(name)) {
            let doc = local_app_status(&view, name, app, apps.handles.node.id(), here.get(name));
            replies.send(with_moves(apps, name, doc)).await?;
        }
        Ok(())
    }
}

/// Adds an application's timeline to its status.
fn with_moves(apps: &Apps<'_>, name: &Name, doc: AppDoc) -> AppDoc {
    let moves = apps.handles.logs.as_ref().map_or_default(|logs| logs.moves().of(name));
    AppDoc { moves, ..doc }
}

/// List all applications
#[derive(Args, Debug)]
struct ListArgs {
    /// Print only the names, one per line; ignored with --json
    #[arg(long, short)]
    quiet: bool,
}

impl Command for ListArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let all = Status { name: None };
        if !self.quiet || client.out.is_json() {
            return client.ask(all).await;
        }

        let mut session = Session::open_soon(client.data, true).await?;
        session.ask(all).await?;
        // Without a quorum, the names that the node knows precede the failure.
        while let Some(reply) = session.next().await? {
            if let Some(app) = reply.get::<AppDoc>() {
                client.out.raw(format!("{}\n", app.name).as_bytes())?;
            }
        }
        session.close().await
    }
}

/// Show application health and the latest moves, with the cause of any failure and a suggested
/// fix
#[derive(Args, Debug)]
struct StatusArgs {
    /// The application's name [default: all applications]
    name: Option<Name>,
}

impl Command for StatusArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.out.set_strict();
        client.ask(Status { name: self.name }).await
    }
}

/// Check that a failover would succeed, and state what it can lose; like `status`, but a warning is a failure
#[derive(Args, Debug)]
struct CheckArgs {
    /// The application's name [default: all applications]
    name: Option<Name>,
}

impl Command for CheckArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.out.check_failover();
        client.ask(Status { name: self.name }).await
    }
}
