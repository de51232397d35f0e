//! `quorate node drain`, `cordon`, `uncordon`, `window` and `label`

use quorate_core::apps::definition::window::Window;
use quorate_core::apps::record::Card;
use quorate_core::apps::values::Label;

use super::draining;
use crate::app::{Apps, health, nodes};
use crate::declaration::prelude::*;
use crate::nodes::{resolve, resolve_target, unusable};
use crate::operations::app::stops::{self, Force};
use crate::protocol::app::NodeDoc;

pub(super) const DECLARATION: Declaration = declare::<ChangeNode>()
    .commands(&[
        runs::<DrainArgs>("node drain", &["quorate node drain alpha"]),
        runs::<CordonArgs>("node cordon", &["quorate node cordon alpha"]),
        runs::<UncordonArgs>("node uncordon", &["quorate node uncordon alpha"]),
        runs::<WindowArgs>("node window", &[r#"quorate node window alpha "sat,sun 22:00-06:00""#]),
        runs::<LabelArgs>("node label", LABEL_EXAMPLES),
    ])
    .routes(&[
        post("/v1/nodes/{node}/cordon", "cordonNode", Permission::Owner)
            .summary("Stop scheduling new instances on a node")
            .sends(|it| Ok(ChangeNode { node: it.segment, change: NodeChange::Cordon }.into())),
        post("/v1/nodes/{node}/uncordon", "uncordonNode", Permission::Owner)
            .summary("Resume scheduling on a drained or cordoned node")
            .sends(|it| Ok(ChangeNode { node: it.segment, change: NodeChange::Uncordon }.into())),
        post("/v1/nodes/{node}/drain", "drainNode", Permission::Owner)
            .summary("Move all instances off a node, and wait until they are ready elsewhere")
            .sends(|it| Ok(ChangeNode { node: it.segment, change: NodeChange::Drain }.into())),
        post("/v1/nodes/{node}/labels", "labelNode", Permission::Owner)
            .summary("Change a node's labels and capacity")
            .sends(from_labels)
            .accepts(of::<Labels>),
        put("/v1/nodes/{node}/window", "setNodeWindow", Permission::Owner)
            .summary("Set or remove a node's maintenance window")
            .sends(from_maintenance)
            .accepts(of::<Maintenance>),
    ]);

const LABEL_EXAMPLES: &[&str] = &[
    "quorate node label alpha disk=ssd rack=a --capacity 10",
    "quorate node label alpha --remove rack",
];

/// Changes a node's scheduling settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeNode {
    pub node: String,
    pub change: NodeChange,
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

impl Operation for ChangeNode {
    const FAMILY: Family = Family::App;
    const NAME: &str = "node";
    type Reply = NodeDoc;

    fn properties(&self) -> Properties<'_> {
        let action = match self.change {
            NodeChange::Drain => "drain node",
            NodeChange::Cordon => "cordon node",
            NodeChange::Uncordon => "uncordon node",
            NodeChange::Label { .. } => "label node",
            NodeChange::Window { .. } => "give node a window",
        };
        change().audited(action, &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<NodeDoc>) -> Result<(), Failure> {
        let ChangeNode { node, change } = self;
        let (apps, handles) = (Apps::new(context), context.handles);
        let node = match change {
            // Settings can be taken back on any node.
            NodeChange::Uncordon => resolve(&handles.node, &node).await?,
            _ => resolve_target(&handles.node, &node).await?,
        };
        if let NodeChange::Label { add, .. } = &change {
            check_distinct(add)?;
        }
        let standing = handles.node.standing(node).await?;
        if standing.is_none() && !apps.view().await?.nodes().contains(&node) {
            return Err(unusable(node, "is not a member of the mesh"));
        }

        let drains = matches!(change, NodeChange::Drain);
        let changed = apps.registry.change_card(node, |card| apply(card, change)).await;
        changed.map_err(|error| apps.failed("the node's scheduling settings", &error))?;
        if drains {
            draining::wait_until_drained(&apps, node).await?;
        }

        let view = apps.view().await?;
        let is_unreachable = health::unreachable(handles).await.contains(&node);
        let note = draining::note(&view, node).filter(|_| drains);
        replies.send(NodeDoc { note, ..nodes::document(&view, node, is_unreachable) }).await
    }
}

fn check_distinct(labels: &[Label]) -> Result<(), Failure> {
    for (at, label) in labels.iter().enumerate() {
        if labels[..at].iter().any(|other| other.key() == label.key()) {
            let message = format!("a node can have only one value for the label `{}`", label.key());
            return Err(Failure::usage(message));
        }
    }
    Ok(())
}

fn apply(card: &mut Card, change: NodeChange) {
    match change {
        NodeChange::Drain => card.draining = true,
        NodeChange::Cordon => card.cordoned = true,
        NodeChange::Uncordon => (card.cordoned, card.draining) = (false, false),
        NodeChange::Window { window } => card.window = window,
        NodeChange::Label { add, remove, capacity } => {
            let is_removed = |label: &Label| {
                let key = label.key();
                let named = |removed: &String| removed.split('=').next() == Some(key);
                remove.iter().any(named) || add.iter().any(|new| new.key() == key)
            };
            card.labels.retain(|label| !is_removed(label));
            card.labels.extend(add);
            if let Some(capacity) = capacity {
                card.capacity = (capacity > 0).then_some(capacity);
            }
        }
    }
}

/// Move every instance that can run elsewhere off a node, and wait until done; fails if the
/// drain stalls
#[derive(Args, Debug)]
struct DrainArgs {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
    #[command(flatten)]
    force: Force,
}

impl Command for DrainArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let drain = ChangeNode { node: self.node.clone(), change: NodeChange::Drain };
        stops::accompany(client, (None, Some(self.node)), drain.into(), self.force).await
    }
}

/// Stop scheduling new instances on a node
#[derive(Args, Debug)]
struct CordonArgs {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Command for CordonArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(ChangeNode { node: self.node, change: NodeChange::Cordon }).await
    }
}

/// Resume scheduling on a drained or cordoned node
#[derive(Args, Debug)]
struct UncordonArgs {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Command for UncordonArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(ChangeNode { node: self.node, change: NodeChange::Uncordon }).await
    }
}

/// Set a node's maintenance window: instances are rebalanced to or from it only then
#[derive(Args, Debug)]
struct WindowArgs {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
    /// The window in UTC, such as "02:00-04:00" or "sat,sun 22:00-06:00"; omit it to allow
    /// moves at any time
    window: Option<Window>,
}

impl Command for WindowArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let WindowArgs { node, window } = self;
        client.ask(ChangeNode { node, change: NodeChange::Window { window } }).await
    }
}

/// Set a node's labels and capacity, which placement constraints refer to
#[derive(Args, Debug)]
struct LabelArgs {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
    /// Labels to add, such as `disk=ssd`; each replaces any label with the same key
    #[arg(value_name = "LABEL")]
    labels: Vec<Label>,
    /// Remove the label with this key
    #[arg(long, value_name = "KEY")]
    remove: Vec<String>,
    /// Maximum total `size` of the instances on the node; 0 for no limit
    #[arg(long, value_name = "N")]
    capacity: Option<u32>,
}

impl Command for LabelArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let LabelArgs { node, labels: add, remove, capacity } = self;
        client.ask(ChangeNode { node, change: NodeChange::Label { add, remove, capacity } }).await
    }
}

/// A change to the labels of a node.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Labels {
    #[serde(default)]
    add: Vec<Label>,
    /// The keys of the labels to remove.
    #[serde(default)]
    remove: Vec<String>,
    /// The new capacity; 0 means unlimited.
    capacity: Option<u32>,
}

fn from_labels(input: Input) -> Result<Request, Failure> {
    let Labels { add, remove, capacity } = input.body()?;
    let change = NodeChange::Label { add, remove, capacity };
    Ok(ChangeNode { node: input.segment, change }.into())
}

/// The maintenance window of a node.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Maintenance {
    /// Absent to remove it.
    window: Option<Window>,
}

fn from_maintenance(input: Input) -> Result<Request, Failure> {
    let Maintenance { window } = input.body()?;
    Ok(ChangeNode { node: input.segment, change: NodeChange::Window { window } }.into())
}
