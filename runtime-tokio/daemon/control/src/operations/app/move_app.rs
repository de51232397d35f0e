//! `quorate app move`

use quorate_core::apps::placement::explain;
use quorate_core::apps::record::View;
use quorate_core::apps::values::{Mode, Name};
use quorate_core::procedures::lifecycle::Action;

use super::await_ready::AwaitReady;
use super::stops::{self, Wait};
use crate::app::health::Members;
use crate::app::{Apps, missing};
use crate::declaration::DEFAULT_TIMEOUT;
use crate::declaration::prelude::*;
use crate::nodes::resolve_target;
use crate::protocol::app::DoneDoc;

pub(super) const DECLARATION: Declaration = declare::<Move>()
    .commands(&[runs::<MoveArgs>("app move", &["quorate app move shop beta --wait"])])
    .routes(&[post("/v1/apps/{name}/move", "moveApp", Permission::Owner)
        .summary("Request a move of an application to another node")
        .sends(from_query)
        .query(&[("node", "The target node (required): an id, id prefix or name")])]);

/// Requests a move of an application to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Move {
    name: Name,
    node: String,
}

impl Operation for Move {
    const FAMILY: Family = Family::App;
    const NAME: &str = "move";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("move application", &format!("{} {}", self.name, self.node))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let name = &self.name;
        let node = resolve_target(&apps.handles.node, &self.node).await?;
        let (view, members) = (apps.view().await?, Members::of(apps.handles).await);
        if view.app(name).is_none() && !view.is_unread(name) {
            return Err(missing(name));
        }
        check_movable(&view, name)?;

        let refuse = |why: &str| Err(Failure::refused(format!("{} {why}", node.short())));
        // A node that has died or left the cluster counts as up until its lease expires.
        if !view.is_up(node) || members.lacks(node) {
            return refuse(
                "is not running applications: `quorate node list` shows the nodes that are",
            );
        }
        if members.unreachable.contains(&node) {
            return refuse(
                "is unreachable or does not answer: start it, or run `quorate doctor` there",
            );
        }
        let judged = explain(&view, name).into_iter().find(|judged| judged.node == node);
        if let Some(reason) = judged.iter().flat_map(|it| &it.reasons).find(|it| it.bars) {
            return refuse(&format!("is not eligible to run the application: {}", reason.text));
        }
        if let Some(why) = view.obstacles(name, node).first() {
            return refuse(&format!("could not start `{name}`, which stays where it is: {why}"));
        }

        replies.send(apps.perform(name, Action::Move(node)).await?).await
    }
}

/// Checks that an application can be moved to a single node. A ring cannot.
fn check_movable(view: &View, name: &Name) -> Result<(), Failure> {
    if view.app(name).is_none_or(|app| app.definition.mode != Mode::Ring) {
        return Ok(());
    }
    let message = format!(
        "`{name}` is a ring and runs on several nodes: use `quorate node drain` to move partitions off a node"
    );
    Err(Failure::refused(message))
}

/// Move an application to another node (a planned switchover), once all its data is replicated
#[derive(Args, Debug)]
struct MoveArgs {
    /// The application's name
    name: Name,
    /// The target node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
    #[command(flatten)]
    wait: Wait,
    /// Also wait until it is ready there, and fail if it is not
    #[arg(long = "wait", conflicts_with = "no_wait")]
    until_ready: bool,
}

impl Command for MoveArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let MoveArgs { name, node, wait, until_ready } = self;
        let request = Move { name: name.clone(), node: node.clone() };
        stops::request(client, name.clone(), request.into(), wait).await?;

        if until_ready {
            client.ask(AwaitReady { name, node: Some(node) }).await?;
        }
        Ok(())
    }
}

#[derive(Debug, Deserialize)]
struct MoveQuery {
    node: String,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let name = input.segment()?;
    let MoveQuery { node } = input.query()?;
    Ok(Request::within(DEFAULT_TIMEOUT, Move { name, node }))
}
