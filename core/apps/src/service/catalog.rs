//! All instances of all services, as a node has heard of them; and when each service last changed, for those who wait for
//! the next change.
//!
//! **Revisions.** A service's is that of the registry's last change to any of its instances. What is not known so
//! exactly is given a later one: whoever waits is then told too much, never too little. So it is for a service that is
//! gone, which has the revision of the last change to any, and for all of them after the registry was read anew.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Instance, read_key};
use crate::words::Name;

/// See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    services: BTreeMap<Name, Listed>,
    changed: u64,
}

/// One service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Listed {
    changed: u64,
    instances: BTreeMap<String, Instance>,
}

/// Which instances are wanted: those for which all of this holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Filter {
    /// Of this service.
    pub service: Option<Name>,
    /// With all of these.
    pub tags: Vec<String>,
    /// With these values.
    pub meta: Vec<(String, String)>,
    /// Only where others are sent.
    pub is_well: bool,
}

/// An instance that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// Of which service.
    pub service: &'a Name,
    /// What tells it from that service's others.
    pub id: &'a str,
    /// What is known of it.
    pub instance: &'a Instance,
}

impl Filter {
    /// All instances of a service.
    #[must_use]
    pub fn of(service: Name) -> Filter {
        Filter { service: Some(service), ..Filter::default() }
    }

    /// Whether an instance is wanted, of whatever service.
    #[must_use]
    pub fn takes(&self, instance: &Instance) -> bool {
        let offers = &instance.service;
        let tagged = self.tags.iter().all(|tag| offers.tags.contains(tag));
        let said = self.meta.iter().all(|(name, value)| offers.meta.get(name) == Some(value));
        tagged && said && (!self.is_well || instance.state.is_well())
    }
}

impl Catalog {
    /// What the registry holds, as of `revision`.
    pub fn load(revision: u64, entries: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Catalog {
        let mut catalog = Catalog { services: BTreeMap::new(), changed: revision };
        for (key, value) in entries {
            catalog.take(revision, &key, Some(&value));
        }
        catalog
    }

    /// Takes up what a key holds since `revision`, or that it is gone; whether anything is otherwise now. What cannot be
    /// read counts as gone: a later version wrote it, for others.
    pub fn take(&mut self, revision: u64, key: &[u8], value: Option<&[u8]>) -> bool {
        let Some((service, id)) = read_key(key) else { return false };
        let instance = value.and_then(|value| serde_json::from_slice::<Instance>(value).ok());
        let known = self.services.get(&service).and_then(|listed| listed.instances.get(id));
        if known == instance.as_ref() {
            return false;
        }
        self.changed = self.changed.max(revision);
        let listed = self.services.entry(service.clone()).or_default();
        if instance.is_some() || !bug!(who_goes_wakes_nobody) {
            listed.changed = self.changed;
        }
        match instance {
            Some(instance) => drop(listed.instances.insert(id.to_string(), instance)),
            None if bug!(gone_instances_are_found) => {}
            None => drop(listed.instances.remove(id)),
        }
        if listed.instances.is_empty() {
            self.services.remove(&service);
        }
        true
    }

    /// The names of all services that have an instance.
    pub fn services(&self) -> impl Iterator<Item = &Name> {
        self.services.keys()
    }

    /// Whether a service has an instance, well or not.
    #[must_use]
    pub fn has(&self, service: &Name) -> bool {
        self.services.contains_key(service)
    }

    /// The instances that are wanted, by service and id.
    pub fn find<'a>(&'a self, filter: &Filter) -> impl Iterator<Item = Found<'a>> {
        let one = filter.service.as_ref().map(|name| self.services.get_key_value(name));
        let all = one.is_none().then(|| self.services.iter());
        let listed = one.flatten().into_iter().chain(all.into_iter().flatten());
        let each = |(service, listed): (&'a Name, &'a Listed)| {
            listed.instances.iter().map(move |(id, instance)| Found { service, id, instance })
        };
        listed.flat_map(each).filter(|found| filter.takes(found.instance))
    }

    /// One instance.
    #[must_use]
    pub fn get(&self, service: &Name, id: &str) -> Option<&Instance> {
        self.services.get(service)?.instances.get(id)
    }

    /// The revision of the last change to a service, or to any.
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
    use crate::words::Id;

    fn instance(tag: &str, state: State) -> Instance {
        let service = Service {
            port: 80,
            tags: [tag.to_string()].into(),
            meta: [("version".to_string(), "7".to_string())].into(),
            address: None,
        };
        let (node, address) = (Id(NodeId([1; 32])), "192.0.2.1".to_string());
        Instance { node, app: None, address, service, state, why: String::new(), ttl: None }
    }

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    #[test]
    fn what_is_wanted_is_found() {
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
    fn whoever_waits_is_told_of_each_change() {
        let (web, db) = (name("web"), name("db"));
        let (value, later) =
            (encode(&instance("a", State::Passing)), encode(&instance("b", State::Passing)));
        let entry = |service: &Name, id| key(service, id).into_bytes();
        let mut catalog = Catalog::load(9, [(entry(&web, "a"), value.clone())]);
        assert_eq!((catalog.changed(Some(&web)), catalog.changed(None)), (9, 9));
        assert!(!catalog.take(10, &entry(&web, "a"), Some(&value)), "it stands there already");
        assert!(catalog.take(11, &entry(&db, "a"), Some(&value)));
        assert_eq!((catalog.changed(Some(&web)), catalog.changed(Some(&db))), (9, 11));
        assert!(catalog.take(12, &entry(&web, "a"), Some(&later)));
        assert!(catalog.take(13, &entry(&web, "a"), None));
        // Gone, which is a change, too.
        assert!(!catalog.has(&web) && catalog.changed(Some(&web)) == 13);
        assert!(catalog.take(14, &entry(&db, "a"), Some(b"{\"of\":\"a later version\"}")));
        assert_eq!(catalog.services().count(), 0);
    }

    /// Nodes hear of changes one by one, or read all anew; clients wait for what they have not seen, at any of them.
    #[test]
    fn whatever_happens_all_say_the_same_and_nobody_waits_in_vain() {
        let names = ["web", "db", "mail"].map(name);
        for seed in 1..200_u64 {
            let mut random = seed;
            let mut draw = |below: u64| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (random >> 33) % below
            };
            let mut registry = BTreeMap::<Vec<u8>, Vec<u8>>::new();
            let (mut hears, mut reads) = (Catalog::default(), Catalog::default());
            let stands = |catalog: &Catalog, name: &Name| {
                let wanted = Filter::of(name.clone());
                catalog
                    .find(&wanted)
                    .map(|found| (found.id.to_string(), found.instance.clone()))
                    .collect::<Vec<_>>()
            };
            // What a client was told of each service, and with which revision.
            let mut told = names.clone().map(|name| (stands(&hears, &name), 0));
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
                for (name, (known, seen)) in names.iter().zip(&mut told) {
                    let asked = if draw(2) == 0 { &hears } else { &reads };
                    let changed = asked.changed(Some(name));
                    if changed > *seen {
                        (*known, *seen) = (stands(asked, name), changed);
                    }
                    // Whoever still waits at a node that knows all has been told how it is.
                    if hears.changed(Some(name)) <= *seen {
                        assert_eq!(
                            *known,
                            stands(&hears, name),
                            "seed {seed}, revision {revision}"
                        );
                    }
                }
            }
            reads = Catalog::load(40, registry);
            assert!(
                names.iter().all(|name| stands(&hears, name) == stands(&reads, name)),
                "seed {seed}"
            );
        }
    }
}
