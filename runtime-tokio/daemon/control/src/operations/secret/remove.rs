//! `quorate secret remove`

use quorate_app_host::secrets;
use quorate_core::apps::program::secrets::{SecretName, users};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::WriteOptions;

use super::changed::{SecretChangedDoc, SecretOutcome, list};
use crate::app::Apps;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<RemoveSecret>()
    .commands(&[sends::<RemoveSecret>("secret remove", &["quorate secret remove SMTP_PASSWORD"])])
    .routes(&[delete("/v1/secrets/{name}", "removeSecret", Permission::Owner)
        .summary("Delete a secret that no application uses")
        .sends(|it| Ok(RemoveSecret { name: it.segment()? }.into()))]);

/// Delete a secret that no application uses
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[command(aliases = ["rm", "delete"])]
#[serde(deny_unknown_fields)]
struct RemoveSecret {
    /// The secret's name
    name: SecretName,
}

impl Operation for RemoveSecret {
    const FAMILY: Family = Family::App;
    const NAME: &str = "remove_secret";
    type Reply = SecretChangedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("remove secret", self.name.as_str())
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<SecretChangedDoc>,
    ) -> Result<(), Failure> {
        let (apps, name) = (Apps::new(context), &self.name);
        let users: Vec<Name> = users(&apps.view().await?, name).cloned().collect();
        if !users.is_empty() {
            let message = format!(
                "{name} is used by {}: remove it from the definition first, and let any trial of that update end",
                list(&users)
            );
            return Err(Failure::refused(message));
        }

        let deleted = apps
            .registry
            .cluster()
            .delete(secrets::key(name.as_str()), WriteOptions::default())
            .await;
        if !deleted.map_err(|error| apps.failed(name.as_str(), &error))?.existed {
            return Err(Failure::not_found(format!(
                "there is no secret {name}: see `quorate secret list`"
            )));
        }
        let (name, done) = (name.to_string(), SecretOutcome::Removed);
        replies.send(SecretChangedDoc { name, done, note: None }).await
    }
}
