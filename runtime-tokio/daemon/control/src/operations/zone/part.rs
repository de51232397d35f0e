//! `quorate zone part`

use quorate_core::apps::values::Name;
use quorate_core::procedures::zones::part;

use super::done::{Done, DoneDoc};
use super::zones::Zones;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Part>()
    .commands(&[sends::<Part>("zone part", &["quorate zone part shop"])])
    .routes(&[post("/v1/zones/{name}/part", "partZone", Permission::Owner)
        .summary("Stop replicating an application between zones")
        .derived::<Part>()]);

/// Stop replicating an application to other zones, and revoke its zone tickets
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Part {
    /// The application's name
    name: Name,
}

impl Operation for Part {
    const FAMILY: Family = Family::Zone;
    const NAME: &str = "part";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("part zones", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let (zones, name) = (Zones::new(context.handles), &self.name);
        part(&zones.registry, name).await.map_err(|error| zones.procedure_failed(name, error))?;
        replies.send(DoneDoc::new(name, Done::Parted)).await
    }
}
