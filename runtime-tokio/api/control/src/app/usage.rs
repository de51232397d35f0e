//! `quorate app usage`.

use quorate_app_host::usage::Sample;
use quorate_core::apps::record::State;
use quorate_core::apps::words::Name;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use super::exec::explain;
use super::{Apps, missing};
use crate::protocol::Failure;
use crate::protocol::app::AppAnswer;
use crate::protocol::deploy::UsageDoc;

impl Apps<'_> {
    pub(super) async fn usage(&self, name: &Name) -> Result<(), Failure> {
        let view = self.view().await?;
        if view.app(name).ok_or_else(|| missing(name))?.definition.run.is_empty() {
            let message = format!(
                "only a program that is started with `run` is measured: for `{name}`, use `docker \
                 stats` or `systemctl status` on its node"
            );
            return Err(Failure::refused(message));
        }
        let mut all = JoinSet::new();
        let reports = view.live_reports(name).into_iter();
        for (node, _) in reports.filter(|(_, report)| report.state == State::Ready) {
            let instances = self.instances()?.clone();
            let name = name.clone();
            all.spawn(task::boxed(async move { (node, instances.usage(node, &name).await) }));
        }
        let mut answers = all.join_all().await;
        answers.sort_by_key(|(node, _)| *node);
        for (node, answer) in answers {
            let document = |Sample { at_ms, millicores, memory_bytes, .. }| UsageDoc {
                at_ms,
                millicores,
                memory_bytes,
            };
            let problem = answer.as_ref().err().map(|why| explain(&view, node, why));
            let (samples, commits) = answer.unwrap_or_default();
            let samples = samples.into_iter().map(document).collect();
            self.send(AppAnswer::Usage { node: node.to_string(), samples, commits, problem })
                .await?;
        }
        Ok(())
    }
}
