//! `quorate service deregister`

use quorate_core::apps::service::Instance;
use quorate_core::apps::values::Name;

use super::registrar::{Done, DoneDoc, Registrar, save_failure};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration =
    declare::<Deregister>().commands(&[sends::<Deregister>("service deregister", EXAMPLES)]);

const EXAMPLES: &[&str] = &["quorate service deregister postgres db1"];

/// Remove a registered instance from the service catalogue
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deregister {
    /// The service's name
    pub service: Name,
    /// The instance's id, as shown by `quorate service find`
    pub id: String,
}

impl Operation for Deregister {
    const FAMILY: Family = Family::Service;
    const NAME: &str = "deregister";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited_frequent("deregister service", format!("{} {}", self.service, self.id))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let registrar = Registrar::new(context)?;
        deregister(&registrar, &self.service, &self.id).await?;
        replies.send(registrar.done(&self.service, &self.id, Done::Deregistered)).await
    }
}

async fn deregister(registrar: &Registrar<'_>, service: &Name, id: &str) -> Result<(), Failure> {
    let Registrar { services, cluster, .. } = registrar;
    if let Ok(id) = id.parse::<Name>()
        && services.is_kept(service, &id)
    {
        return services.forget(service, &id).await.map_err(|error| save_failure(&error));
    }

    let refused = |message| Err(Failure::refused(message));
    match registrar.read_instance(service, id).await? {
        None => {
            let message = format!(
                "`{service}` has no instance `{id}`: `quorate service find {service} --all` lists its instances"
            );
            Err(Failure::not_found(message))
        }
        Some((_, Instance { origin: Some(_), .. })) => {
            refused(format!("`{id}` is imported from another zone: deregister it there"))
        }
        Some((_, Instance { app: Some(app), .. })) => refused(format!(
            "`{id}` belongs to the application `{app}` and is deregistered when that stops: \
             `quorate app stop {app}`"
        )),
        Some((_, Instance { ttl: None, node, .. })) => refused(format!(
            "{} runs the health check of `{id}`: deregister it on that node",
            node.0.short()
        )),
        Some(_) => {
            let result = services.take_away(service, id, cluster).await;
            result.map_err(|error| registrar.failed(service, &error))
        }
    }
}
