//! The replies to requests about applications.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::progress::Step;
use quorate_core::apps::placement::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::node::NodeDoc;
use super::status::AppDoc;
use crate::protocol::Blob;
use crate::protocol::deploy::{
    DeployDoc, PlanDoc, ProjectDoc, SecretDoc, ServiceSamples, UsageDoc,
};
use crate::protocol::tagged::tagged;
use crate::protocol::traffic::{AccessDoc, TrafficDoc};

tagged! { "answer", JsonSchema
    /// A reply about applications.
    pub enum AppAnswer {
        App(Box<AppDoc>),
        /// One node's placement score, with the reasons for it.
        Judged {
            node: String,
            /// The score, or `None` if the node is not eligible.
            score: Option<i64>,
            reasons: Vec<Reason>,
        },
        Owner(OwnerDoc),
        Defined {
            definition: Box<Definition>,
        },
        Said {
            text: Blob,
            /// The start time of each line, in milliseconds since the Unix epoch, or 0 if unknown.
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            times_ms: Vec<u64>,
            /// The node that the output came from.
            #[serde(default)]
            node: String,
            /// An additional note for the user.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        /// A description of what a restore would do.
        Restores(RestoreDoc),
        /// The requested change has been made, or has been recorded and will take effect.
        Done {
            name: String,
            /// The outcome: `defined`, `changed`, `unchanged`, `moves`, `restarts`, `stops`,
            /// `starts`, `restored`, `imported`, `exported`, `written_out`, `service_restarted`, `rolled_back`, `renews`, `forced`, `removed`, or `ending` (removed, but some instances are still
            /// running).
            done: String,
            /// An additional note for the user.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        Node(NodeDoc),
        Secret(SecretDoc),
        SecretChanged {
            name: String,
            /// The outcome: `set`, `unchanged` or `removed`.
            done: String,
            /// An additional note for the user.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
        /// What the instance on `node` has used in the last ten minutes, oldest first.
        Usage {
            node: String,
            samples: Vec<UsageDoc>,
            /// A counter of the commits to its replicated databases and files.
            commits: Option<u64>,
            /// Why that is not known.
            problem: Option<String>,
            /// The samples of each service of a stack.
            #[serde(default, skip_serializing_if = "ServiceSamples::is_empty")]
            services: ServiceSamples,
        },
        Traffic(TrafficDoc),
        /// A request that the ingress of `node` has served.
        Access {
            node: String,
            #[serde(flatten)]
            entry: Box<AccessDoc>,
        },
        /// Some requests that the ingress of `node` has served are not shown.
        AccessGap {
            node: String,
            note: String,
        },
        /// A command has started beside the program on `node`.
        Executing {
            id: u64,
            node: String,
        },
        /// A piece of that command's output.
        Output {
            bytes: Blob,
            stderr: bool,
        },
        /// That command's exit status, as a shell reports it.
        Exited {
            status: i32,
        },
        Plan(PlanDoc),
        Project(ProjectDoc),
        /// A deploy that has just been recorded, or has ended.
        Deploy(Box<DeployDoc>),
        /// What a deploy is now waiting for.
        Progress {
            number: u64,
            step: Step,
            text: String,
        },
        /// An application's deploys, newest first.
        History {
            name: String,
            deploys: Vec<DeployDoc>,
        },
        /// The moves that a rebalancing has made, or would make.
        Rebalanced {
            moves: Vec<TransferDoc>,
            dry_run: bool,
        },
    }
}

/// One move of a rebalancing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransferDoc {
    pub name: String,
    pub from: String,
    pub to: String,
}

/// The owner of a key in a ring.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PartitionOwner")]
pub struct OwnerDoc {
    pub partition: u64,
    pub node: String,
    /// The owning instance's address, if the program or its definition provides one.
    pub address: Option<String>,
    /// The owner's fencing token, greater than that of any previous owner.
    pub token: u64,
}

/// A description of the state that a database would be restored to.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestoreDoc {
    pub name: String,
    pub database: String,
    /// The time to restore to, in milliseconds since the Unix epoch. All later commits are undone.
    /// A restore to this time chooses the same state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// How long ago `at_ms` was, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ago_ms: Option<u64>,
    /// The file to restore from, if the restore is not to a point in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}
