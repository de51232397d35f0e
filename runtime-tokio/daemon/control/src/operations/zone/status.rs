//! `quorate zone status`

use quorate_core::apps::values::Name;

use super::zones::{Zones, missing, no_other_zones};
use crate::declaration::prelude::*;
use crate::protocol::zone::ZoneDoc;
use crate::refusals::failure;
use crate::zone::{document, unreachable};

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[sends::<Status>("zone status", &["quorate zone status shop"])])
    .routes(&[
        get("/v1/zones", "listZones", Permission::ReadAll)
            .summary("List the applications that are replicated across zones")
            .lists(|_| Ok(Status { name: None }.into())),
        get("/v1/zones/{name}", "zoneStatus", Permission::ReadAll)
            .summary("Get an application's primary zone and replication lag")
            .sends(|input| Ok(Status { name: Some(input.segment()?) }.into())),
    ]);

/// Show each application's primary zone and replication lag
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Status {
    /// The application's name [default: all replicated applications]
    pub name: Option<Name>,
}

impl Operation for Status {
    const FAMILY: Family = Family::Zone;
    const NAME: &str = "status";
    type Reply = ZoneDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ZoneDoc>) -> Result<(), Failure> {
        let (handles, name) = (context.handles, self.name.as_ref());
        let view = Zones::new(handles).registry.view().await;
        let view = view.map_err(|error| failure(handles.node.id(), "zones", None, &error))?;
        let unreachable = unreachable(handles, &view).await;

        let wanted = view.apps().filter(|(app_name, _)| name.is_none_or(|name| name == *app_name));
        for (app_name, app) in wanted {
            match &app.zone {
                Some(zone) => {
                    let mut doc = document(handles, &view, app_name, zone);
                    let lost = unreachable.iter().find(|(id, _)| zone.gates.contains_key(id));
                    doc.warning = doc.warning.or(lost.map(|(_, why)| why.clone()));
                    replies.send(doc).await?;
                }
                None if name.is_some() => return Err(no_other_zones(app_name)),
                None => {}
            }
        }

        match name {
            Some(name) if view.app(name).is_none() => Err(missing(name)),
            _ => Ok(()),
        }
    }

    fn output(&self) -> OutputKind {
        match self.name {
            Some(_) => OutputKind::Rows,
            None => OutputKind::Perhaps(
                "no application is replicated to another zone: `quorate zone invite APP` invites a standby zone",
            ),
        }
    }
}
