//! Handles service discovery requests: listing services, finding and watching healthy instances,
//! and registering external services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_app_host::services::{Known, Services};
use quorate_core::apps::service::catalog::{Catalog, Filter, Found};
use quorate_core::apps::service::{Instance, Registration, key};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Error, Item, Read};
use tokio::time::timeout;

use super::handles::{NodeHandles, Replies, send};
use super::protocol::service::{InstanceDoc, ServiceAnswer, ServiceChange, ServiceRequest};
use super::protocol::{Failure, Reply};
use super::refusals::failure;

/// Maximum time to wait for a newly started cluster member to load the service catalogue.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

/// The instances already sent to a watcher, by service and id.
type SentInstances = BTreeMap<Name, BTreeMap<String, Instance>>;

pub(super) async fn answer(
    handles: &NodeHandles,
    timeout_ms: u64,
    request: ServiceRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let services = services(handles)?;
    let cluster = handles.node.cluster().with_timeout(Duration::from_millis(timeout_ms));
    let handler = ServiceHandler { handles, services, cluster, replies };
    match request {
        ServiceRequest::List => handler.list().await,
        ServiceRequest::Find { wanted } => handler.find(&wanted).await,
        ServiceRequest::Watch { wanted } => handler.watch(&wanted).await,
        ServiceRequest::Register { service, id, registration } => {
            let id = id.unwrap_or_else(|| id_of(handles, &registration));
            handler.register(&service, &id, *registration).await?;
            handler.done(&service, id.as_str(), "registered").await
        }
        ServiceRequest::Deregister { service, id } => {
            handler.deregister(&service, &id).await?;
            handler.done(&service, &id, "deregistered").await
        }
    }
}

/// Returns the node's service catalogue, waiting briefly for it to load. Fails if the node is not
/// in a cluster or the catalogue is not loaded in time.
pub async fn known(handles: &NodeHandles) -> Result<Known, Failure> {
    let mut catalog = services(handles)?.known();
    if catalog.borrow().is_some() {
        return Ok(catalog);
    }
    let status = handles.node.cluster().status().await;
    let failed = |error: &ClusterError| failure(handles.node.id(), "", None, error);
    let status = status.map_err(|error| failed(&error))?;
    if status.cluster.is_none() && !handles.node.cluster().is_external() {
        return Err(failed(&Error::NoCluster.into()));
    }
    let is_known =
        matches!(timeout(CATALOG_TIMEOUT, catalog.wait_for(Option::is_some)).await, Ok(Ok(_)));
    if is_known {
        return Ok(catalog);
    }
    let message = "this node has not loaded its replica of the registry yet. After a restart that needs a quorum: see `quorate status`";
    Err(Failure::unreachable(message))
}

fn services(handles: &NodeHandles) -> Result<&Services, Failure> {
    handles.services.as_ref().ok_or_else(|| {
        let message =
            "service discovery requires a running node and is available only in the main store";
        Failure::unreachable(message)
    })
}

struct ServiceHandler<'a> {
    handles: &'a NodeHandles,
    services: &'a Services,
    cluster: Cluster,
    replies: &'a Replies,
}

impl ServiceHandler<'_> {
    async fn send(&self, answer: ServiceAnswer) -> Result<(), Failure> {
        send(self.replies, Reply::Service(answer)).await
    }

    async fn done(&self, service: &Name, id: &str, done: &str) -> Result<(), Failure> {
        let is_ill = |it: &&Instance| !it.state.is_well();
        let why = self.services.known().borrow().as_ref().and_then(|catalog| {
            catalog.get(service, id).filter(is_ill).map(|instance| instance.why.clone())
        });
        let (service, id, done) = (service.to_string(), id.to_owned(), done.to_owned());
        let why = why.unwrap_or_default();
        self.send(ServiceAnswer::Done { service, id, done, why }).await
    }

    fn failed(&self, service: &Name, error: &ClusterError) -> Failure {
        failure(self.handles.node.id(), service.as_str(), None, error)
    }

    /// Without a leader, no instance can be withdrawn from the catalogue.
    async fn is_stale(&self) -> bool {
        !self.cluster.status().await.is_ok_and(|status| status.has_leader())
    }

    async fn list(&self) -> Result<(), Failure> {
        let catalog = known(self.handles).await?;
        let stale = self.is_stale().await;
        let all = catalog.borrow().as_ref().map_or_default(|all| listed(all, stale));
        for service in all {
            self.send(service).await?;
        }
        Ok(())
    }

    async fn find(&self, wanted: &Filter) -> Result<(), Failure> {
        let catalog = known(self.handles).await?;
        let stale = self.is_stale().await;
        let document = |found: Found<'_>| {
            ServiceAnswer::Instance(Box::new(InstanceDoc { stale, ..found.into() }))
        };
        let found: Option<Vec<_>> =
            catalog.borrow().as_ref().map(|all| all.find(wanted).map(document).collect());
        let found = found.unwrap_or_default();
        if found.is_empty() {
            let message = match &wanted.service {
                Some(service) => format!(
                    "no matching instance of `{service}` was found: `quorate service list` shows all services, \
                     and `quorate service find {service} --all` includes unhealthy instances"
                ),
                None => {
                    "no service has a matching instance: `quorate service find --all` shows all \
                         instances, also unhealthy ones"
                        .to_owned()
                }
            };
            return Err(Failure::not_found(message));
        }
        for instance in found {
            self.send(instance).await?;
        }
        Ok(())
    }

    async fn watch(&self, wanted: &Filter) -> Result<(), Failure> {
        let mut catalog_rx = known(self.handles).await?;
        let (mut sent, mut seen, mut is_live) = (SentInstances::new(), 0, false);
        loop {
            let changes = catalog_rx
                .borrow_and_update()
                .as_ref()
                .map(|catalog| changes(catalog, wanted, &mut sent, &mut seen));
            let Some(changes) = changes else {
                return Err(self.not_in_cluster());
            };
            for change in changes {
                let change = match change {
                    ServiceChange::Changed(instance) if !is_live => ServiceChange::Now(instance),
                    change => change,
                };
                self.send(ServiceAnswer::Change(change)).await?;
            }
            if !std::mem::replace(&mut is_live, true) {
                self.send(ServiceAnswer::Change(ServiceChange::Live)).await?;
            }
            if catalog_rx.changed().await.is_err() {
                return Err(self.not_in_cluster());
            }
        }
    }

    fn not_in_cluster(&self) -> Failure {
        failure(self.handles.node.id(), "", None, &Error::NoCluster.into())
    }

    /// Reads an instance's registry record with a linearizable read.
    async fn read_instance(
        &self,
        service: &Name,
        id: &str,
    ) -> Result<Option<(Item, Instance)>, Failure> {
        let read = self.cluster.get(key(service, id), Read::Linearizable).await;
        let (_, item) = read.map_err(|error| self.failed(service, &error))?;
        Ok(item.and_then(|item| {
            let instance = serde_json::from_slice(&item.value).ok()?;
            Some((item, instance))
        }))
    }

    async fn register(
        &self,
        service: &Name,
        id: &Name,
        registration: Registration,
    ) -> Result<(), Failure> {
        registration.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
        let (existing, is_kept) =
            (self.read_instance(service, id.as_str()).await?, self.services.is_kept(service, id));
        if let Some((_, other)) = existing.as_ref().filter(|(_, it)| !is_kept && it.ttl.is_none()) {
            let message = format!(
                "`{service}` already has an instance `{id}`, which is health-checked by {}: \
                 deregister it on that node, or choose another id",
                other.node.0.short()
            );
            return Err(Failure::refused(message));
        }
        let Some(ttl) = registration.ttl else {
            return self
                .services
                .keep(service, id, registration)
                .await
                .map_err(|error| save_failure(&error));
        };
        if is_kept {
            self.services.forget(service, id).await.map_err(|error| save_failure(&error))?;
        }
        let (renewal, existing) =
            ((&registration, Duration::from_millis(ttl.0)), existing.map(|(item, _)| item));
        let renewed = self.services.renew(service, id, renewal, existing, &self.cluster).await;
        renewed.map_err(|error| self.failed(service, &error))
    }

    async fn deregister(&self, service: &Name, id: &str) -> Result<(), Failure> {
        if let Ok(id) = id.parse::<Name>()
            && self.services.is_kept(service, &id)
        {
            return self.services.forget(service, &id).await.map_err(|error| save_failure(&error));
        }
        let refused = |message| Err(Failure::refused(message));
        match self.read_instance(service, id).await? {
            None => {
                let message = format!(
                    "`{service}` has no instance `{id}`: `quorate service find {service} --all` lists its instances"
                );
                Err(Failure::not_found(message))
            }
            Some((_, Instance { origin: Some(_), .. })) => {
                refused(format!("`{id}` is imported from another zone: deregister it there"))
            }
            Some((_, Instance { app: Some(app), .. })) => refused(format!(
                "`{id}` belongs to the application `{app}` and is deregistered when that stops: \
                 `quorate app stop {app}`"
            )),
            Some((_, Instance { ttl: None, node, .. })) => refused(format!(
                "{} runs the health check of `{id}`: deregister it on that node",
                node.0.short()
            )),
            Some(_) => {
                let result = self.services.take_away(service, id, &self.cluster).await;
                result.map_err(|error| self.failed(service, &error))
            }
        }
    }
}

/// Derives the default instance id from the instance's address and port.
fn id_of(handles: &NodeHandles, registration: &Registration) -> Name {
    let own = handles.node.id().short().to_string();
    let host = registration.address.as_ref().unwrap_or(&own).to_ascii_lowercase();
    let letter = |char: char| if char.is_ascii_alphanumeric() { char } else { '-' };
    let host: String = host.chars().map(letter).take(50).collect();
    let id = format!("{}-{}", host.trim_matches('-'), registration.port);
    id.trim_matches('-')
        .parse()
        .expect("the id has only letters, digits and `-`, and ends with a digit")
}

fn save_failure(error: &std::io::Error) -> Failure {
    Failure::storage(format!("cannot save this node's service registrations: {error}"))
}

fn listed(catalog: &Catalog, stale: bool) -> Vec<ServiceAnswer> {
    let all = Filter::default();
    let mut services = BTreeMap::<&Name, (u64, u64, BTreeSet<String>)>::new();
    for Found { service, instance, .. } in catalog.find(&all) {
        let (instances, well, tags) = services.entry(service).or_default();
        *instances += 1;
        *well += u64::from(instance.state.is_well());
        tags.extend(instance.service.tags.iter().cloned());
    }
    let document = |(service, (instances, well, tags)): (&Name, _)| ServiceAnswer::Listed {
        service: service.to_string(),
        instances,
        well,
        tags,
        stale,
    };
    services.into_iter().map(document).collect()
}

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

#[cfg(test)]
mod tests {
    use quorate_core::apps::record::encode;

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
