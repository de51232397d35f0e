//! The faults that the console of a node of `quorate dev` can inject.

use std::io::{self, Write};

use crate::declaration::prelude::*;
use crate::dev::{directory_of, request};
use crate::protocol::dev::{DevNodeDoc, DevRequest};

pub(super) const DECLARATION: Declaration = declare::<Dev>().routes(&[
    get("/v1/dev/nodes", "listDevNodes", Permission::Owner)
        .summary("List the nodes of `quorate dev`")
        .lists(|_| Ok(Dev { ask: DevRequest::Status }.into())),
    post("/v1/dev/nodes", "injectFault", Permission::Owner)
        .summary("Inject or undo a fault in `quorate dev`")
        .lists(|input| Ok(Dev { ask: input.body()? }.into()))
        .accepts(of::<DevRequest>),
]);

/// Passes a request on to the `quorate dev` that runs the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Dev {
    ask: DevRequest,
}

impl Operation for Dev {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "dev";
    type Reply = DevNodeDoc;

    fn properties(&self) -> Properties<'_> {
        let action = match self.ask {
            DevRequest::Status => return read().online(),
            DevRequest::Kill(_) => "kill node",
            DevRequest::Start(_) => "start node",
            DevRequest::Pause(_) => "pause node",
            DevRequest::Resume(_) => "resume node",
            DevRequest::Partition(_) => "partition node",
            DevRequest::Heal => "heal nodes",
            DevRequest::Stop => "stop nodes",
        };
        change().online().audited(action, self.ask.node().unwrap_or_default())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DevNodeDoc>) -> Result<(), Failure> {
        let other = || Failure::not_found("this node was not started by `quorate dev`");
        let directory = directory_of(&context.handles.data).ok_or_else(other)?;

        for node in request(directory, &self.ask).await? {
            replies.send(node).await?;
        }
        Ok(())
    }
}

impl Document for DevNodeDoc {
    const TAGS: Tags<'static> = Tags::reply("dev_node");
}

impl Show for DevNodeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}  {}", self.name, self.state.as_str())
    }
}
