//! `quorate service register`

use std::time::Duration;

use quorate_core::apps::service::Registration;
use quorate_core::apps::values::{Name, Ready, Span};
use quorate_core::machine::NodeId;

use super::labels::InstanceLabels;
use super::registrar::{Done, DoneDoc, Registrar, save_failure};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration =
    declare::<Register>().commands(&[runs::<RegisterArgs>("service register", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate service register postgres --port 5432 --id db1",
    "quorate service register web --port 80 --check http://127.0.0.1:80/health",
    "# Without a health check: repeat this at least every 30 seconds",
    "quorate service register worker --port 9000 --ttl 30s",
];

/// Registers an external service instance: a program that Quorate does not run as an application.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Register {
    pub service: Name,
    /// The instance's id within the service. Defaults to an id derived from its address.
    pub id: Option<Name>,
    pub registration: Registration,
}

impl Operation for Register {
    const FAMILY: Family = Family::Service;
    const NAME: &str = "register";
    type Reply = DoneDoc;

    // It is not audited, because registering again is the heartbeat of a service with a TTL.
    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let Register { service, id, registration } = self;
        let registrar = Registrar::new(context)?;
        let id = id.unwrap_or_else(|| id_of(registrar.node, &registration));

        register(&registrar, &service, &id, registration).await?;
        replies.send(registrar.done(&service, id.as_str(), Done::Registered)).await
    }
}

async fn register(
    registrar: &Registrar<'_>,
    service: &Name,
    id: &Name,
    registration: Registration,
) -> Result<(), Failure> {
    registration.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
    let Registrar { services, cluster, .. } = registrar;

    let existing = registrar.read_instance(service, id.as_str()).await?;
    let is_kept = services.is_kept(service, id);
    if let Some((_, other)) = existing.as_ref().filter(|(_, it)| !is_kept && it.ttl.is_none()) {
        let message = format!(
            "`{service}` already has an instance `{id}`, which is health-checked by {}: \
             deregister it on that node, or choose another id",
            other.node.0.short()
        );
        return Err(Failure::refused(message));
    }

    let Some(ttl) = registration.ttl else {
        return services
            .keep(service, id, registration)
            .await
            .map_err(|error| save_failure(&error));
    };
    if is_kept {
        services.forget(service, id).await.map_err(|error| save_failure(&error))?;
    }

    let renewal = (&registration, Duration::from_millis(ttl.0));
    let existing = existing.map(|(item, _)| item);
    let renewed = services.renew(service, id, renewal, existing, cluster).await;
    renewed.map_err(|error| registrar.failed(service, &error))
}

/// Derives the default instance id from the instance's address and port.
fn id_of(node: NodeId, registration: &Registration) -> Name {
    let own = node.short().to_string();
    let host = registration.address.as_ref().unwrap_or(&own).to_ascii_lowercase();
    let letter = |char: char| if char.is_ascii_alphanumeric() { char } else { '-' };
    let host: String = host.chars().map(letter).take(50).collect();
    let id = format!("{}-{}", host.trim_matches('-'), registration.port);
    id.trim_matches('-')
        .parse()
        .expect("the id has only letters, digits and `-`, and ends with a digit")
}

/// Register an external service, with a health check or a TTL
#[derive(Debug, Args)]
struct RegisterArgs {
    /// The service's name
    service: Name,
    /// The port on which the instance listens
    #[arg(long)]
    port: u16,
    /// The instance's id, unique within the service [default: its address and port]
    #[arg(long)]
    id: Option<Name>,
    #[command(flatten)]
    with: InstanceLabels,
    /// The IP address or host name at which clients reach the instance [default: this node's
    /// address]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// The health check that this node runs: `tcp:8080` or `http://127.0.0.1:8080/health` [default:
    /// TCP on --port]
    #[arg(long, value_name = "HOW", conflicts_with = "ttl")]
    check: Option<Ready>,
    /// Use a TTL instead of a health check: the instance must register again within this time
    #[arg(long, value_name = "TIME")]
    ttl: Option<Span>,
}

impl Command for RegisterArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let RegisterArgs { service, port, id, with, address, check, ttl } = self;
        let (tags, meta) = (with.tags.into_iter().collect(), with.meta.into_iter().collect());
        let registration = Registration { port, tags, meta, address, check, ttl };
        client.ask(Register { service, id, registration }).await
    }
}
