//! What is asked about zones over the control socket, and answered.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::witness::Terms;
use serde::{Deserialize, Serialize};

use super::tagged::tagged;

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ZoneAsk {
    /// Let another cluster follow an application.
    Invite { name: Name },
    /// Follow another cluster's.
    Follow {
        ticket: String,
        /// As it is to run here, if not as it does there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        definition: Option<Box<Definition>>,
    },
    /// Be the witness of another cluster's.
    Witness { ticket: String, terms: Terms },
    /// Nobody follows it any more, and no ticket is good.
    Part { name: Name },
    /// Whose an application is and how far it is copied, or all of them.
    Status { name: Option<Name> },
    /// Have it run here.
    Promote {
        name: Name,
        /// Otherwise it is only said what may be lost.
        #[serde(default)]
        yes: bool,
        /// Not if anything may be lost.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lossless: bool,
    },
}

tagged! { "answer"
    /// What is answered.
    pub enum ZoneAnswer {
        Ticket { ticket: String },
        Zone(Box<ZoneDoc>),
        /// What a promotion would mean.
        Promotes(PromoteDoc),
        Done {
            name: String,
            /// `follows`, `witnesses`, `parted` or `promoted`.
            done: String,
        },
    }
}

/// An application that several zones know.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ZoneDoc {
    pub name: String,
    /// `owns` if it runs here; `gives` while it waits for another zone to take it; `follows`, or `wants` while another zone is to give it;
    /// `elected` while the old owner's lease runs out; `witnesses`.
    pub state: String,
    /// This cluster's id, and that of the owner's.
    pub zone: String,
    pub owner: String,
    /// Rises with each new owner.
    pub epoch: u64,
    /// What needs attention, and the way out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Where each other zone is reached.
    pub others: Vec<OtherDoc>,
    /// The copies here of what the owner has.
    pub copies: Vec<FollowedDoc>,
    /// Who elects another zone when the owner is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessDoc>,
}

/// The witness of an application.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WitnessDoc {
    pub zone: String,
    /// Whether the owner runs under its leases. Until then nobody is elected.
    pub watches: bool,
    pub ttl_ms: u64,
    pub lag_ms: u64,
    /// What is left of the owner's lease on the node that was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
}

/// Another zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OtherDoc {
    pub zone: String,
    pub addresses: Vec<String>,
}

/// What a node has of another zone's databases.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FollowedDoc {
    pub node: String,
    /// Whether there is a copy of all of them.
    pub whole: bool,
    /// The owner answers, and has confirmed the copy within the last 15 seconds.
    #[serde(default)]
    pub current: bool,
    /// The most that the copy lags behind the owner. Absent if it is incomplete or of unknown age.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// This node or the owner's runs an earlier version, so `at_ms` and `lag_ms` are unproven.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// So many changes have led to them.
    pub changes: u64,
    /// The copy has every commit acknowledged before this time, in milliseconds since 1970. 0 if unknown.
    pub at_ms: u64,
    /// Since when the owner is silent, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// When the owner announced a clean shutdown, if it did. It may have run again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// What is wrong, and what helps.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// Where the newest database is that was set aside there.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aside: String,
}

/// What a promotion would mean.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PromoteDoc {
    pub name: String,
    /// `moved` if the owner hands it over; `taken` if the owner is silent; `taken_back` if this zone was giving it;
    /// `kept` if it is this zone's, and gets no lease.
    pub how: String,
    /// No acknowledged commit can be lost.
    #[serde(default)]
    pub lossless: bool,
    /// The copy that would be used has every commit acknowledged before this time. 0 if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// Since when the owner is silent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    /// When the owner announced a clean shutdown, if it did. It may have run again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// Of how many changes the copy is.
    #[serde(default)]
    pub changes: u64,
}
