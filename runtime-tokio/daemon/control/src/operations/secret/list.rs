//! `quorate secret list`

use std::io;

use quorate_core::apps::program::secrets::{SecretName, users};
use quorate_core::apps::values::Name;

use crate::app::Apps;
use crate::client::text::{short, utc};
use crate::declaration::prelude::*;
use crate::protocol::deploy::SecretDoc;

pub(super) const DECLARATION: Declaration = declare::<Secrets>()
    .commands(&[sends::<Secrets>("secret list", &["quorate secret list"])])
    .routes(&[get("/v1/secrets", "listSecrets", Permission::ReadAll)
        .summary("List the secrets, without their values")
        .lists(|_| Ok(Secrets.into()))]);

/// List the secrets, the applications that use them and the nodes that can read them
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Secrets;

impl Operation for Secrets {
    const FAMILY: Family = Family::App;
    const NAME: &str = "secrets";
    type Reply = SecretDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SecretDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let view = apps.view().await?;
        for (name, sealed) in apps.load_secrets().await?.all() {
            // The others are the ingress's own.
            let Ok(name) = name.parse::<SecretName>() else { continue };
            let doc = SecretDoc {
                name: name.to_string(),
                set_ms: sealed.set_ms,
                apps: users(&view, &name).map(Name::to_string).collect(),
                nodes: sealed.readers().map(|node| node.to_string()).collect(),
            };
            replies.send(doc).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("there are no secrets: `quorate secret set NAME` sets one")
    }
}

impl Document for SecretDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "secret");
}

impl Show for SecretDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let SecretDoc { name, set_ms, apps, nodes } = self;
        let apps = if apps.is_empty() { "no application".to_owned() } else { apps.join(", ") };
        let nodes: Vec<&str> = nodes.iter().map(|node| short(node)).collect();
        let (set, nodes) = (utc(*set_ms), nodes.join(", "));
        out.row(&[(name.as_str(), 24)], &format!(" set {set}  used by {apps}  readable on {nodes}"))
    }
}
