//! The status of an application across its zones, for `quorate zone status` and `quorate doctor`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_app_host::registry::Registry;
use quorate_app_host::zones::{STOPPED_THERE, VOID_TICKET, is_reachable};
use quorate_core::apps::definition::federation::{PartitionPolicy, ZoneSettings};
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::{Zone, ZoneId};

use crate::date::{now_ms, utc};
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::protocol::zone::{FollowedDoc, OtherDoc, WitnessDoc, ZoneDoc, ZoneState};

/// Maximum number of applications listed in the `zones` check.
const MAX_LISTED: usize = 4;
/// Time in which another zone must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the `zones` check against this node's local replica of the registry. Returns `None` if no
/// application has zones.
pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let view = Registry::new(handles.node.cluster()).heard().await.ok()?;
    let mut count = 0;
    let mut warnings =
        Vec::from_iter(unreachable(handles, &view).await.into_iter().map(|(_, why)| why));
    for (name, app) in view.apps() {
        let Some(zone) = &app.zone else { continue };
        count += 1;
        warnings.extend(
            document(handles, &view, name, zone).warning.map(|text| format!("{name}: {text}")),
        );
    }
    if warnings.len() > MAX_LISTED {
        let more = warnings.len() - MAX_LISTED;
        warnings.truncate(MAX_LISTED);
        warnings.push(format!("and {more} more: `quorate zone status` lists them"));
    }
    (count > 0).then(|| match warnings.is_empty() {
        true => CheckDoc::pass(
            "zones",
            format!("none of the {count} applications with zones needs attention in this zone"),
        ),
        false => CheckDoc::warn("zones", warnings.join("; ")),
    })
}

/// Describes the other zones that a primary cannot reach. A dead standby cannot report its own lag.
pub(crate) async fn unreachable(handles: &NodeHandles, view: &View) -> Vec<(ZoneId, String)> {
    let Some(streams) = handles.joining.as_ref().map(|it| it.streams()) else { return Vec::new() };
    let mut others = BTreeMap::new();
    for zone in view.apps().filter_map(|(_, app)| app.zone.as_ref()).filter(|zone| zone.runs()) {
        others
            .extend(zone.gates.iter().filter(|(id, gates)| **id != zone.own && !gates.is_empty()));
    }
    let mut probes = Vec::new();
    for (id, gates) in others {
        let attempts: FuturesUnordered<_> =
            gates.iter().map(|gate| is_reachable(streams, gate, CONNECT_TIMEOUT)).collect();
        let finding = format!(
            "the zone {:.10} is unreachable at {}, so a failover cannot rely on it: start its nodes, \
             or see `quorate zone part`",
            id.to_string(),
            gates[0].address
        );
        probes.push(
            async move { (!attempts.any(std::future::ready).await).then_some((*id, finding)) },
        );
    }
    join_all(probes).await.into_iter().flatten().collect()
}

/// Describes the problem that needs an operator's attention, if there is one, with its remedy.
fn warning(view: &View, name: &Name, zone: &Zone, lease: Option<Duration>) -> Option<String> {
    let promote = format!("`quorate zone promote {name}`");
    if zone.is_witness() {
        let text = "the primary zone is not running under this witness's leases, so automatic failover \
             is not possible. Check that the two zones can reach each other";
        return zone.witnessed().is_none().then(|| text.to_owned());
    }
    if zone.runs() {
        return lease.is_some_and(|left| left.is_zero()).then(|| {
            let others = match zone.is_fail_safe() {
                true => "it is fail-safe, and not all other zones",
                false => "neither the witness nor the other zones",
            };
            format!(
                "{others} are renewing its lease. If they are \
                 permanently lost, {promote} continues without them"
            )
        });
    }
    if zone.owns() {
        return Some(format!(
            "the program remains stopped in this zone until the other zone completes or cancels \
             the handover. If that zone is lost, {promote} takes the application back"
        ));
    }
    let Some((_, best)) = view.furthest(name) else {
        return Some(match view.followed(name).next() {
            None => format!(
                "no node in this zone is replicating it. If this persists, `quorate app explain \
                 {name}` shows which nodes are eligible"
            ),
            Some(_) => format!(
                "no node in this zone has a complete replica yet, so this zone cannot be promoted. If the \
                 primary zone is permanently lost, run `quorate app remove {name}` and restore a backup. \
                 Applying the definition instead uses this zone's incomplete or damaged files"
            ),
        });
    };
    if zone.elected.is_some() && !zone.may_accede_with(best) {
        return Some(format!(
            "the node whose replica was within the witness's lag limit is down. Start it, or run \
             {promote} to see what an older replica is missing"
        ));
    }
    if best.why == VOID_TICKET {
        return Some(format!(
            "the primary zone has unlinked from this zone or removed the application. {}",
            unlinked_remedy(name)
        ));
    }
    if !view.followed(name).any(|(_, copy)| copy.is_current(now_ms()) || copy.why == STOPPED_THERE)
    {
        return Some(match best.silent_ms {
            Some(since) => format!(
                "the primary zone has not responded since {}. If it is lost, {promote} shows what \
                 data would be lost, and takes over",
                utc(since)
            ),
            None if !best.why.is_empty() => format!("no replica in this zone is keeping up with the primary zone: {}", best.why),
            None => "no replica in this zone is keeping up with the primary zone. A large transfer \
                 may be in progress, or a disk may hang: run `quorate doctor` on the replicas' nodes".to_owned(),
        });
    }
    None
}

/// Returns what to do in a standby zone whose ticket the primary zone no longer accepts.
pub(crate) fn unlinked_remedy(name: &Name) -> String {
    format!(
        "Run `quorate app remove {name}` here. Then either follow a new ticket, or, if it no longer \
         runs there, apply its definition to continue from this zone's replica"
    )
}

/// Describes a setting in `zones` that is not in effect.
fn settings_warning(handles: &NodeHandles, settings: &ZoneSettings, zone: &Zone) -> Option<String> {
    if zone.owns() && settings.needs_leases() && zone.witnessed().is_none() {
        return Some(
            "the partition policy is suspended until the other zones answer, so promoting one of them \
             would cause split brain. If one is lost for good, run `quorate zone part` and invite the rest again".to_owned(),
        );
    }
    if settings.on_partition == Some(PartitionPolicy::Coordinated) && zone.third_site().is_none() {
        return Some("the policy `coordinated` acts as `fail-safe` until a third site runs `quorate zone witness`".to_owned());
    }
    let events = handles.events.as_ref().filter(|_| !settings.events.is_empty())?;
    zone.peers().find_map(|(other, _)| {
        Some(format!(
            "no events arrive from zone {:.10}: {}",
            other.to_string(),
            events.zone_error(*other)?
        ))
    })
}

/// Builds an application's zone status.
pub(crate) fn document(handles: &NodeHandles, view: &View, name: &Name, zone: &Zone) -> ZoneDoc {
    let lease = handles.apps.as_ref().and_then(|apps| apps.lease(name));
    let settings = view.app(name).and_then(|app| app.definition.zones.clone()).unwrap_or_default();
    let on_partition = match zone.witnessed() {
        None => PartitionPolicy::Autonomous,
        Some(_) if zone.is_fail_safe() => PartitionPolicy::FailSafe,
        Some(_) => PartitionPolicy::Coordinated,
    };
    let state = match () {
        () if zone.runs() => ZoneState::Owns,
        () if zone.owns() => ZoneState::Gives,
        () if zone.is_witness() => ZoneState::Witnesses,
        () if zone.elected.is_some() => ZoneState::Elected,
        () if zone.wants.is_some() => ZoneState::Wants,
        () => ZoneState::Follows,
    };
    let others = zone.gates.iter().filter(|(other, _)| **other != zone.own);
    ZoneDoc {
        name: name.to_string(),
        state,
        zone: zone.own.to_string(),
        owner: zone.claim.zone.to_string(),
        epoch: zone.claim.epoch,
        warning: warning(view, name, zone, lease)
            .or_else(|| settings_warning(handles, &settings, zone)),
        on_partition,
        services: settings.services.iter().map(ToString::to_string).collect(),
        events: settings.events.iter().map(ToString::to_string).collect(),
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
                changes: followed.reach().1,
                at_ms: followed.at_ms,
                silent_ms: followed.silent_ms,
                left_ms: followed.left_ms,
                why: followed.why.clone(),
                aside: followed.aside.clone(),
            })
            .collect(),
        witness: zone.third_site().map(|witness| WitnessDoc {
            zone: witness.zone.to_string(),
            watches: zone.witnessed().is_some(),
            ttl_ms: witness.terms.ttl.0,
            lag_ms: witness.terms.lag.0,
            lease_ms: lease.filter(|_| zone.owns()).map(|left| left.as_millis() as u64),
        }),
    }
}
