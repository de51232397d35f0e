//! The model's replies to queries, following the documentation, and their comparison with a real
//! registry.

use bytes::Bytes;
use quorate_core::registry::{
    Item, LeaseView, MAX_ITEM_BYTES, MAX_ITEMS, NameView, Query, Refusal, Registry, Reply,
};

use super::history::HistoryModel;
use super::reference::{Lease, RegistryModel, size};

impl RegistryModel {
    /// Builds a model from a registry's own replies, without checking them.
    pub(super) fn of(registry: &Registry) -> RegistryModel {
        let (revision, clock_ms) = (registry.revision(), registry.clock_ms());
        let history = HistoryModel::of(registry);
        let mut of =
            RegistryModel { revision, clock_ms, told: history, ..RegistryModel::default() };
        let (prefix, limit, mut last) = (Bytes::new(), u32::MAX, None);
        while let Ok(Reply::Items { items, .. }) = registry.query(&Query::List {
            prefix: prefix.clone(),
            after: last.clone(),
            limit,
            keys_only: false,
        }) && !items.is_empty()
        {
            last = items.last().map(|item| item.key.clone());
            items.into_iter().for_each(|item| drop(of.keys.insert(item.key.clone(), item)));
        }
        let mut last = None;
        while let Ok(Reply::Names { names, .. }) =
            registry.query(&Query::Names { prefix: prefix.clone(), after: last.clone(), limit })
            && !names.is_empty()
        {
            last = names.last().map(|view| view.name.clone());
            for NameView { name, .. } in names {
                if let Ok(Reply::Name { name: view, .. }) = registry.query(&Query::Name { name }) {
                    of.names.insert(view.name.clone(), view);
                }
            }
        }
        let mut after = 0;
        while let Ok(Reply::Leases { leases, .. }) = registry.query(&Query::Leases { after, limit })
            && let Some(last) = leases.last()
        {
            after = last.lease;
            for LeaseView { lease, node, ttl_ms, left_ms, .. } in leases {
                of.leases.insert(lease, Lease { node, ttl_ms, ends_ms: clock_ms + left_ms });
            }
        }
        of
    }

    /// Returns the expected reply to a query.
    ///
    /// # Errors
    /// The requested lease or lock does not exist.
    pub(crate) fn answer(&self, query: &Query) -> Result<Reply, Refusal> {
        let revision = self.revision;
        match query {
            Query::Get { key } => Ok(Reply::Value { revision, item: self.keys.get(key).cloned() }),
            Query::Index => Ok(Reply::Done { revision }),
            Query::List { prefix, after, limit, keys_only } => {
                let in_range = |item: &&Item| within(&item.key, prefix, after.as_ref());
                let project = |item: &Item| match keys_only {
                    true => Item { value: Bytes::new(), ..item.clone() },
                    false => item.clone(),
                };
                let (items, more) =
                    page(self.keys.values().filter(in_range).map(project), *limit, size);
                Ok(Reply::Items { revision, items, more })
            }
            Query::Lease { lease } => {
                let alone = self.lease(*lease).ok_or(Refusal::UnknownLease)?;
                // These names have no pages, so only their size is limited.
                let mut names = self.names_of(*lease);
                let mut bytes = 0;
                names.retain(|name| {
                    bytes += name.len();
                    bytes <= MAX_ITEM_BYTES::get()
                });
                Ok(Reply::Lease { revision, lease: LeaseView { names, ..alone } })
            }
            Query::Leases { after, limit } => {
                let leases = self.leases.keys().filter(|id| *id > after);
                let (leases, more) = page(leases.filter_map(|id| self.lease(*id)), *limit, |_| 0);
                Ok(Reply::Leases { revision, leases, more })
            }
            Query::Name { name } => {
                let name = self.names.get(name).cloned().ok_or(Refusal::UnknownName)?;
                Ok(Reply::Name { revision, name })
            }
            Query::Names { prefix, after, limit } => {
                let in_range = |view: &&NameView| within(&view.name, prefix, after.as_ref());
                let project = |view: &NameView| NameView { queue: Vec::new(), ..view.clone() };
                let size = |view: &NameView| {
                    view.name.len() + view.holder.as_ref().map_or(0, |holder| holder.value.len())
                };
                let (names, more) =
                    page(self.names.values().filter(in_range).map(project), *limit, size);
                Ok(Reply::Names { revision, names, more })
            }
        }
    }

    /// Returns the expected reply to a renewal of `lease` in the last entry.
    ///
    /// # Errors
    /// The lease does not exist.
    pub(crate) fn renewed(&self, lease: u64) -> Result<Reply, Refusal> {
        let ttl_ms = self.leases.get(&lease).ok_or(Refusal::UnknownLease)?.ttl_ms;
        let holders = self.names.values().filter_map(|view| view.holder.as_ref());
        let yielding = holders.filter(|it| it.lease == lease && it.stepping_down.is_some());
        let stepping_down = yielding.map(|holder| holder.token).collect();
        Ok(Reply::Renewed { revision: self.revision, ttl_ms, stepping_down })
    }

    /// Compares all keys, locks and leases of a registry with the model.
    ///
    /// # Errors
    /// Describes the first reply that differs.
    pub(crate) fn compare(&self, registry: &Registry) -> Result<(), String> {
        let (prefix, limit) = (Bytes::new(), u32::MAX);
        let (mut keys, mut names, mut leases) = (Some(None), Some(None), Some(0));
        while let Some(after) = keys {
            let query = Query::List { prefix: prefix.clone(), after, limit, keys_only: false };
            keys = match self.same(registry, &query)? {
                Reply::Items { items, more: true, .. } => {
                    Some(items.last().map(|it| it.key.clone()))
                }
                _ => None,
            };
        }
        while let Some(after) = names {
            let query = Query::Names { prefix: prefix.clone(), after, limit };
            let Reply::Names { names: page, more, .. } = self.same(registry, &query)? else {
                break;
            };
            for NameView { name, .. } in &page {
                self.same(registry, &Query::Name { name: name.clone() })?;
            }
            names = more.then(|| page.last().map(|it| it.name.clone()));
        }
        while let Some(after) = leases {
            let query = Query::Leases { after, limit };
            let Reply::Leases { leases: page, more, .. } = self.same(registry, &query)? else {
                break;
            };
            for LeaseView { lease, .. } in &page {
                self.same(registry, &Query::Lease { lease: *lease })?;
            }
            leases = page.last().map(|it| it.lease).filter(|_| more);
        }
        let (is, should) = (registry.size(), (self.keys.len(), self.bytes()));
        if is != should {
            return Err(format!(
                "the registry's (keys, bytes) totals must match the model: expected {should:?}, found {is:?}"
            ));
        }
        Ok(())
    }

    fn same(&self, registry: &Registry, query: &Query) -> Result<Reply, String> {
        match (registry.query(query), self.answer(query)) {
            (Ok(is), Ok(should)) if is == should => Ok(is),
            (is, should) => Err(quorate_sim::mismatch(
                format!("the reply to {query:?} must match the registry model"),
                &should,
                &is,
            )),
        }
    }

    fn lease(&self, id: u64) -> Option<LeaseView> {
        let lease = self.leases.get(&id)?;
        Some(LeaseView {
            lease: id,
            node: lease.node,
            ttl_ms: lease.ttl_ms,
            left_ms: lease.ends_ms - self.clock_ms,
            keys: self.keys_of(id) as u32,
            names: Vec::new(),
        })
    }
}

fn within(key: &Bytes, prefix: &Bytes, after: Option<&Bytes>) -> bool {
    key.starts_with(prefix) && after.is_none_or(|after| key > after)
}

/// Returns as many items as fit into one reply, and whether more remain.
fn page<T>(all: impl Iterator<Item = T>, limit: u32, size: impl Fn(&T) -> usize) -> (Vec<T>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for one in all {
        bytes += size(&one);
        let fits = page.is_empty() || bytes <= MAX_ITEM_BYTES::get();
        if page.len() >= MAX_ITEMS::get().min(limit as usize) || !fits {
            return (page, true);
        }
        page.push(one);
    }
    (page, false)
}
