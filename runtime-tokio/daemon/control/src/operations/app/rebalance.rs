//! `quorate app rebalance`

use std::io::{self, Write};

use quorate_core::apps::placement::rebalance::{Transfer, rebalance};
use quorate_core::apps::record::{App, Key, Moved, Report, View};
use quorate_core::apps::values::Id;

use super::stops::{self, Force};
use crate::app::health::Members;
use crate::app::{Apps, missing};
use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::protocol::Code;

pub(super) const DECLARATION: Declaration =
    declare::<Rebalance>().commands(&[runs::<Rebalance>("app rebalance", EXAMPLES)]).routes(&[
        get("/v1/rebalance", "planRebalance", Permission::ReadAll)
            .summary("List the moves that `rebalance` would make")
            .sends(|_| Ok(Rebalance { dry_run: true }.into())),
        post("/v1/rebalance", "rebalance", Permission::Owner)
            .summary("Move singletons to nodes with less load, one at a time")
            .sends(|_| Ok(Rebalance { dry_run: false }.into())),
    ]);

const EXAMPLES: &[&str] = &["quorate app rebalance --dry-run", "quorate app rebalance"];

/// Move singletons to nodes with less load, one at a time; each is down while it moves
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rebalance {
    /// Only list the moves
    #[arg(long)]
    #[serde(default)]
    dry_run: bool,
}

impl Operation for Rebalance {
    const FAMILY: Family = Family::App;
    const NAME: &str = "rebalance";
    type Reply = RebalancedDoc;

    fn properties(&self) -> Properties<'_> {
        if self.dry_run { read() } else { change().audited("rebalance", "applications") }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<RebalancedDoc>,
    ) -> Result<(), Failure> {
        let Rebalance { dry_run } = self;
        let apps = Apps::new(context);
        let (mut view, mut moves) = (apps.view().await?, Vec::new());
        for node in Members::of(apps.handles).await.unreachable {
            view.take(Key::Up(node).text().as_bytes(), None);
        }

        for transfer in rebalance(&view) {
            if !dry_run {
                perform(&apps, &transfer, moves.len()).await?;
            }
            let (from, to) = (transfer.from.to_string(), transfer.to.to_string());
            moves.push(TransferDoc { name: transfer.app.to_string(), from, to });
        }
        replies.send(RebalancedDoc { moves, dry_run }).await
    }
}

/// Moves one singleton. If it does not become ready, the failure stops the rebalancing.
async fn perform(apps: &Apps<'_>, transfer: &Transfer, completed: usize) -> Result<(), Failure> {
    let Transfer { app: name, to, .. } = transfer;
    let request = |app: Option<App>, at| {
        Ok(App { moved: Some(Moved { to: Id(*to), at }), ..app.ok_or_else(|| missing(name))? })
    };
    apps.write(name, request).await?;

    let is_pending = |view: &View| !view.report(name, *to).is_some_and(Report::is_stable);
    if !apps.wait_while(is_pending).await? {
        return Ok(());
    }
    let message = format!(
        "the rebalancing has stopped after {completed} moves, because `{name}` is not ready on \
         {} yet: see `quorate app status {name}`, and run the command again",
        to.short()
    );
    Err(Failure::new(Code::TimedOut, message))
}

/// The moves that a rebalancing has made, or would make.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct RebalancedDoc {
    moves: Vec<TransferDoc>,
    dry_run: bool,
}

/// One move of a rebalancing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct TransferDoc {
    name: String,
    from: String,
    to: String,
}

impl Document for RebalancedDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "rebalanced");
}

impl Show for RebalancedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let RebalancedDoc { moves, dry_run } = self;
        if moves.is_empty() {
            writeln!(out, "nothing to move: no singleton has a suitable node with less load")?;
        }
        let verb = if *dry_run { "would move" } else { "moved" };
        moves.iter().try_for_each(|TransferDoc { name, from, to }| {
            writeln!(out, "{verb} {name} from {} to {}", short(from), short(to))
        })
    }
}

impl Command for Rebalance {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        stops::accompany(client, (None, None), self.into(), Force::default()).await
    }
}
