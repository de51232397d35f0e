//! Control protocol requests and replies for zones.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::witness::Terms;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Confirmation, Properties, change, read};
use super::tagged::tagged;

/// A request about zones.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ZoneRequest {
    /// Creates a zone ticket with which another cluster can become a standby zone for an
    /// application.
    Invite { name: Name },
    /// Makes this cluster a standby zone for another cluster's application.
    Follow {
        ticket: String,
        /// The definition to use in this zone, if it differs from the primary zone's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        definition: Option<Box<Definition>>,
    },
    /// Makes this cluster the zone witness for another cluster's application.
    Witness { ticket: String, terms: Terms },
    /// Unlinks an application from all other zones, and invalidates its zone tickets.
    Part { name: Name },
    /// Returns the primary zone and replication progress of one application, or of all.
    Status { name: Option<Name> },
    /// Promotes this zone to be the application's primary zone.
    Promote {
        name: Name,
        /// Whether to perform the promotion. If false, the reply only describes what may be lost.
        #[serde(default)]
        yes: bool,
        /// Whether to refuse the promotion if any commit may be lost.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lossless: bool,
    },
}

impl ZoneRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status { .. } => read(),
            Self::Invite { name } => change().audited("invite zone", name.as_str()),
            Self::Follow { .. } => change().audited("follow zone", ""),
            Self::Witness { .. } => change().audited("witness zone", ""),
            Self::Part { name } => change().audited("part zones", name.as_str()),
            Self::Promote { yes: false, .. } => read().confirmed(Confirmation::Preview),
            Self::Promote { name, yes: true, .. } => {
                change().audited("promote zone", name.as_str())
            }
        }
    }
}

tagged! { "answer", JsonSchema
    /// A reply about zones.
    pub enum ZoneAnswer {
        Ticket { ticket: String },
        Zone(Box<ZoneDoc>),
        /// A description of what a promotion would do.
        Promotes(PromoteDoc),
        Done {
            name: String,
            /// The outcome: `follows`, `witnesses`, `parted` or `promoted`.
            done: String,
        },
    }
}

/// The status of an application that is replicated across zones.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ZoneDoc {
    pub name: String,
    /// This zone's state: `owns` (primary), `gives` (waiting for another zone to take over),
    /// `follows` (standby), `wants` (waiting for the primary zone to hand over), `elected` (waiting
    /// for the old primary zone's lease to expire), or `witnesses`.
    pub state: String,
    /// This cluster's id. `owner` is the id of the primary zone.
    pub zone: String,
    pub owner: String,
    /// A number that increases with each change of primary zone.
    pub epoch: u64,
    /// A problem that needs attention, and its remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The other zones and their addresses.
    pub others: Vec<OtherDoc>,
    /// This zone's standby replicas of the primary zone's databases.
    pub copies: Vec<FollowedDoc>,
    /// The zone witness, which elects a new primary zone if the current one is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessDoc>,
    /// The partition policy in effect: `autonomous`, `fail-safe` or `coordinated`.
    #[serde(default)]
    pub on_partition: String,
    /// The services that this zone shares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// The subjects that this zone shares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
}

/// The status of an application's zone witness.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WitnessDoc {
    pub zone: String,
    /// Whether the primary zone runs under the witness's leases. No automatic failover happens
    /// until it does.
    pub watches: bool,
    pub ttl_ms: u64,
    pub lag_ms: u64,
    /// The time remaining on the primary zone's lease, in milliseconds, on the node that answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
}

/// Another zone and its addresses.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OtherDoc {
    pub zone: String,
    pub addresses: Vec<String>,
}

/// One node's standby replicas of the primary zone's databases.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FollowedDoc {
    pub node: String,
    /// Whether the node has a complete replica of every database.
    pub whole: bool,
    /// Whether the primary zone is responding and has confirmed the replica within the last 15
    /// seconds.
    #[serde(default)]
    pub current: bool,
    /// An upper bound on the replica's lag behind the primary zone, in milliseconds. Absent if the
    /// replica is incomplete or of unknown age.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// The number of changes that the replicas contain.
    pub changes: u64,
    /// The replica has every commit acknowledged before this time, in milliseconds since the Unix
    /// epoch. 0 if unknown.
    pub at_ms: u64,
    /// The time since which the primary zone has not responded, if it is not responding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// The time at which the primary zone announced a clean shutdown, if it did. It may have run
    /// again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// A description of the replica's problem and its remedy. Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The path of the newest quarantined database on the node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aside: String,
}

/// A description of what a promotion would do.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PromoteDoc {
    pub name: String,
    /// The kind of promotion: `moved` (the primary zone hands over), `taken` (the primary zone is
    /// not responding), `taken_back` (this zone cancels its own handover), or `kept` (this zone is
    /// already primary but cannot obtain a lease).
    pub how: String,
    /// Whether the promotion cannot lose any acknowledged commit.
    #[serde(default)]
    pub lossless: bool,
    /// The replica that would be promoted has every commit acknowledged before this time. 0 if
    /// unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The time since which the primary zone has not responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// The time at which the primary zone announced a clean shutdown, if it did. It may have run
    /// again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// The number of changes that the replica contains.
    #[serde(default)]
    pub changes: u64,
}
