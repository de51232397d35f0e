//! `quorate notify test`

use futures_util::future::join_all;
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::Read;

use super::done::{WebhookDoneDoc, WebhookOutcome, missing};
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::notifications::{self, Stored};

pub(super) const DECLARATION: Declaration = declare::<TestWebhooks>()
    .commands(&[sends::<TestWebhooks>("notify test", EXAMPLES)])
    .routes(&[post("/v1/webhooks/{name}/test", "testWebhook", Permission::Owner)
        .summary("Send a test message to a webhook")
        .sends(|it| Ok(TestWebhooks { name: Some(it.segment()?) }.into()))]);

const EXAMPLES: &[&str] = &["quorate notify test", "quorate notify test slack"];

/// Send a test message, or a heartbeat, from this node
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TestWebhooks {
    /// A name in `quorate notify list` [default: all]
    name: Option<Name>,
}

impl Operation for TestWebhooks {
    const FAMILY: Family = Family::App;
    const NAME: &str = "test_webhooks";
    type Reply = WebhookDoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("test webhook", self.name.as_ref().map_or("", Name::as_str))
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<WebhookDoneDoc>,
    ) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let cluster = apps.registry.cluster();
        let all = notifications::load(&context.handles.node, cluster, Read::Linearizable).await;
        let mut chosen = all.map_err(|error| apps.failed("the webhooks", &error))?;
        chosen.retain(|it| self.name.as_ref().is_none_or(|name| name.as_str() == it.name));
        if chosen.is_empty() {
            let none = || Failure::not_found("there is no webhook: run `quorate notify add URL`");
            return Err(self.name.map_or_else(none, |name| missing(name.as_str())));
        }

        let mut failures = Vec::new();
        for (name, failure) in join_all(chosen.into_iter().map(test)).await {
            match failure {
                Some(why) => failures.push(format!("{name}: {why}")),
                None => {
                    let done = WebhookOutcome::Tested;
                    replies.send(WebhookDoneDoc { name, done, note: None }).await?;
                }
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
        let advice = "if its URL has changed, remove it and add it again";
        Err(Failure::failed(format!("{}; {advice}", failures.join("; "))))
    }
}

/// Returns the webhook's name, and why the test has failed.
async fn test(Stored { name, setting, .. }: Stored) -> (String, Option<String>) {
    let failure = match setting {
        Some(setting) => setting.test().await.err().map(|error| error.to_string()),
        None => Some("no running node has encrypted its URL for this one".to_owned()),
    };
    (name, failure)
}
