//! A node that runs applications: its status and its scheduling settings.

use quorate_core::apps::definition::window::Window;
use quorate_core::apps::values::Label;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::{Document, Tags};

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
    pub fn restriction(&self) -> Option<Restriction> {
        match self {
            NodeDoc { draining: true, apps, .. } if apps.is_empty() => Some(Restriction::Drained),
            NodeDoc { draining: true, .. } => Some(Restriction::Draining),
            NodeDoc { cordoned: true, .. } => Some(Restriction::Cordoned),
            _ => None,
        }
    }
}

impl Document for NodeDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "node");
}

/// Why a node takes no new instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Restriction {
    Cordoned,
    Draining,
    Drained,
}

impl Restriction {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Restriction::Cordoned => "cordoned",
            Restriction::Draining => "draining",
            Restriction::Drained => "drained",
        }
    }
}
