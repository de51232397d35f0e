//! `quorate app renew`

use quorate_core::apps::definition::ingress::certificate::Certificate;
use quorate_core::apps::record::deployment::certificate_key;
use quorate_core::apps::routing::certificate_owner;
use quorate_core::apps::values::Name;

use crate::app::{Apps, missing};
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<Renew>()
    .commands(&[sends::<Renew>("app renew", &["quorate app renew shop"])])
    .routes(&[post("/v1/apps/{name}/renew", "renewCertificates", Permission::Owner)
        .summary("Order an application's certificates again")
        .derived::<Renew>()]);

/// Order new certificates with new keys now, as after a theft; renewal is otherwise automatic
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Renew {
    /// The application's name
    name: Name,
}

impl Operation for Renew {
    const FAMILY: Family = Family::App;
    const NAME: &str = "renew";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("renew certificates", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let name = &self.name;
        let view = apps.view().await?;
        let http = view.app(name).ok_or_else(|| missing(name))?.definition.http.as_ref();
        let Some(http) = http.filter(|it| it.https && it.certificate.is_none()) else {
            return Err(Failure::refused(format!(
                "`{name}` has no certificate from ACME: `quorate secret set` replaces one of your own"
            )));
        };

        for host in http.names() {
            let key = certificate_key(certificate_owner(&view, name, host), host);
            let marked = apps.registry.update(&key, Certificate::supersede).await;
            marked.map_err(|error| apps.failed(host.as_str(), &error))?;
        }
        replies.send(DoneDoc::new(name, Outcome::Renews, None)).await
    }
}
