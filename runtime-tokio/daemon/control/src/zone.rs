//! Handles `quorate zone` requests: inviting standby zones, becoming a standby zone or zone
//! witness, and promoting a standby zone when the primary site is lost.

use std::time::Duration;

use data_encoding::HEXLOWER;
use quorate_app_host::registry::Registry;
use quorate_app_host::zones::ZoneTicket;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::ZoneId;
use quorate_core::apps::zone::witness::Terms;
use quorate_core::procedures::zones::{self, Invitation};
use quorate_core::procedures::{self, Refusal, ShortIds};
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::{ClusterError, Error};
use tokio::time::{Instant, sleep};

use super::handles::{NodeHandles, Replies, send};
use super::protocol::zone::{ZoneAnswer, ZoneRequest};
use super::protocol::{Code, Failure, Reply};
use super::refusals::{failure, only_witness, procedure_failure, refusal};
use status::document;
pub(super) use status::examine;

mod promote;
mod status;

/// Timeout of each cluster request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for the primary zone to adopt a witness, in addition to two lease renewals.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between polls of the registry while waiting for another zone or node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn answer(
    handles: &NodeHandles,
    request: ZoneRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let registry = Registry::new(handles.node.cluster().with_timeout(TIMEOUT));
    let handler = Zones { handles, registry, replies };
    match request {
        ZoneRequest::Invite { name } => handler.invite(&name).await,
        ZoneRequest::Follow { ticket, definition } => handler.follow(&ticket, definition).await,
        ZoneRequest::Witness { ticket, terms } => handler.witness(&ticket, terms).await,
        ZoneRequest::Part { name } => handler.part(&name).await,
        ZoneRequest::Status { name } => handler.status(name.as_ref()).await,
        ZoneRequest::Promote { name, yes, lossless } => handler.promote(&name, yes, lossless).await,
    }
}

struct Zones<'a> {
    handles: &'a NodeHandles,
    registry: Registry,
    replies: &'a Replies,
}

impl Zones<'_> {
    async fn send(&self, answer: ZoneAnswer) -> Result<(), Failure> {
        send(self.replies, Reply::Zone(answer)).await
    }

    fn failed(&self, name: &Name, error: &ClusterError) -> Failure {
        failure(self.handles.node.id(), name.as_str(), None, error)
    }

    async fn view(&self, name: &Name) -> Result<View, Failure> {
        self.registry.view().await.map_err(|error| self.failed(name, &error))
    }

    /// Returns this cluster's zone id.
    async fn own(&self, name: &Name) -> Result<ZoneId, Failure> {
        let failed = |error: ClusterError| self.failed(name, &error);
        let status = self.handles.node.cluster().status().await.map_err(failed)?;
        let id = status.cluster.ok_or_else(|| failed(Error::NoCluster.into()))?;
        Ok(ZoneId(id.0))
    }

    fn procedure_failed(&self, name: &Name, error: procedures::Error<Failure>) -> Failure {
        match error {
            procedures::Error::Refused(Refusal::Missing) => missing(name),
            error => procedure_failure(self.handles.node.id(), name, error, &ShortIds),
        }
    }

    async fn invite(&self, name: &Name) -> Result<(), Failure> {
        let own = self.own(name).await?;
        let invited = zones::invite(&self.registry, name, own, &HEXLOWER.encode(&secret())).await;
        let secret = invited.map_err(|error| self.procedure_failed(name, error))?;
        // In a newly created cluster, this node may not have announced itself yet.
        let until = Instant::now() + TIMEOUT;
        let gates = loop {
            let gates = self.apps()?.gates(&self.view(name).await?).await;
            if !gates.is_empty() || Instant::now() >= until {
                break gates;
            }
            sleep(POLL_INTERVAL).await;
        };
        if gates.is_empty() {
            return Err(Failure::refused(
                "no node of this cluster runs applications: start one with `quorate up --apps`",
            ));
        }
        let pass = ZoneTicket { app: name.clone(), secret, zone: own, gates };
        self.send(ZoneAnswer::Ticket { ticket: pass.to_string() }).await
    }

    fn apps(&self) -> Result<&quorate_app_host::Apps, Failure> {
        self.handles.apps.as_ref().ok_or_else(|| {
            Failure::refused(
                "this node does not run applications: run the command on one that does, or start \
                 this node with `quorate up --apps`",
            )
        })
    }

    async fn follow(
        &self,
        ticket: &str,
        mut definition: Option<Box<Definition>>,
    ) -> Result<(), Failure> {
        if let Some(definition) = &mut definition {
            Box::pin(crate::app::env_files::seal(self.handles, self.replies, definition)).await?;
        }
        let name = self.join(ticket, definition, None).await?;
        self.done(&name, "follows").await
    }

    /// Makes this zone the application's witness, and replies once the primary zone runs under its
    /// leases.
    async fn witness(&self, ticket: &str, terms: Terms) -> Result<(), Failure> {
        terms.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
        let name = self.join(ticket, None, Some(terms)).await?;
        let until =
            Instant::now() + WITNESS_TIMEOUT + Duration::from_millis(2 * terms.renewal_ms());
        while Instant::now() < until {
            let view = self.view(&name).await?;
            if view.app(&name).and_then(|app| app.zone.as_ref()?.witnessed()).is_some() {
                return self.done(&name, "witnesses").await;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.registry.remove_app(&name).await.map_err(|error| self.failed(&name, &error))?;
        let message = format!(
            "nothing was changed: the primary zone of `{name}` already has another witness (see \
             `quorate zone status {name}` there), runs an older version, or cannot reach this \
             zone at its nodes' advertised addresses (`--advertise`)"
        );
        Err(Failure::new(Code::TimedOut, message))
    }

    /// Registers the application from a zone ticket in this cluster: as a standby zone or, if
    /// `witnesses` is given, as a witness on those terms.
    async fn join(
        &self,
        ticket: &str,
        definition: Option<Box<Definition>>,
        witnesses: Option<Terms>,
    ) -> Result<Name, Failure> {
        let pass: ZoneTicket = ticket.parse().map_err(Failure::usage)?;
        let name = pass.app.clone();
        let own = self.own(&name).await?;
        if own == pass.zone {
            return Err(refusal(&name, &Refusal::OwnTicket, &ShortIds));
        }
        let unreached = |why| {
            let message = format!("the cluster that issued the ticket is not responding: {why}");
            Failure::unreachable(message)
        };
        let met = self.apps()?.meet(&pass).await.map_err(unreached)?;
        let invitation = Invitation {
            name: name.clone(),
            secret: pass.secret,
            gates: pass.gates,
            definition: met.definition(),
            announcement: met.said,
        };
        let definition = definition.map(|it| *it);
        let followed = zones::follow(&self.registry, own, invitation, definition, witnesses).await;
        followed.map_err(|error| self.procedure_failed(&name, error))?;
        Ok(name)
    }

    async fn part(&self, name: &Name) -> Result<(), Failure> {
        zones::part(&self.registry, name)
            .await
            .map_err(|error| self.procedure_failed(name, error))?;
        self.done(name, "parted").await
    }

    async fn done(&self, name: &Name, done: &str) -> Result<(), Failure> {
        self.send(ZoneAnswer::Done { name: name.to_string(), done: done.to_owned() }).await
    }

    async fn status(&self, name: Option<&Name>) -> Result<(), Failure> {
        let view = self.registry.view().await;
        let view = view.map_err(|error| failure(self.handles.node.id(), "zones", None, &error))?;
        let unreachable = status::unreachable(self.handles, &view).await;
        let wanted = view.apps().filter(|(app_name, _)| name.is_none_or(|name| name == *app_name));
        for (app_name, app) in wanted {
            match &app.zone {
                Some(zone) => {
                    let mut doc = document(self.handles, &view, app_name, zone);
                    let lost = unreachable.iter().find(|(id, _)| zone.gates.contains_key(id));
                    doc.warning = doc.warning.or(lost.map(|(_, why)| why.clone()));
                    self.send(ZoneAnswer::Zone(Box::new(doc))).await?;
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
}

fn missing(name: &Name) -> Failure {
    let message = format!(
        "there is no application `{name}`: `quorate app list` shows all applications, and \
         `quorate zone follow TICKET` replicates one from another cluster"
    );
    Failure::not_found(message)
}

/// Returns what to do in a standby zone whose ticket the primary zone no longer accepts.
fn unlinked_remedy(name: &Name) -> String {
    format!(
        "Run `quorate app remove {name}` here. Then either follow a new ticket, or, if it no longer \
         runs there, apply its definition to continue from this zone's replica"
    )
}

fn no_other_zones(name: &Name) -> Failure {
    refusal(name, &Refusal::NoOtherZones, &ShortIds)
}
