//! How an application stands among its zones, as `quorate zone status` tells it.

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_app_host::zones::{STOPPED_THERE, VOID_TICKET};
use quorate_core::apps::record::View;
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::{MAX_ZONES, Zone};

use crate::date::{now_ms, utc};
use crate::hosted::Hosted;
use crate::protocol::CheckDoc;
use crate::protocol::zone::{FollowedDoc, OtherDoc, WitnessDoc, ZoneDoc};

/// The most applications that the doctor names.
const MAX_NAMED: usize = 4;

/// The doctor's check `zones`, from this node's own view of the registry. `None` if no application has zones.
pub(crate) async fn examine(hosted: &Hosted) -> Option<CheckDoc> {
    let view = Registry::new(hosted.node.cluster()).heard().await.ok()?;
    let (mut count, mut warnings) = (0, Vec::new());
    for (name, app) in view.apps() {
        let Some(zone) = &app.zone else { continue };
        count += 1;
        let lease = hosted.apps.as_ref().and_then(|apps| apps.lease(name));
        warnings.extend(warning(&view, name, zone, lease).map(|text| format!("{name}: {text}")));
    }
    if warnings.len() > MAX_NAMED {
        let more = warnings.len() - MAX_NAMED;
        warnings.truncate(MAX_NAMED);
        warnings.push(format!("and {more} more: `quorate zone status` lists them"));
    }
    (count > 0).then(|| match warnings.is_empty() {
        true => CheckDoc::pass(
            "zones",
            format!("none of {count} applications with zones needs attention here"),
        ),
        false => CheckDoc::warn("zones", warnings.join("; ")),
    })
}

/// What needs an operator's attention, and the way out.
fn warning(view: &View, name: &Name, zone: &Zone, lease: Option<Duration>) -> Option<String> {
    let promote = format!("`quorate zone promote {name}`");
    if zone.is_witness() {
        let text = "the owner does not run under this witness's leases, so no zone can be elected. Check that each reaches the other";
        return zone.witnessed().is_none().then(|| text.to_owned());
    }
    if zone.runs() {
        return lease.is_some_and(|left| left.is_zero()).then(|| {
            format!("neither the witness nor the other zones renew its lease. If they are lost for good, {promote} continues without them")
        });
    }
    if zone.owns() {
        return Some(format!(
            "the program stays stopped here until the other zone completes or cancels the handover. If that zone is lost, {promote} takes it back"
        ));
    }
    let Some((_, best)) = view.furthest(name) else {
        return Some(match view.followed(name).next() {
            None => format!(
                "no node here copies it. If that lasts, `quorate app explain {name}` says which may"
            ),
            Some(_) => format!(
                "no node here has a whole copy yet, so this zone cannot be promoted. If the owner is lost for good, `quorate app remove {name}` and applying it again continues from the files that are here"
            ),
        });
    };
    if zone.elected.is_some() && !zone.may_accede_with(best) {
        return Some(format!(
            "the node whose copy was within the witness's lag is away. Start it, or see what an older copy lacks with {promote}"
        ));
    }
    if best.why == VOID_TICKET {
        return Some(format!(
            "the owner has parted from this zone. To follow it again, `quorate app remove {name}` and use a new ticket"
        ));
    }
    let copies = || view.followed(name).map(|(_, copy)| copy);
    if !copies().any(|copy| copy.is_current(now_ms()) || copy.why == STOPPED_THERE) {
        return Some(match best.silent_ms {
            Some(since) => format!(
                "the owner is silent since {}. If it is lost, {promote} says what would be lost, and takes over",
                utc(since)
            ),
            None => format!(
                "no copy here is keeping up with the owner. A large transfer may be under way; otherwise `quorate zone status {name}` gives each node's reason"
            ),
        });
    }
    copies().any(|copy| copy.unconfirmed || !copy.checks_proof).then(|| {
        format!("a node of one of the two zones runs an earlier version, so the lag is unproven and `quorate zone promote {name} --lossless` is refused. Upgrade all nodes")
    })
}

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
        warning: warning(view, name, zone, lease),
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
                current: followed.is_current(now_ms()),
                lag_ms: followed.lag_ms(now_ms()),
                unconfirmed: followed.unconfirmed || !followed.checks_proof,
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
