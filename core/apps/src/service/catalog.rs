//! The service catalogue: a node's copy of all service instances, with the revision of each
//! service's last change for blocking queries.
//!
//! **Revisions.** A service's revision is that of the last registry change to any of its instances.
//! Where the exact revision is unknown, a later one is used, so a waiting client may be woken
//! needlessly but never misses a change. This applies to a service with no instances, which gets
//! the revision of the last change to any service, and to all services after the registry is
//! reloaded.
//!
//! Every node has the whole catalogue, so lookups ask neither the leader nor a server, and work
//! during a partition.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::{Instance, read_key};
use crate::values::Name;

/// A node's service catalogue. See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    services: SortedMap<Name, ServiceEntry>,
    changed: u64,
}

/// One service's instances, and the revision of its last change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ServiceEntry {
    changed: u64,
    instances: SortedMap<String, Instance>,
}

/// A query for instances. An instance must satisfy all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Filter {
    /// The service to search, or `None` for all services.
    pub service: Option<Name>,
    /// Tags that the instance must all have.
    pub tags: Vec<String>,
    /// Metadata pairs that the instance must all have.
    pub meta: Vec<(String, String)>,
    /// Whether to return only healthy instances.
    pub is_well: bool,
}

/// An instance that matches a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// The name of the instance's service.
    pub service: &'a Name,
    /// The instance's ID within its service.
    pub id: &'a str,
    /// The instance's record.
    pub instance: &'a Instance,
}

impl Filter {
    /// Returns a filter that matches all instances of `service`.
    #[must_use]
    pub fn of(service: Name) -> Filter {
        Filter { service: Some(service), ..Filter::default() }
    }

    /// Returns whether `instance` matches the filter, ignoring the service name.
    #[must_use]
    pub fn takes(&self, instance: &Instance) -> bool {
        let offers = &instance.service;
        let tagged = self.tags.iter().all(|tag| offers.tags.contains(tag));
        let meta_matches =
            self.meta.iter().all(|(name, value)| offers.meta.get(name) == Some(value));
        tagged && meta_matches && (!self.is_well || instance.state.is_well())
    }
}

impl Catalog {
    /// Builds a catalogue from the registry's entries as of `revision`.
    pub fn load(revision: u64, entries: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Catalog {
        let mut catalog = Catalog { services: SortedMap::new(), changed: revision };
        for (key, value) in entries {
            catalog.take(revision, &key, Some(&value));
        }
        catalog
    }

    /// Applies a key's new value or its deletion at `revision`, and returns whether the catalogue
    /// changed. A value that cannot be decoded was written by a newer version, and counts as
    /// deleted.
    pub fn take(&mut self, revision: u64, key: &[u8], value: Option<&[u8]>) -> bool {
        let Some((service, id)) = read_key(key) else { return false };
        let instance = value.and_then(|value| serde_json::from_slice::<Instance>(value).ok());
        let existing = self.services.get(&service).and_then(|listed| listed.instances.get(id));
        if existing == instance.as_ref() {
            return false;
        }
        self.changed = self.changed.max(revision);
        let listed = self.services.entry(service.clone()).or_default();
        let changed = self.changed;
        bug!(who_goes_wakes_nobody =>
            let changed = if instance.is_some() { changed } else { listed.changed });
        listed.changed = changed;
        match instance {
            Some(instance) => drop(listed.instances.insert(id.to_string(), instance)),
            None => drop(listed.instances.remove(id)),
        }
        if listed.instances.is_empty() {
            self.services.remove(&service);
        }
        true
    }

    /// Returns the names of all services that have an instance.
    pub fn services(&self) -> impl Iterator<Item = &Name> {
        self.services.keys()
    }

    /// Returns whether `service` has any instance, healthy or not.
    #[must_use]
    pub fn has(&self, service: &Name) -> bool {
        self.services.contains_key(service)
    }

    /// Returns the matching instances, ordered by service and ID. Those of other zones are returned
    /// only if no healthy instance of this zone matches.
    pub fn find<'a>(&'a self, filter: &Filter) -> impl Iterator<Item = Found<'a>> {
        self.find_where(filter, |_| true)
    }

    /// Like [`find`](Self::find), with a further condition.
    pub fn find_where<'a>(
        &'a self,
        filter: &Filter,
        condition: impl Fn(&Instance) -> bool + Copy,
    ) -> impl Iterator<Item = Found<'a>> {
        let matches = move |it: &Instance| filter.takes(it) && condition(it);
        let one = filter.service.as_ref().map(|name| self.services.get_key_value(name));
        let all = one.is_none().then(|| self.services.iter());
        let listed = one.flatten().into_iter().chain(all.into_iter().flatten());
        listed.flat_map(move |(service, listed): (&'a Name, &'a ServiceEntry)| {
            let has_local = listed
                .instances
                .values()
                .any(|it| it.origin.is_none() && it.state.is_well() && matches(it));
            let shown = listed
                .instances
                .iter()
                .filter(move |(_, it)| matches(it) && (it.origin.is_none() || !has_local));
            shown.map(move |(id, instance)| Found { service, id, instance })
        })
    }

    /// Returns the instance of `service` with this ID.
    #[must_use]
    pub fn get(&self, service: &Name, id: &str) -> Option<&Instance> {
        self.services.get(service)?.instances.get(id)
    }

    /// Returns the revision of the last change to `service`, or to any service if it is `None`.
    #[must_use]
    pub fn changed(&self, service: Option<&Name>) -> u64 {
        let listed = service.and_then(|name| self.services.get(name));
        listed.map_or(self.changed, |listed| listed.changed)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_machine::NodeId;

    use super::*;
    use crate::record::encode;
    use crate::service::{Service, State, key};
    use crate::values::Id;

    fn instance(tag: &str, state: State) -> Instance {
        let service = Service {
            port: 80,
            tags: [tag.to_string()].into(),
            meta: [("version".to_string(), "7".to_string())].into(),
            address: None,
        };
        let (node, address) = (Id(NodeId([1; 32])), "192.0.2.1".to_string());
        Instance {
            node,
            app: None,
            address,
            service,
            state,
            why: String::new(),
            ttl: None,
            origin: None,
        }
    }

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    #[test]
    fn filters_select_matching_instances() {
        let mut catalog = Catalog::default();
        let all = [
            ("web", "a", instance("public", State::Passing)),
            ("web", "b", instance("public", State::Critical)),
            ("web", "c", instance("inside", State::Warning)),
            ("db", "d", instance("public", State::Passing)),
        ];
        for (at, (service, id, instance)) in all.iter().enumerate() {
            let key = key(&name(service), id);
            assert!(catalog.take(at as u64 + 1, key.as_bytes(), Some(&encode(instance))));
        }
        let ids = |filter: &Filter| {
            catalog.find(filter).map(|found| found.id.to_string()).collect::<Vec<_>>()
        };
        let web = Filter::of(name("web"));
        assert_eq!(ids(&web), ["a", "b", "c"]);
        assert_eq!(ids(&Filter { is_well: true, ..web.clone() }), ["a", "c"]);
        let public = Filter { tags: vec!["public".to_string()], ..Filter::default() };
        assert_eq!(ids(&public), ["d", "a", "b"]);
        let old = Filter { meta: vec![("version".to_string(), "6".to_string())], ..web };
        assert!(ids(&old).is_empty() && ids(&Filter::of(name("none"))).is_empty());
    }

    #[test]
    fn each_change_advances_the_revision() {
        let (web, db) = (name("web"), name("db"));
        let (value, later) =
            (encode(&instance("a", State::Passing)), encode(&instance("b", State::Passing)));
        let entry = |service: &Name, id| key(service, id).into_bytes();
        let mut catalog = Catalog::load(9, [(entry(&web, "a"), value.clone())]);
        assert_eq!((catalog.changed(Some(&web)), catalog.changed(None)), (9, 9));
        assert!(
            !catalog.take(10, &entry(&web, "a"), Some(&value)),
            "an identical value is not a change"
        );
        assert!(catalog.take(11, &entry(&db, "a"), Some(&value)));
        assert_eq!((catalog.changed(Some(&web)), catalog.changed(Some(&db))), (9, 11));
        assert!(catalog.take(12, &entry(&web, "a"), Some(&later)));
        assert!(catalog.take(13, &entry(&web, "a"), None));
        // Removing the last instance is a change too.
        assert!(!catalog.has(&web) && catalog.changed(Some(&web)) == 13);
        assert!(catalog.take(14, &entry(&db, "a"), Some(b"{\"of\":\"a later version\"}")));
        assert_eq!(catalog.services().count(), 0);
    }

    /// One node applies changes one by one and another reloads the whole registry. Clients that
    /// wait at either node must not miss a change.
    #[test]
    fn catalogs_converge_and_no_waiter_misses_a_change() {
        let names = ["web", "db", "mail"].map(name);
        for seed in 1..200_u64 {
            let mut random = seed;
            let mut draw = |below: u64| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (random >> 33) % below
            };
            let mut registry = SortedMap::<Vec<u8>, Vec<u8>>::new();
            let (mut hears, mut reads) = (Catalog::default(), Catalog::default());
            let snapshot = |catalog: &Catalog, name: &Name| {
                let wanted = Filter::of(name.clone());
                catalog
                    .find(&wanted)
                    .map(|found| (found.id.to_string(), found.instance.clone()))
                    .collect::<Vec<_>>()
            };
            // A client's last result for each service, with its revision.
            let mut waiters = names.clone().map(|name| (snapshot(&hears, &name), 0));
            for revision in 1..40 {
                let at = key(&names[draw(3) as usize], ["a", "b"][draw(2) as usize]).into_bytes();
                let states = [State::Passing, State::Warning, State::Critical];
                let value = (draw(3) > 0).then(|| encode(&instance("x", states[draw(3) as usize])));
                hears.take(revision, &at, value.as_deref());
                match value {
                    Some(value) => drop(registry.insert(at, value)),
                    None => drop(registry.remove(&at)),
                }
                if draw(4) == 0 {
                    reads = Catalog::load(revision, registry.clone());
                }
                for (name, (cached, seen)) in names.iter().zip(&mut waiters) {
                    let queried = if draw(2) == 0 { &hears } else { &reads };
                    let changed = queried.changed(Some(name));
                    if changed > *seen {
                        (*cached, *seen) = (snapshot(queried, name), changed);
                    }
                    // A client that would still block at the up-to-date node must have the current
                    // state.
                    if hears.changed(Some(name)) <= *seen {
                        assert_eq!(
                            *cached,
                            snapshot(&hears, name),
                            "seed {seed}, revision {revision}"
                        );
                    }
                }
            }
            reads = Catalog::load(40, registry);
            assert!(
                names.iter().all(|name| snapshot(&hears, name) == snapshot(&reads, name)),
                "seed {seed}"
            );
        }
    }
}
