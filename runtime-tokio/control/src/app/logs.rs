//! What an application has said, on whichever node, and what it says from now on.

use std::io;
use std::time::Duration;

use quorate_app_host::output::Said;
use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use tokio::time::sleep;

use super::{Apps, called, missing};
use crate::protocol::app::AppAnswer;
use crate::protocol::{Blob, Code, Failure};

/// Who follows it is told this often,
const LOOK: Duration = Duration::from_secs(1);
/// and so many lines are fetched first. If all of them are new, the whole log is fetched.
const MAX_FOLLOWED: usize = 5_000;
/// One reply has at most so many lines.
const REPLY_LINES: usize = 5_000;

/// Some last lines, and where they were said.
struct Found {
    node: NodeId,
    said: Said,
    note: Option<String>,
}

impl Apps<'_> {
    /// Tells its last lines; and those that come, as long as somebody wants to `follow` it.
    pub(super) async fn logs(
        &self,
        name: &Name,
        lines: usize,
        asked: Option<NodeId>,
        follow: bool,
    ) -> Result<(), Failure> {
        if !follow {
            let Found { node, said, note } = self.find_said(name, lines, asked).await?;
            return self.say(node, said, note).await;
        }
        // More lines than are shown: they mark the position in the log.
        let found = self.find_said(name, lines.max(MAX_FOLLOWED), asked).await?;
        let (mut node, mut seen) = (found.node, found.said.whole());
        self.say(node, seen.tail(lines), found.note).await?;
        loop {
            tokio::select! {
                () = self.replies.closed() => return Ok(()),
                () = sleep(LOOK) => {}
            }
            // While it moves nobody may know where it is.
            let Ok(now) = self.find_said(name, MAX_FOLLOWED, asked).await else { continue };
            let (moved, last_ms) = (now.node != node, seen.times_ms.last().copied());
            let Ok(all) = self.back_to(name, now.node, now.said, last_ms).await else { continue };
            if moved {
                // There it may have run before.
                let news = last_ms.map_or_else(|| all.clone(), |last_ms| all.after(last_ms));
                if news.text.is_empty() {
                    continue;
                }
                self.say_rest(name, node, &seen).await?;
                self.say(now.node, news, now.note).await?;
            } else {
                self.say_news(node, &all, &seen).await?;
            }
            (node, seen) = (now.node, all.tail(MAX_FOLLOWED));
        }
    }

    /// The complete lines of a node's log from before `last_ms` on, as far as it has them; `latest` are its last lines.
    async fn back_to(
        &self,
        name: &Name,
        node: NodeId,
        latest: Said,
        last_ms: Option<u64>,
    ) -> Result<Said, Failure> {
        if latest.times_ms.len() < MAX_FOLLOWED || latest.times_ms.first().copied() < last_ms {
            return Ok(latest.whole());
        }
        Ok(self.find_said(name, usize::MAX, Some(node)).await?.said.whole())
    }

    /// Sends the lines of `all` that follow `seen`, and says so if some are missing in between.
    async fn say_news(&self, node: NodeId, all: &Said, seen: &Said) -> Result<(), Failure> {
        let news = all.continuation(seen);
        if news.is_none() && all.fills_a_file() {
            let note =
                "lines may be missing here: the log was rotated faster than it could be followed";
            self.say(node, Said::default(), Some(note.to_owned())).await?;
        }
        let news = news.unwrap_or_else(|| all.clone());
        if news.text.is_empty() { Ok(()) } else { self.say(node, news, None).await }
    }

    /// Sends the last lines from the node that the program has left.
    async fn say_rest(&self, name: &Name, node: NodeId, seen: &Said) -> Result<(), Failure> {
        match self.find_said(name, usize::MAX, Some(node)).await {
            Ok(found) => self.say_news(node, &found.said.whole(), seen).await,
            Err(failure) => {
                let note = format!("lines may be missing here: {failure}");
                self.say(node, Said::default(), Some(note)).await
            }
        }
    }

    /// What it has said: on the node that is asked for; on this one, if it runs here; where it runs; or where it has said something last.
    async fn find_said(
        &self,
        name: &Name,
        lines: usize,
        asked: Option<NodeId>,
    ) -> Result<Found, Failure> {
        let me = self.hosted.node.id();
        let Some(logs) = &self.hosted.logs else {
            return Err(Failure::new(Code::Refused, "applications belong to the first store"));
        };
        // As this node has heard: what it has itself is to be had without a majority.
        let view = self.registry.heard().await.unwrap_or_default();
        let called = called(self.hosted).await?;
        let at_work = view.reports(name).filter(|(_, report)| report.is_at_work());
        let runs: Vec<NodeId> = at_work.map(|(node, _)| node).collect();
        let here = Some(me).filter(|me| runs.contains(me));
        let node = match asked.or(here).or(runs.first().copied()) {
            Some(node) => node,
            None => {
                let up = view.nodes().into_iter().filter(|node| view.is_up(*node));
                logs.latest(name, up.chain([me])).await.unwrap_or(me)
            }
        };
        let there = called.node(node);
        let error = match logs.said(node, name, lines).await {
            Ok(said) => {
                let note = (node != me).then(|| format!("said on {there}"));
                return Ok(Found { node, said, note });
            }
            Err(error) => error,
        };
        if error.kind() == io::ErrorKind::NotFound {
            if view.app(name).is_none() {
                self.view().await?.app(name).ok_or_else(|| missing(name))?;
            }
            let there = if node == me { "this node" } else { &there };
            let message =
                format!("`{name}` has never run on {there}: `quorate app status {name}` says more");
            return Err(Failure::new(Code::NotFound, message));
        }
        if node == me {
            let message = format!("what `{name}` has said cannot be read: {error}");
            return Err(Failure::new(Code::Storage, message));
        }
        if asked.is_none()
            && let Ok(said) = logs.said(me, name, lines).await
        {
            let note = format!(
                "this was said here, before it ran on {there}, which does not tell what it says now ({error})"
            );
            return Ok(Found { node: me, said, note: Some(note) });
        }
        let message = format!(
            "{there} does not tell what `{name}` has said ({error}): `quorate app logs {name}` there does"
        );
        Err(Failure::new(Code::Unreachable, message))
    }

    async fn say(&self, node: NodeId, said: Said, note: Option<String>) -> Result<(), Failure> {
        let mut parts = said.parts(REPLY_LINES);
        let last = parts.pop().unwrap_or_default();
        let replies = parts.into_iter().map(|part| (part, None)).chain([(last, note)]);
        for (Said { text, times_ms }, note) in replies {
            let node = node.to_string();
            self.send(AppAnswer::Said { text: Blob(text), times_ms, node, note }).await?;
        }
        Ok(())
    }
}
