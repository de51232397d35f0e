//! `quorate dns disconnect`

use quorate_app_host::secrets;
use quorate_runtime_tokio::node::cluster::WriteOptions;

use super::status::load;
use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::dns::setting::SECRET;
use crate::dns::status::{DnsDoc, Lookups};

pub(super) const DECLARATION: Declaration = declare::<DisconnectDns>()
    .commands(&[sends::<DisconnectDns>("dns disconnect", &["quorate dns disconnect"])])
    .routes(&[delete("/v1/dns", "disconnectDns", Permission::Owner)
        .summary("Forget the DNS provider and its token")
        .sends(|_| Ok(DisconnectDns.into()))]);

/// Forget the provider and its token; the records stay as they are
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct DisconnectDns;

impl Operation for DisconnectDns {
    const FAMILY: Family = Family::App;
    const NAME: &str = "disconnect_dns";
    type Reply = DnsDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("disconnect dns", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DnsDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let key = secrets::key(SECRET);
        let deleted = apps.registry.cluster().delete(key, WriteOptions::default()).await;
        if !deleted.map_err(|error| apps.failed("the DNS provider", &error))?.existed {
            return Err(Failure::not_found("no provider is connected: see `quorate dns status`"));
        }

        let mut doc = load(&apps, Lookups::Recorded).await?;
        doc.notes
            .push("the records stay as they are, and are yours to keep from now on".to_owned());
        replies.send(doc).await
    }
}
