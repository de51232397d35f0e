//! What is asked about applications, and about the nodes that run them, over the control socket; and answered.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::placement::Reason;
use quorate_core::apps::record::State;
use quorate_core::apps::window::Window;
use quorate_core::apps::words::{Label, Name};
use serde::{Deserialize, Serialize};

use super::Blob;
use super::tagged::tagged;

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AppAsk {
    /// This is to run, in place of what had the name before.
    Apply {
        definition: Box<Definition>,
    },
    /// How it stands, or all of them.
    Status {
        name: Option<Name>,
    },
    /// Its definition.
    Show {
        name: Name,
    },
    /// What speaks for each node.
    Explain {
        name: Name,
    },
    /// Who owns a key of a ring.
    Owner {
        name: Name,
        key: Blob,
    },
    /// What it said last on a node: the one that is named; this one, if it runs here; or where it runs, or ran last.
    Logs {
        name: Name,
        lines: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        /// And all that it says from now on, wherever it runs.
        #[serde(default)]
        follow: bool,
    },
    Move {
        name: Name,
        node: String,
    },
    Restart {
        name: Name,
    },
    Stop {
        name: Name,
    },
    Start {
        name: Name,
    },
    Remove {
        name: Name,
    },
    /// Its database is to be what it was at a time, or what is in a file. Where this node runs it.
    Restore {
        name: Name,
        /// Which, if it has several.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        database: Option<Name>,
        /// In milliseconds since 1970;
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at_ms: Option<u64>,
        /// or the whole path of a file on this machine.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<String>,
        /// Otherwise it is only said what would become of it.
        #[serde(default)]
        yes: bool,
    },
    /// The nodes that run applications.
    Nodes,
    /// Says something of a node.
    Node {
        node: String,
        change: NodeChange,
    },
}

/// What is said of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum NodeChange {
    /// What runs there leaves, and nothing new comes.
    Drain,
    /// Nothing new comes.
    Cordon,
    /// It takes part like all others.
    Uncordon,
    /// What could as well stay where it is comes and goes only then; or whenever it is better.
    Window { window: Option<Window> },
    /// Other labels, and how much runs there at most.
    Label {
        add: Vec<Label>,
        /// By key.
        remove: Vec<String>,
        /// 0 for as much as comes.
        capacity: Option<u32>,
    },
}

tagged! { "answer"
    /// What is answered.
    pub enum AppAnswer {
        App(Box<AppDoc>),
        /// A node, and what speaks for it.
        Judged {
            node: String,
            /// None where something bars it.
            score: Option<i64>,
            reasons: Vec<Reason>,
        },
        Owner(OwnerDoc),
        Defined {
            definition: Box<Definition>,
        },
        Said {
            text: Blob,
            /// When each of its lines began; 0 where that is not known.
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            times_ms: Vec<u64>,
            /// Where it was said.
            #[serde(default)]
            node: String,
            /// What else is to be known.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        /// What would become of a database.
        Restores(RestoreDoc),
        /// It is as was asked, or will be.
        Done {
            name: String,
            /// `defined`, `changed`, `unchanged`, `moves`, `restarts`, `stops`, `starts`, `restored`, `removed`, or
            /// `ending`: it is removed, and something of it still runs.
            done: String,
            /// What else is to be known.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        Node(NodeDoc),
    }
}

/// How an application stands.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AppDoc {
    pub name: String,
    pub mode: String,
    /// `ready`, `partly`, `starting`, `waiting`, `failing`, `failed`, `unplaced`, `stopping`, `stopped`, `elsewhere` if
    /// it is another zone's, or `unknown`.
    pub state: String,
    /// On how many nodes it does its work, and on how many it is to.
    pub ready: u64,
    pub wanted: u64,
    /// Why it does not run as it is to, where that is so,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// and what helps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    pub instances: Vec<InstanceDoc>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<DatabaseDoc>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ring: Option<RingDoc>,
    /// The members of the cluster that could run it, and are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<String>,
    /// What is wrong without being an outage: a failed health check, a recent crash, an unfinished update, a lost replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Who owns a key of a ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OwnerDoc {
    pub partition: u64,
    pub node: String,
    /// Where the program is reached, as far as it or its definition says.
    pub address: Option<String>,
    /// Greater than that of any owner before.
    pub token: u64,
}

/// What a database would be.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreDoc {
    pub name: String,
    pub database: String,
    /// What it was then, in milliseconds since 1970: all that was committed later is taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// So long ago that is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ago_ms: Option<u64>,
    /// Or what is in this file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// How a ring's partitions stand.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RingDoc {
    pub partitions: u64,
    pub shares: Vec<ShareDoc>,
    /// So many go to another node.
    pub moving: u64,
    /// So many have no owner.
    pub unowned: u64,
    /// The first of those without an owner, or else of those that move,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first: Vec<u64>,
    /// and what they wait for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// What a node has of a ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShareDoc {
    pub node: String,
    pub owns: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
}

impl AppDoc {
    /// Whether it does not run as it is to, and will not without somebody's help, or has to be tried again.
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        let lacks = ["partly", "waiting", "failing", "failed", "unplaced"];
        self.why.is_some() && lacks.contains(&&self.state[..])
    }
}

/// A database of which several nodes have copies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DatabaseDoc {
    pub name: String,
    pub path: String,
    /// On so many nodes a commit is before the program hears of it.
    pub wanted: u64,
    pub copies: Vec<CopyDoc>,
}

/// One of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyDoc {
    pub node: String,
    /// `writes`, `in_sync` if it has every commit that a program was told of, or `behind`.
    pub state: String,
    /// Changes that it lacks, if anybody knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<u64>,
    /// What is wrong, and what helps.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// Where the newest database is that was set aside on the node, because it differed from the other copies.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aside: String,
}

/// How it stands on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InstanceDoc {
    pub node: String,
    pub state: State,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// Whether it runs as it was defined last.
    pub current: bool,
    pub failures: u32,
    /// In milliseconds since 1970, by that node's clock.
    pub since_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// A node that runs applications.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeDoc {
    pub node: String,
    pub up: bool,
    /// It is a member of the cluster that cannot be reached, and its lease has expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub down: bool,
    /// There are no applications, so that no node takes part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
    pub cordoned: bool,
    pub draining: bool,
    pub capacity: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
    pub labels: Vec<Label>,
    /// What runs there.
    pub apps: Vec<String>,
}
