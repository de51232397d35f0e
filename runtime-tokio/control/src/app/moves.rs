//! `quorate app move`.

use quorate_core::apps::placement::explain;
use quorate_core::apps::record::{App, Moved};
use quorate_core::apps::words::{Id, Name};

use super::health::Members;
use super::{Apps, ring};
use crate::nodes::resolve_target;
use crate::protocol::{Code, Failure};

impl Apps<'_> {
    pub(super) async fn request_move(&self, name: &Name, node: &str) -> Result<(), Failure> {
        let node = resolve_target(&self.hosted.node, node).await?;
        let (view, members) = (self.view().await?, Members::of(self.hosted).await);
        ring::check_movable(&view, name)?;
        let refuse =
            |why: &str| Err(Failure::new(Code::Refused, format!("{} {why}", node.short())));
        // A node that has died or left the cluster counts as up until its lease expires.
        if !view.is_up(node) || members.lacks(node) {
            return refuse(
                "is not running applications: `quorate node list` shows the nodes that are",
            );
        }
        if members.unreachable.contains(&node) {
            return refuse("is unreachable: start it, or run this command on that node");
        }
        let judged = explain(&view, name).into_iter().find(|judged| judged.node == node);
        if let Some(reason) = judged.iter().flat_map(|it| &it.reasons).find(|it| it.bars) {
            return refuse(&format!("is not eligible to run the application: {}", reason.text));
        }
        let moved = |app: &mut App, at| {
            app.moved = Some(Moved { to: Id(node), at });
            app.stopped.then_some(
                "the application is stopped; it will run on that node when it is started",
            )
        };
        self.change(name, "moves", moved).await
    }
}
