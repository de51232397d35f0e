//! `quorate node list`

use crate::app::health::Members;
use crate::app::{Apps, nodes};
use crate::declaration::prelude::*;
use crate::protocol::app::NodeDoc;

pub(super) const DECLARATION: Declaration = declare::<Nodes>()
    .commands(&[sends::<Nodes>("node list", &["quorate node list"])])
    .routes(&[get("/v1/nodes", "listNodes", Permission::ReadAll)
        .summary("List the nodes that run applications")
        .lists(|_| Ok(Nodes.into()))]);

/// List the nodes that run applications
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct Nodes;

impl Operation for Nodes {
    const FAMILY: Family = Family::App;
    const NAME: &str = "nodes";
    type Reply = NodeDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<NodeDoc>) -> Result<(), Failure> {
        let view = Apps::new(context).view().await?;
        for node in nodes::documents(&view, &Members::of(context.handles).await) {
            replies.send(node).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("no node is running applications, because none are defined")
    }
}
