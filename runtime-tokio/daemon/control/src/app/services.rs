//! The commands that take the name of one of a stack's services, and the status of those.

use quorate_app_host::instances::exec::Output;
use quorate_app_host::{RESTART_SERVICE, output_name};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;

use super::logs::Log;
use super::stacks::stack_of;
use super::{Apps, requested};
use crate::protocol::Failure;
use crate::protocol::deploy::{StackServiceDoc, StackServiceRequest};

/// Maximum length of the reason for a failed restart, in bytes.
const MAX_REASON_BYTES: usize = 4 << 10;

/// Returns each service of a stack, with its state on the node that runs it.
pub(super) fn describe(view: &View, definition: &Definition) -> Vec<StackServiceDoc> {
    let Some(stack) = &definition.stack else { return Vec::new() };
    let reports = view.live_reports(&definition.name);
    let known = || reports.iter().flat_map(|(_, it)| &it.details).flat_map(|it| &it.services);
    let describe = |(name, service): (&String, &quorate_core::apps::stack::Service)| {
        let status = known().find(|it| it.service == *name);
        StackServiceDoc {
            name: name.clone(),
            image: service.image.clone(),
            state: status.map(|it| it.state),
            restarts: status.map_or(0, |it| it.restarts),
            is_web: stack.web.as_ref() == Some(name),
            ports: service.ports.iter().cloned().collect(),
        }
    };
    stack.services.iter().map(describe).collect()
}

impl Apps<'_> {
    pub(super) async fn ask_service(
        &self,
        name: &Name,
        service: &str,
        ask: StackServiceRequest,
    ) -> Result<(), Failure> {
        // A log is available without a quorum.
        let heard = self.registry.heard().await.ok().filter(|it| it.app(name).is_some());
        let view = match heard.filter(|_| matches!(ask, StackServiceRequest::Logs { .. })) {
            Some(view) => view,
            None => self.view().await?,
        };
        stack_of(&view, name)?
            .service(Some(service))
            .map_err(|why| Failure::not_found(why.to_string()))?;
        match ask {
            StackServiceRequest::Logs { lines, node, follow } => {
                let log = Log { app: name, part: Some(output_name(service)) };
                let lines = usize::try_from(lines).unwrap_or(usize::MAX);
                self.logs(&log, lines, requested(self.handles, node).await?, follow).await
            }
            StackServiceRequest::Exec { run } => {
                self.exec(name, Some(service), run, None, false).await
            }
            StackServiceRequest::Restart => self.restart_service(name, service).await,
            StackServiceRequest::Usage => self.usage(name, Some(service)).await,
        }
    }

    async fn restart_service(&self, name: &Name, service: &str) -> Result<(), Failure> {
        let run = vec![RESTART_SERVICE.to_owned(), service.to_owned()];
        let (_, mut execution) = self.start_beside(name, run, None, false).await?;
        let mut reason = Vec::new();
        while let Some(output) = execution.output.recv().await {
            match output {
                Output::Exited(0) => return self.done(name, "service_restarted", None).await,
                Output::Stderr(bytes) if reason.len() < MAX_REASON_BYTES => reason.extend(bytes),
                _ => {}
            }
        }
        let reason = String::from_utf8_lossy(&reason);
        let reason =
            reason.trim().split_once("started: ").map_or("the stack has stopped", |(_, why)| why);
        Err(Failure::failed(format!("`{service}` was not restarted: {reason}")))
    }
}
