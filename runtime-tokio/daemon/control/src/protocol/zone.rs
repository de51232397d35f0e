//! The status of an application across its zones.

use quorate_core::apps::definition::federation::PartitionPolicy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Document, Tags};

/// The status of an application that is replicated across zones.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ZoneDoc {
    pub name: String,
    /// This zone's state.
    pub state: ZoneState,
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
    /// The partition policy in effect.
    pub on_partition: PartitionPolicy,
    /// The services that this zone shares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// The subjects that this zone shares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
}

impl Document for ZoneDoc {
    const TAGS: Tags<'static> = Tags::answer("zone", "zone");
}

/// A zone's part in running an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ZoneState {
    /// It is the primary zone.
    Owns,
    /// It is waiting for another zone to take over.
    Gives,
    /// It is a standby zone.
    Follows,
    /// It is waiting for the primary zone to hand over.
    Wants,
    /// It is waiting for the former primary zone's lease to expire.
    Elected,
    /// It is the zone witness.
    Witnesses,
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
