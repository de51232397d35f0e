//! Decodes the results of registry reads. Zones read the same records many times a second, so only
//! those that have changed are parsed again.

use bytes::Bytes;
use quorate_apps::record::View;
use quorate_cluster::registry::Item;
use quorate_machine::sorted::SortedMap;

/// The values from the last reads for one application. It holds no more keys than one list returns,
/// and the application's own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decoded {
    values: SortedMap<Bytes, Bytes>,
    view: View,
}

impl Decoded {
    /// Returns a view with `item`. Its other keys may be outdated.
    pub(crate) fn item(&mut self, item: &Item) -> &View {
        if self.values.get(&item.key) != Some(&item.value) {
            if self.values.insert(item.key.clone(), item.value.clone()).is_some() {
                // A view keeps the previous value if it cannot parse the new one.
                self.view.take(&item.key, None);
            }
            self.view.take(&item.key, Some(&item.value));
        }
        &self.view
    }

    /// Returns the view of exactly `items`, which are sorted by key.
    pub(crate) fn list(&mut self, items: &[Item]) -> &View {
        self.values.retain(|key, _| {
            let is_listed = items.binary_search_by(|item| item.key.cmp(key)).is_ok();
            if !is_listed {
                self.view.take(key, None);
            }
            is_listed
        });
        for item in items {
            self.item(item);
        }
        &self.view
    }
}
