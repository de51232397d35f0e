//! `quorate dns status`

use std::io::{self, Write};

use quorate_runtime_tokio::node::cluster::Read;

use crate::app::Apps;
use crate::client::text::{name_of, short};
use crate::declaration::prelude::*;
use crate::dns::status::{DnsDoc, Lookups, describe};

pub(super) const DECLARATION: Declaration = declare::<DnsStatus>()
    .commands(&[sends::<DnsStatus>("dns status", &["quorate dns status"])])
    .routes(&[get("/v1/dns", "getDns", Permission::ReadAll)
        .summary("Show the DNS provider, and the servers' addresses")
        .sends(|_| Ok(DnsStatus.into()))]);

/// Show which servers get visitors, and which names lead to one that is gone
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct DnsStatus;

impl Operation for DnsStatus {
    const FAMILY: Family = Family::App;
    const NAME: &str = "dns_status";
    type Reply = DnsDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DnsDoc>) -> Result<(), Failure> {
        replies.send(load(&Apps::new(context), Lookups::Fresh).await?).await
    }
}

pub(super) async fn load(apps: &Apps<'_>, lookups: Lookups) -> Result<DnsDoc, Failure> {
    let doc =
        Box::pin(describe(apps.handles, apps.registry.cluster(), Read::Linearizable, lookups));
    doc.await.map_err(|error| apps.failed("the DNS provider", &error))
}

impl Document for DnsDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "dns");
}

impl Show for DnsDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let name = |node: &str| name_of(node).unwrap_or(short(node)).to_owned();
        let width = self.servers.iter().map(|it| name(&it.node).len()).max().unwrap_or(0);
        let mut servers = Vec::from_iter(&self.servers);
        servers.sort_by_key(|it| name(&it.node));
        let servers = servers.into_iter().map(|it| {
            let addresses = Vec::from_iter(it.addresses.iter().map(ToString::to_string)).join(", ");
            let state = if self.provider.is_some() { it.state.as_str() } else { "" };
            format!("{:<width$}  {addresses:<15}  {state}", name(&it.node))
        });

        let none = "none: `quorate dns connect` takes dead servers out of DNS";
        let sections = [
            ("provider", vec![self.summary().unwrap_or_else(|| none.to_owned())]),
            ("run by", Vec::from_iter(self.runner.as_deref().map(name))),
            ("names", self.names.clone()),
            ("servers", servers.collect()),
            ("notes", self.notes.clone()),
            ("warnings", self.warnings.clone()),
        ];
        for (label, lines) in sections {
            for (at, line) in lines.iter().enumerate() {
                writeln!(out, "{:<10}{}", if at == 0 { label } else { "" }, line.trim_end())?;
            }
        }
        Ok(())
    }
}
