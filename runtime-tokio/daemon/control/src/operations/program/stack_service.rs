//! The commands that take the name of one of a stack's services.

use quorate_app_host::instances::exec::Output;
use quorate_app_host::{RESTART_SERVICE, output_name};
use quorate_core::apps::values::Name;

use super::execution::{self, ExecReply, run_beside, start_beside};
use super::log::{Log, send_log};
use crate::app::stacks::stack_of;
use crate::app::{Apps, requested};
use crate::declaration::prelude::*;
use crate::protocol::app::{AppUsageDoc, DoneDoc, Outcome, SaidDoc};
use crate::protocol::deploy::StackServiceRequest;

/// Maximum length of the reason for a failed restart, in bytes.
const MAX_REASON_BYTES: usize = 4 << 10;

pub(super) const DECLARATION: Declaration = declare::<StackService>();

/// A request about one service of a stack.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StackService {
    pub name: Name,
    pub service: String,
    pub ask: StackServiceRequest,
}

impl Operation for StackService {
    const FAMILY: Family = Family::App;
    const NAME: &str = "service";
    type Reply = StackServiceReply;

    fn properties(&self) -> Properties<'_> {
        let StackService { name, service, ask } = self;
        match ask {
            StackServiceRequest::Logs { .. } | StackServiceRequest::Usage => read(),
            StackServiceRequest::Exec { run } => execution::properties(name, run),
            StackServiceRequest::Restart => {
                change().audited("restart service", &format!("{name} {service}"))
            }
        }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<StackServiceReply>,
    ) -> Result<(), Failure> {
        let StackService { name, service, ask } = self;
        let (apps, name, service) = (&Apps::new(context), &name, service.as_str());

        // A log is available without a quorum.
        let heard = apps.registry.heard().await.ok().filter(|it| it.app(name).is_some());
        let view = match heard.filter(|_| matches!(ask, StackServiceRequest::Logs { .. })) {
            Some(view) => view,
            None => apps.view().await?,
        };
        stack_of(&view, name)?
            .service(Some(service))
            .map_err(|why| Failure::not_found(why.to_string()))?;

        match ask {
            StackServiceRequest::Logs { lines, node, follow } => {
                let log = Log { app: name, part: Some(output_name(service)) };
                let node = requested(context.handles, node).await?;
                send_log(apps, &log, lines, node, follow, &replies.narrow()).await
            }
            StackServiceRequest::Exec { run } => {
                run_beside(apps, name, Some(service), run, None, false, &replies.narrow()).await
            }
            StackServiceRequest::Restart => {
                restart(apps, name, service).await?;
                replies.send(DoneDoc::new(name, Outcome::ServiceRestarted, None)).await
            }
            StackServiceRequest::Usage => {
                for usage in apps.usage(name, Some(service)).await? {
                    replies.send(usage).await?;
                }
                Ok(())
            }
        }
    }

    fn output(&self) -> OutputKind {
        match self.ask {
            StackServiceRequest::Logs { follow: true, .. } => OutputKind::Stream,
            _ => OutputKind::Rows,
        }
    }
}

one_of! {
    /// The replies to each kind of request about a service.
    pub enum StackServiceReply {
        Logs(SaidDoc),
        Exec(ExecReply),
        Restart(DoneDoc),
        Usage(AppUsageDoc),
    }
}

async fn restart(apps: &Apps<'_>, name: &Name, service: &str) -> Result<(), Failure> {
    let run = vec![RESTART_SERVICE.to_owned(), service.to_owned()];
    let (_, mut execution) = start_beside(apps, name, run, None, false).await?;
    let mut reason = Vec::new();
    while let Some(output) = execution.output.recv().await {
        match output {
            Output::Exited(0) => return Ok(()),
            Output::Stderr(bytes) if reason.len() < MAX_REASON_BYTES => reason.extend(bytes),
            _ => {}
        }
    }
    let reason = String::from_utf8_lossy(&reason);
    let reason =
        reason.trim().split_once("started: ").map_or("the stack has stopped", |(_, why)| why);
    Err(Failure::failed(format!("`{service}` was not restarted: {reason}")))
}
