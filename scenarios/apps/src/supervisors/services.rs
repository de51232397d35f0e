//! Shared services, and what a zone answers to requests that are wrong or too many.

use quorate_core::apps::record::{Card, Key, encode};
use quorate_core::apps::service::{self, Instance, Origin, SERVICES};
use quorate_core::apps::zone::witness::{Terms, WitnessRequest};
use quorate_core::cluster::{WatchEnd, WatchUpdate};
use quorate_core::registry::{Query, Reply};
use quorate_core::supervisor::protocol::{RequestKind, VOID_TICKET, ZoneRequest, ZoneResponse};
use quorate_core::supervisor::{Command, ZoneReply};
use quorate_sim::{ensure, require};
use serde_json::{Value, json};

use super::drills;
use super::operator::{SECRET, TTL_MS, is_list, main};
use super::world::{Checked, Fate, World, id, name, zone_id};
use crate::fuzz::Check;

pub(super) const DRILLS: &[Check] = drills![
    imported,
    unreachable_zone,
    lost_importer,
    no_longer_shared,
    too_many_instances,
    calls,
    requests,
    wrong_secret,
    overload,
];

fn sharing() -> Value {
    json!({ "zones": { "services": ["web", "search"] } })
}

fn send(world: &mut World, node: usize, secret: &str, what: RequestKind) {
    let request = ZoneRequest { app: world.app.clone(), secret: secret.into(), what };
    world.request(node, request);
}

fn reply(world: &mut World, node: usize) -> Checked<ZoneReply> {
    world.within(5_100, "a request is answered", |it| !it.nodes[node].link.replies.is_empty())?;
    Ok(world.nodes[node].link.replies.remove(0))
}

pub(super) fn ask(world: &mut World, node: usize, what: RequestKind) -> Checked<ZoneReply> {
    send(world, node, SECRET, what);
    reply(world, node)
}

fn refusal(reply: &ZoneReply) -> Option<&str> {
    let ZoneReply::Send(response, _) = reply else { return None };
    if let ZoneResponse::Refused(why) = &**response { Some(why) } else { None }
}

fn is_refused(reply: &ZoneReply, why: &str) -> Checked {
    let holds = refusal(reply).is_some_and(|it| it.contains(why));
    ensure(holds, "a refusal names its cause", why, format!("{reply:?}"))
}

fn instance(port: u16) -> Instance {
    let record = json!({ "node": id(0).to_string(), "app": "shop", "address": "host", "service": { "port": port }, "state": "passing" });
    serde_json::from_value(record).expect("it can be read")
}

fn register(world: &mut World, zone: usize, service: &str, id: &str, instance: &Instance) {
    world.put(zone, service::key(&name(service), id), encode(instance));
}

fn imports(world: &World, zone: usize) -> Vec<Instance> {
    let list =
        Query::List { prefix: SERVICES.into(), after: None, limit: u32::MAX, keys_only: false };
    let Ok(Reply::Items { items, .. }) = world.sites[zone].registry.query(&list) else {
        return Vec::new();
    };
    let imported = items.iter().filter(|it| it.lease.is_some());
    imported.filter_map(|it| serde_json::from_slice(&it.value).ok()).collect()
}

fn is_listed(world: &mut World, within_ms: u64, zone: usize, ports: &[u16]) -> Checked {
    let promise = format!("zone {zone} lists the other zone's instances with the ports {ports:?}");
    world.within(within_ms, &promise, |it| {
        imports(it, zone).iter().map(|it| it.service.port).eq(ports.iter().copied())
    })
}

fn imported(world: &mut World) -> Checked {
    world.zones(&[1, 1, 1], sharing())?;
    register(world, 1, "web", "a", &instance(80));
    register(world, 1, "web", "invalid", &instance(0));
    register(world, 1, "private", "b", &instance(81));
    register(world, 0, "search", "c", &instance(82));
    is_listed(world, 1_300, 0, &[80])?;
    let mut expected = instance(80);
    expected.service.tags.insert(zone_id(1).tag());
    expected.origin = Some(Origin { zone: zone_id(1), link: world.app.clone(), id: "a".into() });
    require("an imported instance has its zone's tag", &vec![expected], &imports(world, 0))?;
    world.wait(2_500)?;
    // Nothing is forwarded to a third zone.
    is_listed(world, 0, 2, &[82])?;
    register(world, 1, "web", "a", &instance(90));
    is_listed(world, 1_300, 0, &[90])?;
    world.delete(1, service::key(&name("web"), "a"));
    is_listed(world, 1_300, 0, &[])?;
    world.settle()
}

fn unreachable_zone(world: &mut World) -> Checked {
    world.zones(&[1, 1], sharing())?;
    register(world, 1, "web", "a", &instance(80));
    is_listed(world, 1_300, 0, &[80])?;
    for has_failed in [false, true, true] {
        match has_failed {
            true => world.nodes[1].membership.trap(Fate::Refused, u64::MAX, is_list),
            false => world.sever(1, &[0]),
        }
        let promise = "an unreachable zone's instances are delisted after ten seconds";
        world.between(8_800..=10_200, promise, |it| imports(it, 0).is_empty())?;
        world.warned(
            has_failed.into(),
            "does not list its services: this node of the zone has no quorum",
        )?;
        world.nodes[1].membership.remove_trap();
        world.sever(1, &[]);
        is_listed(world, 6_300, 0, &[80])?;
    }
    world.settle()
}

fn lost_importer(world: &mut World) -> Checked {
    world.zones(&[1, 3], sharing())?;
    // A node with settings stays known while it is down.
    world.put(1, Key::Card(id(1)).text(), encode(&Card { capacity: Some(9), ..Card::default() }));
    register(world, 0, "web", "a", &instance(80));
    register(world, 1, "web", "b", &instance(81));
    is_listed(world, 1_300, 1, &[80])?;
    is_listed(world, 1_300, 0, &[81])?;
    match world.rng.one_in(2) {
        true => world.crash(1),
        false => world.tell(1, Command::Stop),
    }
    world.throughout(12_000, "a zone is asked through any of its nodes", |it| {
        imports(it, 0).len() == 1
    })?;
    is_listed(world, 0, 1, &[80])?;
    world.revive();
    world.wait(TTL_MS)?;
    is_listed(world, 0, 1, &[80])?;
    world.settle()
}

fn no_longer_shared(world: &mut World) -> Checked {
    world.zones(&[1, 1], sharing())?;
    register(world, 0, "web", "a", &instance(80));
    register(world, 0, "search", "b", &instance(81));
    register(world, 1, "web", "c", &instance(82));
    is_listed(world, 1_300, 1, &[81, 80])?;
    world.edit(1, |app| app.definition.zones.iter_mut().for_each(|it| it.services.truncate(1)));
    is_listed(world, 1_300, 1, &[80])?;
    world.edit(1, |app| app.definition.zones = None);
    is_listed(world, 200, 1, &[])?;
    is_listed(world, 1_300, 0, &[])?;
    world.settle()
}

fn too_many_instances(world: &mut World) -> Checked {
    world.zones(&[1, 1], sharing())?;
    let large = Instance { why: "x".repeat(60_000), ..instance(80) };
    (0..14).for_each(|number| register(world, 1, "web", &format!("i{number}"), &large));
    world.wait(2_500)?;
    world.warned(1, "share fewer services")?;
    is_listed(world, 0, 0, &[])
}

fn calls(world: &mut World) -> Checked {
    world.zones(&[1, 1], sharing())?;
    let connect = |service: &str, id: &str| RequestKind::Connect(name(service), id.into());
    register(world, 0, "web", "a1", &instance(80));
    register(world, 0, "private", "a1", &instance(81));
    register(world, 0, "web", "external", &Instance { app: None, ..instance(82) });
    let origin = Some(Origin { zone: zone_id(1), link: world.app.clone(), id: "a".into() });
    register(world, 0, "web", "imported", &Instance { origin, ..instance(83) });
    is_refused(&ask(world, 0, connect("private", "a1"))?, "`zones.services`")?;
    for id in ["a", "external", "imported"] {
        is_refused(&ask(world, 0, connect("web", id))?, "has stopped")?;
    }
    world.set_quorum(0, false);
    let tunnel = ZoneReply::Tunnel("host".into(), 80);
    require(
        "a call reaches its instance, even without a quorum",
        &tunnel,
        &ask(world, 0, connect("web", "a1"))?,
    )
}

fn requests(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    let ZoneReply::Send(response, _) = ask(world, 0, RequestKind::Meet)? else {
        return Err("a greeting is answered".into());
    };
    let ZoneResponse::Met(met) = *response else { return Err("a greeting is answered".into()) };
    require(
        "a new zone gets the definition",
        &Some(&world.record(0).definition),
        &met.definition().as_ref(),
    )?;
    let pages = ZoneReply::Pages(world.app.clone(), main());
    require("an open database is served", &pages, &ask(world, 0, RequestKind::Pages(main()))?)?;
    is_refused(&ask(world, 0, RequestKind::Pages(name("other")))?, "no replica")?;
    is_refused(&ask(world, 1, RequestKind::Pages(main()))?, "no replica")?;
    let status =
        |world: &World| RequestKind::Status(Box::new(world.zone(1).says(Vec::new())), None);
    let began = world.now;
    ask(world, 0, status(world))?;
    ask(world, 1, RequestKind::Status(Box::new(world.zone(0).says(Vec::new())), Some([].into())))?;
    world.check(world.now < began.after_ms(300), "only a follower of this zone is kept waiting")?;
    // A later claim is valid without a quorum, and an equal one is not confirmed.
    let outdated = status(world);
    world.nodes[0].membership.trap(Fate::Refused, u64::MAX, is_list);
    is_refused(&ask(world, 0, outdated.clone())?, "no quorum")?;
    world.edit_zone(0, |zone| zone.take_back());
    world.wait(50)?;
    let reply = ask(world, 0, outdated)?;
    let is_unconfirmed =
        matches!(&reply, ZoneReply::Send(_, Some(trailer)) if !trailer.is_confirmed);
    world.check(is_unconfirmed, "a node without a quorum still names a later claim")?;
    world.nodes[0].membership.is_removed = true;
    world.end_watches(0, &WatchUpdate::Ended(WatchEnd::NoData), true);
    world.wait(100)?;
    is_refused(&ask(world, 0, RequestKind::Meet)?, "no copy")
}

fn wrong_secret(world: &mut World) -> Checked {
    world.zones(&[1, 1], json!({}))?;
    world.request(
        0,
        ZoneRequest { app: name("ghost"), secret: SECRET.into(), what: RequestKind::Meet },
    );
    is_refused(&reply(world, 0)?, VOID_TICKET)?;
    let is_remembered = format!("{:?}", world.nodes[0].supervisor()).contains("ghost");
    world.check(!is_remembered, "a request about an unknown application leaves no state behind")?;
    let announcement = Box::new(world.zone(1).says(Vec::new()));
    let vote = |to| {
        RequestKind::Vote(
            announcement.clone(),
            WitnessRequest::Offer(Terms::default()),
            zone_id(to),
        )
    };
    for what in [RequestKind::Meet, RequestKind::Pages(main()), vote(1)] {
        send(world, 0, "wrong", what);
        is_refused(&reply(world, 0)?, VOID_TICKET)?;
    }
    send(world, 0, "wrong", vote(0));
    let unknown = ZoneReply::Send(Box::new(ZoneResponse::Unknown), None);
    require(
        "a zone with another secret does not share the application",
        &unknown,
        &reply(world, 0)?,
    )?;
    world.set_lagging(0, true);
    world.edit_zone(0, |zone| zone.secret = "new".into());
    send(world, 0, "new", vote(0));
    is_refused(&reply(world, 0)?, "not caught up")?;
    // A later version's record may still have the secret.
    world.put(0, Key::App(world.app.clone()).text(), b"{}".to_vec());
    send(world, 0, "new", vote(0));
    is_refused(&reply(world, 0)?, VOID_TICKET)?;
    world.set_cut(0, true);
    send(world, 0, "wrong", vote(0));
    is_refused(&reply(world, 0)?, "no quorum")
}

fn overload(world: &mut World) -> Checked {
    const LIMIT: usize = 512;
    world.zones(&[1, 1], sharing())?;
    world.crash(1);
    world.wait(1_500)?;
    let calls = (RequestKind::Connect(name("web"), "a".into()), LIMIT / 2);
    // Calls leave room for the other requests.
    for (what, count) in [calls, (RequestKind::Services, LIMIT / 2)] {
        (0..count).for_each(|_| send(world, 0, SECRET, what.clone()));
        world
            .check(world.nodes[0].link.replies.is_empty(), "requests up to the limit are served")?;
        is_refused(&ask(world, 0, what)?, "too many")?;
    }
    Ok(())
}
