//! `quorate app remove`

use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;

use super::stops::{self, Force};
use crate::app::{Apps, missing};
use crate::declaration::DEFAULT_TIMEOUT;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<Remove>()
    .commands(&[runs::<RemoveArgs>("app remove", &["quorate app remove shop"])])
    .routes(&[delete("/v1/apps/{name}", "removeApp", Permission::Owner)
        .summary("Stop an application and delete its definition; its data remains")
        .sends(|it| Ok(Request::within(DEFAULT_TIMEOUT, Remove { name: it.segment()? })))]);

/// Deletes an application's definition, and waits for its instances to exit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Remove {
    name: Name,
}

impl Operation for Remove {
    const FAMILY: Family = Family::App;
    const NAME: &str = "remove";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("remove application", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let name = &self.name;
        let failed = |error| apps.failed(name.as_str(), &error);
        let is_running = |view: &View| view.reports(name).any(|(_, report)| report.is_at_work());

        apps.remember_plan(name).await?;
        // A removed application may still be stopping, and the command may be repeated to force that.
        if !apps.registry.remove_app(name).await.map_err(failed)?
            && !is_running(&apps.view().await?)
        {
            return Err(missing(name));
        }
        apps.prune_artifacts(name).await;

        let done =
            if apps.wait_while(is_running).await? { Outcome::Ending } else { Outcome::Removed };
        replies.send(DoneDoc::new(name, done, None)).await
    }
}

/// Stop an application, wait for it to exit and delete its definition; its data remains
#[derive(Args, Debug)]
#[command(aliases = ["rm", "delete"])]
struct RemoveArgs {
    /// The application's name
    name: Name,
    #[command(flatten)]
    force: Force,
}

impl Command for RemoveArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let RemoveArgs { name, force } = self;
        stops::accompany(client, (Some(name.clone()), None), Remove { name }.into(), force).await
    }
}
