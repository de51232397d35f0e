//! Collects what the instances of an application use.

use quorate_app_host::instances::Refusal;
use quorate_app_host::usage::Sample;
use quorate_core::apps::record::State;
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use super::{Apps, missing};
use crate::protocol::Failure;
use crate::protocol::app::AppUsageDoc;
use crate::protocol::deploy::{ServiceSamples, UsageDoc};

impl Apps<'_> {
    /// Returns what each instance uses, or only one `service` of a stack.
    pub(crate) async fn usage(
        &self,
        name: &Name,
        service: Option<&str>,
    ) -> Result<Vec<AppUsageDoc>, Failure> {
        let view = self.view().await?;
        let definition = &view.app(name).ok_or_else(|| missing(name))?.definition;
        let is_stack = definition.stack.is_some();
        if definition.backend.is_some() {
            let message = format!(
                "`{name}` has a custom `backend`, so its processes are unknown: measure them with that \
                 backend's tools"
            );
            return Err(Failure::refused(message));
        }
        let mut all = JoinSet::new();
        let reports = view.live_reports(name).into_iter();
        for (node, _) in reports.filter(|(_, report)| report.state == State::Ready) {
            let instances = self.instances()?.clone();
            let name = name.clone();
            let read = async move {
                let services = if is_stack {
                    instances.service_usage(node, &name).await?
                } else {
                    <_>::default()
                };
                Ok::<_, Refusal>((instances.usage(node, &name).await?, services))
            };
            all.spawn(task::boxed(async move { (node, read.await) }));
        }
        let mut answers = all.join_all().await;
        answers.sort_by_key(|(node, _)| *node);

        let mut usages = Vec::new();
        for (node, answer) in answers {
            let document = |Sample { at_ms, millicores, memory_bytes, .. }| UsageDoc {
                at_ms,
                millicores,
                memory_bytes,
            };
            let problem = answer.as_ref().err().map(ToString::to_string);
            let ((mut samples, commits), mut services) = answer.unwrap_or_default();
            if let Some(service) = service {
                samples = std::mem::take(&mut services).remove(service).unwrap_or_default();
            }
            let documents = |all: Vec<Sample>| all.into_iter().map(document).collect();
            let samples = documents(samples);
            let services = services.into_iter().map(|(name, all)| (name, documents(all)));
            let services = ServiceSamples(services.collect());
            let node = node.to_string();
            usages.push(AppUsageDoc { node, samples, commits, problem, services });
        }
        Ok(usages)
    }
}
