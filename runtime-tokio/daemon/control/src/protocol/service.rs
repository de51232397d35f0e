//! Control protocol requests and replies for service discovery.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::service::catalog::{Filter, Found};
use quorate_core::apps::service::{Registration, State};
use quorate_core::apps::values::{Name, Span};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Properties, change, read};
use super::tagged::tagged;

/// A service discovery request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ServiceRequest {
    /// Lists all services.
    List,
    /// Returns the service instances that match the filter.
    Find { wanted: Filter },
    /// Returns the service instances that match the filter, then streams each change.
    Watch { wanted: Filter },
    /// Registers an external service instance: a program that Quorate does not run as an
    /// application.
    Register {
        service: Name,
        /// The instance's id within the service. Defaults to an id derived from its address.
        id: Option<Name>,
        registration: Box<Registration>,
    },
    /// Deregisters a service instance.
    Deregister { service: Name, id: String },
}

impl ServiceRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::List | Self::Find { .. } | Self::Watch { .. } => read(),
            // Registering again is the heartbeat of a service with a TTL.
            Self::Register { .. } => change(),
            Self::Deregister { service, id } => {
                change().audited_frequent("deregister service", format!("{service} {id}"))
            }
        }
    }
}

tagged! { "answer", JsonSchema
    /// A service discovery reply.
    pub enum ServiceAnswer {
        Listed {
            service: String,
            instances: u64,
            /// The number of healthy instances, to which clients are directed.
            well: u64,
            tags: BTreeSet<String>,
            /// Whether the cluster has no leader, so that dead instances may be counted.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            stale: bool,
        },
        Instance(Box<InstanceDoc>),
        Change(ServiceChange),
        Done {
            service: String,
            id: String,
            /// The outcome: `registered` or `deregistered`.
            done: String,
            /// The reason why the instance is not healthy yet. Empty if it is healthy.
            #[serde(default, skip_serializing_if = "String::is_empty")]
            why: String,
        },
    }
}

tagged! { "event", JsonSchema
    /// An update delivered by a service watch.
    pub enum ServiceChange {
        Now(Box<InstanceDoc>),
        Live,
        Changed(Box<InstanceDoc>),
        Deleted {
            service: String,
            id: String,
        },
    }
}

/// An instance of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServiceInstance")]
pub struct InstanceDoc {
    pub service: String,
    pub id: String,
    pub address: String,
    pub port: u16,
    pub tags: BTreeSet<String>,
    pub meta: BTreeMap<String, String>,
    pub state: State,
    /// The node that registered the instance and reports its state.
    pub node: String,
    /// The application that the instance belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// The result of the last health check, if it failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The interval within which the instance must renew its registration, if it uses a TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Span>,
    /// Whether a search found the cluster without a leader, so that the instance may be dead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

impl From<Found<'_>> for InstanceDoc {
    fn from(Found { service, id, instance }: Found<'_>) -> InstanceDoc {
        InstanceDoc {
            service: service.to_string(),
            id: id.to_owned(),
            address: instance.address.clone(),
            port: instance.service.port,
            tags: instance.service.tags.clone(),
            meta: instance.service.meta.clone(),
            state: instance.state,
            node: instance.node.to_string(),
            app: instance.app.as_ref().map(Name::to_string),
            why: instance.why.clone(),
            ttl: instance.ttl,
            stale: false,
        }
    }
}
