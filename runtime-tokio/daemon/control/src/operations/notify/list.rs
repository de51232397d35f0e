//! `quorate notify list`

use std::io;

use quorate_runtime_tokio::node::cluster::Read;

use crate::app::Apps;
use crate::client::text::{name_of, short};
use crate::declaration::prelude::*;
use crate::notifications::{self, WebhookDoc, WebhookFormat};

pub(super) const DECLARATION: Declaration = declare::<Webhooks>()
    .commands(&[sends::<Webhooks>("notify list", &["quorate notify list"])])
    .routes(&[get("/v1/webhooks", "listWebhooks", Permission::ReadAll)
        .summary("List the webhooks, without their URLs")
        .lists(|_| Ok(Webhooks.into()))]);

/// List the webhooks, and whether they receive their messages
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Webhooks;

impl Operation for Webhooks {
    const FAMILY: Family = Family::App;
    const NAME: &str = "webhooks";
    type Reply = WebhookDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WebhookDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let cluster = apps.registry.cluster();
        let all = notifications::list(&context.handles.node, cluster, Read::Linearizable).await;
        for webhook in all.map_err(|error| apps.failed("the webhooks", &error))? {
            replies.send(webhook).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("nobody is told of failures: `quorate notify add URL` adds a webhook")
    }
}

impl Document for WebhookDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "webhook");
}

impl Show for WebhookDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let mut state = vec![match (&self.error, &self.sender) {
            (Some(error), _) => format!("failing: {error}"),
            (None, Some(sender)) => format!("sent by {}", name_of(sender).unwrap_or(short(sender))),
            (None, None) => "new".to_owned(),
        }];
        state.extend((self.waiting > 0).then(|| format!("{} waiting", self.waiting)));
        state.extend((self.dropped > 0).then(|| format!("{} dropped", self.dropped)));

        let format = self.format.map_or("-", WebhookFormat::as_str);
        out.row(&[(self.name.as_str(), 16), (format, 10)], &format!(" {}", state.join(", ")))
    }
}
