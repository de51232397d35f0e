//! What registering and deregistering have in common.

use std::io::{self, Write};

use quorate_app_host::services::Services;
use quorate_core::apps::service::{Instance, key};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Item, Read};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::instance::plain;
use crate::client::output::{Output, Show};
use crate::declaration::Context;
use crate::protocol::{Document, Failure, Tags};
use crate::refusals::failure;
use crate::service::services;

/// The places where an external instance is recorded: this node and the registry.
pub(super) struct Registrar<'a> {
    pub(super) node: NodeId,
    pub(super) services: &'a Services,
    pub(super) cluster: Cluster,
}

impl<'a> Registrar<'a> {
    pub(super) fn new(Context { handles, timeout }: Context<'a>) -> Result<Registrar<'a>, Failure> {
        let cluster = handles.node.cluster().with_timeout(timeout);
        Ok(Registrar { node: handles.node.id(), services: services(handles)?, cluster })
    }

    /// Reads an instance's registry record with a linearizable read.
    pub(super) async fn read_instance(
        &self,
        service: &Name,
        id: &str,
    ) -> Result<Option<(Item, Instance)>, Failure> {
        let read = self.cluster.get(key(service, id), Read::Linearizable).await;
        let (_, item) = read.map_err(|error| self.failed(service, &error))?;
        Ok(item.and_then(|item| {
            let instance = serde_json::from_slice(&item.value).ok()?;
            Some((item, instance))
        }))
    }

    pub(super) fn failed(&self, service: &Name, error: &ClusterError) -> Failure {
        failure(self.node, service.as_str(), None, error)
    }

    pub(super) fn done(&self, service: &Name, id: &str, done: Done) -> DoneDoc {
        let is_ill = |it: &&Instance| !it.state.is_well();
        let why = self.services.known().borrow().as_ref().and_then(|catalog| {
            catalog.get(service, id).filter(is_ill).map(|instance| instance.why.clone())
        });
        DoneDoc {
            service: service.to_string(),
            id: id.to_owned(),
            done,
            why: why.unwrap_or_default(),
        }
    }
}

pub(super) fn save_failure(error: &io::Error) -> Failure {
    Failure::storage(format!("cannot save this node's service registrations: {error}"))
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RegistrationResult")]
pub struct DoneDoc {
    service: String,
    id: String,
    done: Done,
    /// The reason why the instance is not healthy yet. Empty if it is healthy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    why: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RegistrationOutcome")]
pub(super) enum Done {
    Registered,
    Deregistered,
}

impl Document for DoneDoc {
    const TAGS: Tags<'static> = Tags::answer("service", "done");
}

impl Show for DoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let DoneDoc { service, id, done, why } = self;
        let done = match done {
            Done::Registered => "registered",
            Done::Deregistered => "deregistered",
        };
        writeln!(out, "{} is {done} as an instance of {service}", plain(id))?;

        if !why.is_empty() {
            out.print_note(&format!("not healthy yet, so it receives no traffic: {}", plain(why)))?;
        }
        Ok(())
    }
}
