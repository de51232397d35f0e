//! `quorate service find`

use quorate_core::apps::service::catalog::{Filter, Found};
use quorate_core::apps::values::Name;

use super::instance::{InstanceDoc, is_stale};
use super::labels::InstanceLabels;
use crate::declaration::prelude::*;
use crate::service::known;

pub(super) const DECLARATION: Declaration =
    declare::<Find>().commands(&[runs::<FindArgs>("service find", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate service find web",
    "quorate service find web --tag public --meta version=7 --all",
    "# In all services",
    "quorate service find --tag public",
];

/// Returns the service instances that match the filter.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Find {
    pub wanted: Filter,
}

impl Operation for Find {
    const FAMILY: Family = Family::Service;
    const NAME: &str = "find";
    type Reply = InstanceDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<InstanceDoc>,
    ) -> Result<(), Failure> {
        let catalog = known(context.handles).await?;
        let stale = is_stale(context).await;
        let document = |found: Found<'_>| InstanceDoc { stale, ..found.into() };
        let found: Vec<InstanceDoc> = catalog
            .borrow()
            .as_ref()
            .map_or_default(|all| all.find(&self.wanted).map(document).collect());

        if found.is_empty() {
            return Err(nothing_found(self.wanted.service.as_ref()));
        }
        for instance in found {
            replies.send(instance).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        if self.wanted.service.is_none() { OutputKind::AllServices } else { OutputKind::Rows }
    }
}

fn nothing_found(service: Option<&Name>) -> Failure {
    match service {
        Some(service) => Failure::not_found(format!(
            "no matching instance of `{service}` was found: `quorate service list` shows all services, \
             and `quorate service find {service} --all` includes unhealthy instances"
        )),
        None => Failure::not_found(
            "no service has a matching instance: `quorate service find --all` shows all \
             instances, also unhealthy ones",
        ),
    }
}

/// List the healthy instances of a service, or search all services by tag or metadata
#[derive(Debug, Args)]
struct FindArgs {
    /// The service's name [default: all services]
    service: Option<Name>,
    #[command(flatten)]
    with: InstanceLabels,
    /// Include unhealthy instances
    #[arg(long)]
    all: bool,
}

impl Command for FindArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Find { wanted: self.with.filter(self.service, !self.all) }).await
    }
}
