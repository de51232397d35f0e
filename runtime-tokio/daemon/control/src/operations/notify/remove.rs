//! `quorate notify remove`

use quorate_app_host::secrets;
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::WriteOptions;

use super::done::{WebhookDoneDoc, WebhookOutcome, missing};
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::notifications::secret_name;

pub(super) const DECLARATION: Declaration = declare::<RemoveWebhook>()
    .commands(&[sends::<RemoveWebhook>("notify remove", &["quorate notify remove slack"])])
    .routes(&[delete("/v1/webhooks/{name}", "removeWebhook", Permission::Owner)
        .summary("Delete a webhook")
        .sends(|it| Ok(RemoveWebhook { name: it.segment()? }.into()))]);

/// Delete a webhook, and the messages that it has not received
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[command(aliases = ["rm", "delete"])]
#[serde(deny_unknown_fields)]
struct RemoveWebhook {
    /// Its name in `quorate notify list`
    name: Name,
}

impl Operation for RemoveWebhook {
    const FAMILY: Family = Family::App;
    const NAME: &str = "remove_webhook";
    type Reply = WebhookDoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("remove webhook", self.name.as_str())
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<WebhookDoneDoc>,
    ) -> Result<(), Failure> {
        let (apps, name) = (Apps::new(context), self.name.to_string());
        let key = secrets::key(&secret_name(&name));
        let deleted = apps.registry.cluster().delete(key, WriteOptions::default()).await;
        if !deleted.map_err(|error| apps.failed(&name, &error))?.existed {
            return Err(missing(&name));
        }
        replies.send(WebhookDoneDoc { name, done: WebhookOutcome::Removed, note: None }).await
    }
}
