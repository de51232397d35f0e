//! `quorate service list`

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Not;

use quorate_core::apps::service::catalog::{Catalog, Filter, Found};
use quorate_core::apps::values::Name;

use super::instance::{STALE, is_stale, plain};
use crate::declaration::DEFAULT_TIMEOUT;
use crate::declaration::prelude::*;
use crate::service::known;

pub(super) const DECLARATION: Declaration = declare::<List>()
    .commands(&[sends::<List>("service list", &["quorate service list"])])
    .routes(&[get("/v1/services", "listServices", Permission::ReadAll)
        .summary("List all services")
        .lists_in("services", |_| Ok(Request::within(DEFAULT_TIMEOUT, List)))]);

/// List all services and how many of their instances are healthy
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct List;

impl Operation for List {
    const FAMILY: Family = Family::Service;
    const NAME: &str = "list";
    type Reply = ListedDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ListedDoc>) -> Result<(), Failure> {
        let catalog = known(context.handles).await?;
        let stale = is_stale(context).await;
        let all = catalog.borrow().as_ref().map_or_default(|all| listed(all, stale));

        for service in all {
            replies.send(service).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps(
            "there are no services: declare one in an application's definition, or use `quorate service register`",
        )
    }
}

fn listed(catalog: &Catalog, stale: bool) -> Vec<ListedDoc> {
    let all = Filter::default();
    let mut services = BTreeMap::<&Name, (u64, u64, BTreeSet<String>)>::new();
    for Found { service, instance, .. } in catalog.find(&all) {
        let (instances, well, tags) = services.entry(service).or_default();
        *instances += 1;
        *well += u64::from(instance.state.is_well());
        tags.extend(instance.service.tags.iter().cloned());
    }
    let document = |(service, (instances, well, tags)): (&Name, _)| ListedDoc {
        service: service.to_string(),
        instances,
        well,
        tags,
        stale,
    };
    services.into_iter().map(document).collect()
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListedService")]
struct ListedDoc {
    service: String,
    instances: u64,
    /// The number of healthy instances, to which clients are directed.
    well: u64,
    tags: BTreeSet<String>,
    /// Whether the cluster has no leader, so that dead instances may be counted.
    #[serde(default, skip_serializing_if = "Not::not")]
    stale: bool,
}

impl Document for ListedDoc {
    const TAGS: Tags<'static> = Tags::answer("service", "listed");
}

impl Show for ListedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let ListedDoc { service, instances, well, tags, stale } = self;
        let tags: String = tags.iter().map(|tag| format!("  {}", plain(tag))).collect();
        let stale = if *stale { STALE } else { "" };
        out.row(&[(service.as_str(), 20)], &format!(" {well} of {instances} healthy{tags}{stale}"))
    }
}
