//! `quorate notify add`

use std::path::Path;
use std::time::Duration;

use quorate_app_host::secrets::{self, Secrets};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::{Compare, MemberRole, Op, Read, Relation, Subject, Txn};
use quorate_runtime_tokio::web::webhook::Webhook;
use tokio::time::{Instant, sleep};

use super::done::{WebhookDoneDoc, WebhookOutcome};
use crate::app::{Apps, POLL_INTERVAL};
use crate::client::input;
use crate::declaration::prelude::*;
use crate::notifications::{self, SecretUrl, Setting, Stored, WebhookFormat, secret_name};

pub(super) const DECLARATION: Declaration = declare::<AddWebhook>()
    .commands(&[runs::<AddArgs>("notify add", EXAMPLES)])
    .routes(&[post("/v1/webhooks", "addWebhook", Permission::Owner)
        .summary("Test a webhook, and add it")
        .sends(|it| Ok(it.body::<AddWebhook>()?.into()))
        .accepts(of::<AddWebhook>)]);

const EXAMPLES: &[&str] = &[
    r#"quorate notify add "$SLACK_WEBHOOK" --label prod"#,
    "# Keep the URL out of the shell's history",
    "quorate notify add - --format ntfy < url.txt",
    "# A service that raises the alarm when the cluster falls silent",
    r#"quorate notify add --heartbeat "$PING_URL""#,
];

/// Maximum number of webhooks.
const MAX_WEBHOOKS: usize = 8;
const MAX_URL_BYTES: usize = 2_048;
const MAX_LABEL_CHARS: usize = 32;
/// How long the command waits for the other nodes to be able to read the URL.
const SHARING_TIMEOUT: Duration = Duration::from_secs(3);

/// A webhook to add.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AddWebhook {
    url: SecretUrl,
    /// By default, the name of its format.
    name: Option<Name>,
    /// By default it follows from the URL's host.
    format: Option<WebhookFormat>,
    /// Names the cluster in each message.
    label: Option<String>,
    /// Whether to accept `http://` for another machine.
    #[serde(default)]
    allow_http: bool,
    /// Whether to add it without a test message.
    #[serde(default)]
    no_test: bool,
}

impl Operation for AddWebhook {
    const FAMILY: Family = Family::App;
    const NAME: &str = "add_webhook";
    type Reply = WebhookDoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("add webhook", self.name.as_ref().map_or("", Name::as_str))
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<WebhookDoneDoc>,
    ) -> Result<(), Failure> {
        let (apps, setting) = (Apps::new(context), self.setting()?);
        let cluster = apps.registry.cluster();
        let all = notifications::load(&context.handles.node, cluster, Read::Linearizable).await;
        let all = all.map_err(|error| apps.failed("the webhooks", &error))?;
        if let Some(name) = self.earlier(&all, &setting)? {
            let done = WebhookOutcome::Unchanged;
            return replies.send(WebhookDoneDoc { name, done, note: None }).await;
        }
        let name = self.free_name(&all, setting.format)?;

        if !self.no_test {
            setting.test().await.map_err(|error| {
                Failure::failed(format!(
                    "the webhook was not added, because {error}: check the URL and --format, or pass --no-test"
                ))
            })?;
        }
        store(&apps, &name, &setting).await?;

        let mut notes = Vec::from_iter((!self.no_test).then_some("it has accepted a test"));
        if !await_readers(&apps, &name).await {
            notes.push("some nodes cannot send to it until they are up and run this version");
        }
        let note = (!notes.is_empty()).then(|| notes.join("; "));
        replies.send(WebhookDoneDoc { name, done: WebhookOutcome::Added, note }).await
    }
}

impl AddWebhook {
    fn setting(&self) -> Result<Setting, Failure> {
        if self.url.0.len() > MAX_URL_BYTES {
            return Err(Failure::usage(format!("the URL is longer than {MAX_URL_BYTES} bytes")));
        }
        let webhook = Webhook::parse(self.url.0.as_bytes());
        let webhook = webhook.map_err(|error| Failure::usage(error.to_string()))?;
        if webhook.is_exposed() && !self.allow_http {
            return Err(Failure::usage(
                "with http:// anyone on the way can read the URL and the messages: use https://, or pass --allow-http",
            ));
        }
        let is_valid = |label: &String| {
            (1..=MAX_LABEL_CHARS).contains(&label.chars().count())
                && !label.contains(char::is_control)
        };
        if !self.label.iter().all(is_valid) {
            let message =
                format!("the label must be one line of 1 to {MAX_LABEL_CHARS} characters");
            return Err(Failure::usage(message));
        }

        let format = self.format.unwrap_or_else(|| format_of(webhook.host()));
        Ok(Setting { url: self.url.clone(), format, label: self.label.clone() })
    }

    /// Returns the webhook that this request has added before. One URL must not get each message twice.
    fn earlier(&self, all: &[Stored], setting: &Setting) -> Result<Option<String>, Failure> {
        let has_url = |it: &&Stored| it.setting.as_ref().is_some_and(|it| it.url == setting.url);
        let Some(Stored { name, setting: stored, .. }) = all.iter().find(has_url) else {
            return Ok(None);
        };
        let has_name = self.name.as_ref().is_none_or(|it| it.as_str() == name);
        if has_name && stored.as_ref() == Some(setting) {
            return Ok(Some(name.clone()));
        }
        Err(Failure::refused(format!(
            "`{name}` has this URL, with other options: run `quorate notify remove {name}` first"
        )))
    }

    fn free_name(&self, all: &[Stored], format: WebhookFormat) -> Result<String, Failure> {
        if all.len() >= MAX_WEBHOOKS {
            return Err(Failure::refused(format!(
                "a cluster has at most {MAX_WEBHOOKS} webhooks: delete one with `quorate notify remove`"
            )));
        }
        let is_taken = |name: &str| all.iter().any(|it| it.name == name);
        if let Some(name) = &self.name {
            return if is_taken(name.as_str()) {
                Err(taken(name.as_str()))
            } else {
                Ok(name.to_string())
            };
        }

        let (mut name, mut number) = (format.as_str().to_owned(), 1);
        while is_taken(&name) {
            number += 1;
            name = format!("{}-{number}", format.as_str());
        }
        Ok(name)
    }
}

fn taken(name: &str) -> Failure {
    Failure::refused(format!(
        "there is a webhook `{name}`: choose another --name, or run `quorate notify remove {name}`"
    ))
}

fn format_of(host: &str) -> WebhookFormat {
    let host = format!(".{}", host.to_ascii_lowercase());
    if host.ends_with(".slack.com") {
        WebhookFormat::Slack
    } else if host.ends_with(".discord.com") || host.ends_with(".discordapp.com") {
        WebhookFormat::Discord
    } else if host.starts_with(".ntfy.") {
        WebhookFormat::Ntfy
    } else {
        WebhookFormat::Json
    }
}

/// Stores the secret, unless another request has taken its name meanwhile.
async fn store(apps: &Apps<'_>, name: &str, setting: &Setting) -> Result<(), Failure> {
    let secret = secret_name(name);
    let value = serde_json::to_vec(setting).expect("a setting is serializable").into();
    let known = apps.load_secrets().await?;
    let sealed = Secrets::new(&apps.handles.node).seal(&secret, &value, &known).await;
    let sealed = sealed.map_err(|error| Failure::refused(error.to_string()))?;

    let (key, mut txn) = (secrets::key(&secret), Txn::default());
    let subject = Subject::ModRevision(0);
    txn.compare.push(Compare { key: key.clone().into(), subject, relation: Relation::Equal });
    txn.then.push(Op::Put { key: key.into(), value: sealed.encode().into(), lease: None });
    let done = apps.registry.cluster().txn(txn).await;
    if done.map_err(|error| apps.failed(name, &error))?.held { Ok(()) } else { Err(taken(name)) }
}

/// Waits until the webhook no longer depends on this node. Returns whether every member can read it.
async fn await_readers(apps: &Apps<'_>, name: &str) -> bool {
    let cluster = apps.registry.cluster();
    let mut members = cluster.status().await.map_or_default(|it| it.members);
    members.retain(|it| it.seat != MemberRole::Witness && !cluster.is_external());

    let deadline = Instant::now() + SHARING_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(known) = apps.load_secrets().await
            && let Some(sealed) = known.get(&secret_name(name))
            && members.iter().all(|member| sealed.readers().any(|it| it == member.node))
        {
            return true;
        }
        sleep(POLL_INTERVAL.0).await;
    }
    false
}

/// Tell a webhook when a check of `doctor` begins to fail, and when that ends
#[derive(Args)]
struct AddArgs {
    /// The webhook's URL, which is stored as a secret; `-` reads it from standard input
    url: String,
    /// Its name in other commands [default: that of its format]
    #[arg(long)]
    name: Option<Name>,
    /// The form of the messages [default: by the URL's host, or else json]
    #[arg(long, value_enum)]
    format: Option<WebhookFormat>,
    /// Send no messages, but request the URL every minute while the cluster has a quorum
    #[arg(long, conflicts_with_all = ["format", "label"])]
    heartbeat: bool,
    /// Name the cluster in each message, such as `prod`
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Accept an unencrypted URL of another machine
    #[arg(long)]
    allow_http: bool,
    /// Add it without sending a test message first
    #[arg(long)]
    no_test: bool,
}

impl Command for AddArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let AddArgs { mut url, name, format, heartbeat, label, allow_http, no_test } = self;
        if url == "-" {
            let bytes = input::read_secret(Path::new("-"), MAX_URL_BYTES as u64)?;
            url = String::from_utf8_lossy(&bytes).into_owned();
        }

        let url = SecretUrl(url.trim().to_owned());
        let format = heartbeat.then_some(WebhookFormat::Heartbeat).or(format);
        client.ask(AddWebhook { url, name, format, label, allow_http, no_test }).await
    }
}
