//! Ends stops without waiting for the programs or their data, as `--force` does.

use quorate_core::apps::record::stop::{self, Stop};
use quorate_core::apps::values::Name;

use crate::app::{Apps, requested};
use crate::declaration::Route;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<ForceStop>().routes(&[ROUTE]);

const ROUTE: Route = post("/v1/apps/{name}/force-stop", "forceStop", Permission::Owner)
    .summary("End a stop that is in progress, without waiting for the program or its data")
    .sends(|it| Ok(ForceStop { name: Some(it.segment()?), node: None }.into()));

/// Forces the stops that are in progress: those of the application `name`, those on `node`, or all.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ForceStop {
    pub(super) name: Option<Name>,
    pub(super) node: Option<String>,
}

impl Operation for ForceStop {
    const FAMILY: Family = Family::App;
    const NAME: &str = "force_stop";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        let target = self.name.as_ref().map(Name::as_str).or(self.node.as_deref());
        change().audited("force stop", target.unwrap_or("applications"))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let ForceStop { name, node } = self;
        let apps = Apps::new(context);
        let node = requested(apps.handles, node).await?;
        let view = apps.view().await?;

        let mut done = Outcome::Unchanged;
        for ((app, at), seen) in &view.deployments().stops {
            let is_chosen =
                name.as_ref().is_none_or(|it| it == app) && node.is_none_or(|it| it == *at);
            let is_awaited = view.awaited_stop(app).is_some_and(|(node, _)| node == *at);
            if !is_chosen || !(is_awaited || view.is_stopping(app, *at)) {
                continue;
            }
            // A later stop, which the operator has not seen, is left alone.
            let force = |it: &mut Stop| it.is_forced |= it.at_ms == seen.at_ms && !it.is_over;
            let forced = apps.registry.update(&stop::key(app, *at), force).await;
            forced.map_err(|error| apps.failed(app.as_str(), &error))?;
            done = Outcome::Forced;
        }

        let name = name.map_or_default(|it| it.to_string());
        replies.send(DoneDoc { name, done, note: None }).await
    }
}
