//! `quorate app move` and `quorate app rebalance`.

use quorate_core::apps::placement::explain;
use quorate_core::apps::placement::rebalance::{Transfer, rebalance};
use quorate_core::apps::record::{App, Key, Moved, Report, View};
use quorate_core::apps::values::{Id, Name};
use quorate_core::procedures::lifecycle::Action;

use super::health::Members;
use super::{Apps, missing, ring};
use crate::nodes::resolve_target;
use crate::protocol::app::{AppAnswer, TransferDoc};
use crate::protocol::{Code, Failure};

impl Apps<'_> {
    /// Moves singletons one at a time, and stops at the first that does not become ready.
    pub(super) async fn rebalance(&self, dry_run: bool) -> Result<(), Failure> {
        let (mut view, mut moves) = (self.view().await?, Vec::new());
        for node in Members::of(self.handles).await.unreachable {
            view.take(Key::Up(node).text().as_bytes(), None);
        }
        for transfer in rebalance(&view) {
            if !dry_run {
                self.transfer(&transfer, moves.len()).await?;
            }
            let (from, to) = (transfer.from.to_string(), transfer.to.to_string());
            moves.push(TransferDoc { name: transfer.app.to_string(), from, to });
        }
        self.send(AppAnswer::Rebalanced { moves, dry_run }).await
    }

    async fn transfer(&self, transfer: &Transfer, completed: usize) -> Result<(), Failure> {
        let Transfer { app: name, to, .. } = transfer;
        let request = |app: Option<App>, at| {
            Ok(App { moved: Some(Moved { to: Id(*to), at }), ..app.ok_or_else(|| missing(name))? })
        };
        self.write(name, request).await?;
        let is_pending = |view: &View| !view.report(name, *to).is_some_and(Report::is_stable);
        if !self.wait_while(is_pending).await? {
            return Ok(());
        }
        let message = format!(
            "the rebalancing has stopped after {completed} moves, because `{name}` is not ready on \
             {} yet: see `quorate app status {name}`, and run the command again",
            to.short()
        );
        Err(Failure::new(Code::TimedOut, message))
    }

    pub(super) async fn request_move(&self, name: &Name, node: &str) -> Result<(), Failure> {
        let node = resolve_target(&self.handles.node, node).await?;
        let (view, members) = (self.view().await?, Members::of(self.handles).await);
        if view.app(name).is_none() && !view.is_unread(name) {
            return Err(missing(name));
        }
        ring::check_movable(&view, name)?;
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
        self.perform(name, Action::Move(node)).await
    }
}
