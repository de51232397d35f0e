//! `quorate service watch`

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use quorate_core::apps::service::Instance;
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::Error;

use super::instance::{InstanceDoc, instance_row, plain};
use super::labels::InstanceLabels;
use crate::client::output::Stage;
use crate::declaration::prelude::*;
use crate::protocol::tagged::tagged;
use crate::refusals::failure;
use crate::service::known;

pub(super) const DECLARATION: Declaration = declare::<Watch>()
    .commands(&[runs::<WatchArgs>("service watch", &["quorate service watch web"])]);

/// Returns the service instances that match the filter, then streams each change.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watch {
    pub wanted: Filter,
}

impl Operation for Watch {
    const FAMILY: Family = Family::Service;
    const NAME: &str = "watch";
    type Reply = ServiceChange;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ServiceChange>,
    ) -> Result<(), Failure> {
        let not_in_cluster =
            || failure(context.handles.node.id(), "", None, &Error::NoCluster.into());
        let mut catalog_rx = known(context.handles).await?;
        let (mut sent, mut seen, mut is_live) = (SentInstances::new(), 0, false);

        loop {
            let changes = catalog_rx
                .borrow_and_update()
                .as_ref()
                .map(|catalog| changes(catalog, &self.wanted, &mut sent, &mut seen));
            let Some(changes) = changes else {
                return Err(not_in_cluster());
            };
            for change in changes {
                let change = match change {
                    ServiceChange::Changed(instance) if !is_live => ServiceChange::Now(instance),
                    change => change,
                };
                replies.send(change).await?;
            }
            if !std::mem::replace(&mut is_live, true) {
                replies.send(ServiceChange::Live).await?;
            }
            if catalog_rx.changed().await.is_err() {
                return Err(not_in_cluster());
            }
        }
    }

    fn output(&self) -> OutputKind {
        OutputKind::Stream
    }
}

/// The instances already sent to a watcher, by service and id.
type SentInstances = BTreeMap<Name, BTreeMap<String, Instance>>;

/// Returns the changes that a watcher has not been sent yet, and updates `sent` and `seen`, the
/// last revision that it has seen.
fn changes(
    catalog: &Catalog,
    wanted: &Filter,
    sent: &mut SentInstances,
    seen: &mut u64,
) -> Vec<ServiceChange> {
    let now = catalog.changed(None);
    // The revision goes backwards if the registry was recreated. Compare everything in that case.
    let before = std::mem::replace(seen, now);
    let before = if now < before { 0 } else { before };
    let is_wanted = |name: &&Name| wanted.service.as_ref().is_none_or(|service| service == *name);
    let names: BTreeSet<Name> =
        sent.keys().chain(catalog.services()).filter(is_wanted).cloned().collect();
    let mut changes = Vec::new();
    for name in names.into_iter().filter(|name| catalog.changed(Some(name)) > before) {
        let filter = Filter { service: Some(name.clone()), ..wanted.clone() };
        let previous = sent.remove(&name).unwrap_or_default();
        let mut current = BTreeMap::new();
        for found in catalog.find(&filter) {
            if previous.get(found.id) != Some(found.instance) {
                changes.push(ServiceChange::Changed(Box::new(found.into())));
            }
            current.insert(found.id.to_owned(), found.instance.clone());
        }
        let removed = previous.into_keys().filter(|id| !current.contains_key(id));
        changes.extend(removed.map(|id| ServiceChange::Deleted { service: name.to_string(), id }));
        if !current.is_empty() {
            sent.insert(name, current);
        }
    }
    changes
}

tagged! { "event", JsonSchema
    /// An update delivered by a service watch.
    pub enum ServiceChange {
        Now(Box<InstanceDoc>),
        Live,
        Changed(Box<InstanceDoc>),
        Deleted {
            service: String,
            id: String,
        },
    }
}

impl Document for ServiceChange {
    const TAGS: Tags<'static> = Tags::answer("service", "change");
}

impl Show for ServiceChange {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            ServiceChange::Now(it) => writeln!(out, "  {:<20} {}", it.service, instance_row(it)),
            ServiceChange::Changed(it) => {
                writeln!(out, "* {:<20} {}", it.service, instance_row(it))
            }
            ServiceChange::Live => writeln!(out, "-- live changes follow --"),
            ServiceChange::Deleted { service, id } => {
                writeln!(out, "- {service:<20} {}", plain(id))
            }
        }
    }

    fn stage(&self) -> Stage {
        match self {
            ServiceChange::Now(_) => Stage::Initial,
            ServiceChange::Live => Stage::Live,
            ServiceChange::Changed(_) | ServiceChange::Deleted { .. } => Stage::Other,
        }
    }
}

/// Print the current instances, then stream every change
#[derive(Debug, Args)]
struct WatchArgs {
    /// Watch only this service
    service: Option<Name>,
    #[command(flatten)]
    with: InstanceLabels,
    /// Wait for one change, print only that, and exit
    #[arg(long)]
    once: bool,
}

impl Command for WatchArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        if self.once {
            client.out.end_after_a_change();
        }
        client.ask(Watch { wanted: self.with.filter(self.service, false) }).await
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::record::encode;
    use quorate_core::apps::service::key;

    use super::*;

    #[test]
    fn a_watcher_receives_only_changes() {
        let value = |tag: &str| {
            encode(&serde_json::json!({
                "node": "07".repeat(32), "address": "192.0.2.7", "state": "passing",
                "service": { "port": 80, "tags": [tag] },
            }))
        };
        let (web, db) = ("web".parse::<Name>().unwrap(), "db".parse::<Name>().unwrap());
        let entry = |service: &Name, id| key(service, id).into_bytes();
        let wanted = Filter { tags: vec!["a".into()], ..Filter::default() };
        let all = [(entry(&web, "1"), value("a")), (entry(&db, "2"), value("b"))];
        let (mut catalog, mut sent, mut seen) = (Catalog::load(5, all), SentInstances::new(), 0);
        let mut news = |catalog: &Catalog| -> Vec<String> {
            let sent = changes(catalog, &wanted, &mut sent, &mut seen).into_iter();
            sent.map(|change| match change {
                ServiceChange::Changed(it) => format!("{} is there", it.id),
                ServiceChange::Deleted { id, .. } => format!("{id} is gone"),
                other => panic!("{other:?}"),
            })
            .collect()
        };
        assert_eq!(news(&catalog), ["1 is there"]);
        assert!(news(&catalog).is_empty());
        catalog.take(6, &entry(&db, "2"), Some(&value("a")));
        assert_eq!(news(&catalog), ["2 is there"]);
        // One instance loses the tag, and the other is deleted.
        catalog.take(7, &entry(&db, "2"), Some(&value("b")));
        catalog.take(8, &entry(&web, "1"), None);
        assert_eq!(news(&catalog), ["2 is gone", "1 is gone"]);
        let reloaded = Catalog::load(2, [(entry(&web, "1"), value("a"))]);
        assert_eq!(news(&reloaded), ["1 is there"]);
    }
}
