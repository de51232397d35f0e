//! How an application stands among its zones, as `quorate zone status` tells it.

use std::time::Duration;

use quorate_core::apps::record::View;
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::{MAX_ZONES, Zone};

use crate::protocol::zone::{FollowedDoc, OtherDoc, WitnessDoc, ZoneDoc};

/// `lease` is what is left of the owner's on this node.
pub(super) fn document(view: &View, name: &Name, zone: &Zone, lease: Option<Duration>) -> ZoneDoc {
    let state = match () {
        () if zone.runs() => "owns",
        () if zone.owns() => "gives",
        () if zone.is_witness() => "witnesses",
        () if zone.elected.is_some() => "elected",
        () if zone.wants.is_some() => "wants",
        () => "follows",
    };
    let others = zone.gates.iter().filter(|(other, _)| **other != zone.own);
    debug_assert!(zone.gates.len() <= MAX_ZONES);
    ZoneDoc {
        name: name.to_string(),
        state: state.to_owned(),
        zone: zone.own.to_string(),
        owner: zone.claim.zone.to_string(),
        epoch: zone.claim.epoch,
        others: others
            .map(|(other, gates)| OtherDoc {
                zone: other.to_string(),
                addresses: gates.iter().map(|gate| gate.address.clone()).collect(),
            })
            .collect(),
        copies: view
            .followed(name)
            .map(|(node, followed)| FollowedDoc {
                node: node.to_string(),
                whole: followed.claim.is_some(),
                changes: followed.reach().1,
                at_ms: followed.at_ms,
                silent_ms: followed.silent_ms,
                left_ms: followed.left_ms,
                why: followed.why.clone(),
                aside: followed.aside.clone(),
            })
            .collect(),
        witness: zone.witness.map(|witness| WitnessDoc {
            zone: witness.zone.to_string(),
            watches: zone.witnessed().is_some(),
            ttl_ms: witness.terms.ttl.0,
            lag_ms: witness.terms.lag.0,
            lease_ms: lease.filter(|_| zone.owns()).map(|left| left.as_millis() as u64),
        }),
    }
}
