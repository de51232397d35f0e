//! A node that runs applications: its status, and the changes to its scheduling settings.

use quorate_core::apps::definition::window::Window;
use quorate_core::apps::values::Label;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node that runs applications.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeDoc {
    pub node: String,
    pub up: bool,
    /// Whether the node is an unreachable cluster member whose lease has expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub down: bool,
    /// Whether no applications are defined, in which case no node registers itself as up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
    pub cordoned: bool,
    pub draining: bool,
    pub capacity: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
    pub labels: Vec<Label>,
    /// The applications that run on the node.
    pub apps: Vec<String>,
    /// A warning about the change that was just made to the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl NodeDoc {
    /// Returns why the node takes no new instances, if it does not.
    #[must_use]
    pub fn restriction(&self) -> Option<&'static str> {
        match self {
            NodeDoc { draining: true, apps, .. } if apps.is_empty() => Some("drained"),
            NodeDoc { draining: true, .. } => Some("draining"),
            NodeDoc { cordoned: true, .. } => Some("cordoned"),
            _ => None,
        }
    }
}

/// A change to a node's scheduling settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum NodeChange {
    /// Moves all instances off the node, and places no new ones on it.
    Drain,
    /// Places no new instances on the node.
    Cordon,
    /// Undoes a cordon or drain, making the node schedulable again.
    Uncordon,
    /// Sets the maintenance window, to which optional moves to or from the node are restricted.
    /// `None` allows them at any time.
    Window { window: Option<Window> },
    /// Changes the node's labels and capacity.
    Label {
        add: Vec<Label>,
        /// The keys of the labels to remove.
        remove: Vec<String>,
        /// The node's new capacity, or 0 for unlimited.
        capacity: Option<u32>,
    },
}
