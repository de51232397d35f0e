//! Which events a zone requests from the others, and which it grants them. Two zones have one stream,
//! however many applications link them, so no event is delivered twice.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use serde::{Deserialize, Serialize};

use crate::event::{Pattern, Subject};
use crate::record::View;
use crate::values::Name;
use crate::zone::{Gate, ZoneId};

/// One zone's subscription to another's events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRequest {
    /// The secret of each application that links the zones.
    secrets: SortedMap<Name, String>,
    subjects: SortedSet<Pattern>,
}

impl EventRequest {
    /// Returns whether the subscribing zone imports this subject.
    #[must_use]
    pub fn wants(&self, subject: &Subject) -> bool {
        self.subjects.iter().any(|it| it.matches(subject))
    }

    /// Returns the subjects that the zone with this `view` exports to the holder of these secrets.
    #[must_use]
    pub fn granted(&self, view: &View) -> Vec<Pattern> {
        let shared = self.secrets.iter().filter_map(|(name, secret)| {
            let app = view.app(name)?;
            app.zone.as_ref().filter(|zone| zone.has_secret(secret) && !zone.is_witness())?;
            app.definition.zones.as_ref()
        });
        shared.flat_map(|it| it.events.iter().cloned()).collect()
    }
}

/// What to request from another zone, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventImport {
    /// The subscription.
    pub request: EventRequest,
    /// The zone's endpoints; at least one.
    pub endpoints: Vec<Gate>,
}

impl EventImport {
    /// Returns this zone's subscriptions.
    #[must_use]
    pub fn all(view: &View) -> BTreeMap<ZoneId, EventImport> {
        let mut all = BTreeMap::<_, EventImport>::new();
        for (name, app) in view.apps() {
            let (Some(zone), Some(settings)) = (&app.zone, &app.definition.zones) else { continue };
            for (other, endpoints) in zone.peers().filter(|_| !settings.events.is_empty()) {
                let import = all.entry(*other).or_default();
                import.request.secrets.insert(name.clone(), zone.secret.clone());
                import.request.subjects.extend(settings.events.iter().cloned());
                import.endpoints.extend(endpoints.iter().cloned());
            }
        }
        merge_aliases(all)
    }
}

/// A cluster that was linked again after `cluster recover` is listed under two IDs, and its nodes
/// answer for both. It gets one stream, under the higher ID, which is the later one.
fn merge_aliases(all: BTreeMap<ZoneId, EventImport>) -> BTreeMap<ZoneId, EventImport> {
    let mut merged = BTreeMap::<ZoneId, EventImport>::new();
    for (zone, import) in all.into_iter().rev() {
        let is_listed = |gate: &Gate| import.endpoints.iter().any(|it| it.node == gate.node);
        let later = merged.iter().find(|(_, it)| it.endpoints.iter().any(is_listed));
        let zone = later.map_or(zone, |(id, _)| *id);
        let stream = merged.entry(zone).or_default();
        stream.request.secrets.extend(import.request.secrets);
        stream.request.subjects.extend(import.request.subjects);
        stream.endpoints.extend(import.endpoints);
    }
    merged
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;
    use crate::values::Id;

    #[test]
    fn a_recovered_cluster_has_one_stream() {
        let gate = |node| Gate { node: Id(NodeId([node; 32])), address: String::new() };
        let all = [(1, [1, 2]), (2, [2, 3]), (3, [4, 5])].map(|(zone, nodes)| {
            (
                ZoneId([zone; 16]),
                EventImport { endpoints: nodes.map(gate).into(), ..EventImport::default() },
            )
        });
        let zones: Vec<u8> = merge_aliases(all.into()).keys().map(|zone| zone.0[0]).collect();
        assert_eq!(zones, [2, 3]);
    }
}
