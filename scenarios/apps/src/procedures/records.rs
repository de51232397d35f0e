//! Commands that change one application's record, in every state of its zones and its data.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::deployment::{job_key, release_key, restoring_key};
use quorate_core::apps::record::{App, Card, Key, Synced};
use quorate_core::apps::stack::plan::{Data, FirstCopy, Kind, Plan, Storage};
use quorate_core::apps::stack::{Stack, secret_name};
use quorate_core::apps::values::Id;
use quorate_core::apps::zone::{Claim, SwitchoverRequest, Zone, ZoneId};
use quorate_core::procedures::take_over::{begin_near_files, check_take_over, unproven_stack};
use quorate_core::procedures::zones::{self, Invitation};
use quorate_core::procedures::{Error, RefusalKind};
use quorate_sim::{Rng, require};
use serde_json::json;

use super::world::{Tasks, World, node, parse};

const OWN: ZoneId = ZoneId([1; 16]);
const OTHER: ZoneId = ZoneId([2; 16]);

fn define(database: &str) -> Definition {
    parse(json!({ "name": "shop", "run": ["/a"], "database": { database: { "path": "a.db" } } }))
}

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(0);
    check_zones(rng, world)?;
    check_removal(world)?;
    check_own_data(rng, world)?;
    check_cards(world)
}

fn check_cards(world: &World) -> Result<(), String> {
    let changes: [fn(&mut Card); 2] = [|it| it.cordoned = true, |it| it.draining = true];
    let mut tasks = Tasks::default();
    for (at, change) in changes.into_iter().enumerate() {
        tasks.spawn(at, async move {
            while world.registry(at).change_card(node(2), change).await.is_err() {}
        });
    }
    while !tasks.is_empty() {
        tasks.step(world);
    }
    let has_both = world.view().card(node(2)).is_some_and(|it| it.cordoned && it.draining);
    require("concurrent changes to a node's record all take effect", &true, &has_both)
}

fn check_zones(rng: &mut Rng, world: &World) -> Result<(), String> {
    let registry = world.registry(0);
    let definition = define("main");
    let name = &definition.name;
    let key = Key::App(name.clone()).text();
    let stored = || world.view().app(name).cloned();
    let is_defined = rng.one_in(2);
    if is_defined {
        world.put(key.clone(), &json!({ "build": 1, "definition": definition }));
    }
    let before = stored();
    let invitation = Invitation {
        name: name.clone(),
        secret: "theirs".into(),
        gates: Vec::new(),
        announcement: Zone::new(OTHER, "theirs".into()).says(Vec::new()),
        definition: Some(definition.clone()),
    };
    let database = rng.any(&["main", "main", "other"]);
    let followed =
        world.run(zones::follow::<_, ()>(&registry, OWN, invitation, Some(define(database)), None));
    let promise = "a zone follows only with the same databases, and never in place of an application of its own";
    require(promise, &(!is_defined && database == "main"), &followed.is_ok())?;
    if let Err(Error::Refused(why)) = followed {
        require(
            "a wrong definition is a usage error",
            &(database != "main"),
            &(why.kind() == RefusalKind::Usage),
        )?;
        require("a refusal changes nothing", &before, &stored())?;
    }
    let Some(app) = stored() else { return Ok(()) };
    require("a new standby does not run the program", &is_defined, &app.runs())?;
    let secret = world.run(zones::invite::<_, ()>(&registry, name, OWN, "new"));
    require(
        "all zones share one secret",
        &Ok(if is_defined { "new" } else { "theirs" }.into()),
        &secret,
    )?;
    let mut app: App = stored().expect("it was just read");
    if let Some(zone) = app.zone.as_mut().filter(|_| is_defined && rng.one_in(2)) {
        let claim = Claim { epoch: zone.claim.epoch + 1, zone: OTHER };
        zone.gives = Some(SwitchoverRequest { claim, turn: 1 });
        world.put(key, &app);
    }
    let parted = world.run(zones::part::<_, ()>(&registry, name));
    require("only the zone that runs the program can part", &app.runs(), &parted.is_ok())?;
    require("parting starts no program", &Some(app.runs()), &stored().map(|it| it.runs()))
}

fn check_removal(world: &World) -> Result<(), String> {
    let [name, other] = ["shop", "shop-2"].map(|it| parse(json!(it)));
    for name in [&name, &other] {
        for key in [release_key(name), restoring_key(name), job_key(name, name)] {
            world.put(key, &json!({}));
        }
    }
    world.run(world.registry(0).remove_app(&name)).map_err(|error| error.to_string())?;
    let left = Vec::from_iter(
        world.items().into_iter().map(|it| String::from_utf8_lossy(&it.key).contains("shop-2")),
    );
    require("a removal deletes an application's records, and no other's", &vec![true; 3], &left)
}

fn check_own_data(rng: &mut Rng, world: &World) -> Result<(), String> {
    let mut stack = Stack::new(secret_name(&parse(json!("shop")), 0));
    stack.services.insert("web".into(), parse(json!({ "image": "shop:1" })));
    let definition: Definition = parse(
        json!({ "name": "shop", "stack": stack, "volume": { "stack": { "path": "/stack" } } }),
    );
    let name = &definition.name;
    let has_replicas = rng.one_in(2);
    if has_replicas {
        let image = definition.volume_image().expect("it has a volume").clone();
        let set = Synced::new(1, Id(node(1)), [Id(node(1))].into());
        world.put(Key::Database(name.clone(), image).text(), &set);
    }
    let view = world.view();
    let admitted = check_take_over(&view, &definition, unproven_stack(&view, name).is_some());
    require(
        "a take-over replaces no data, even that of a removed stack",
        &has_replicas,
        &admitted.is_err(),
    )?;
    let source = rng.one_in(2).then(|| node(rng.any(&[0, 1])));
    let mut data = Data::new("/srv/data".into(), Kind::Machine, Storage::Replicated);
    data.copy = Some(FirstCopy { path: data.name.clone(), node: source.map(Id), deploy: 1 });
    let plan = Plan { data: [("host/srv/data".into(), data)].into(), ..Plan::default() };
    let mut definition = definition.clone();
    definition.stack.as_mut().expect("it is a stack").plan = Some(plan);
    let kept: Result<(), Error<()>> =
        world.run(begin_near_files(&world.registry(0), &view, &definition, 1));
    require("a new stack is admitted", &Ok(()), &kept)?;
    let app = world.run(world.registry(0).heard_app(name)).map_err(|error| error.to_string())?;
    let placed = app.and_then(|it| it.moved).map(|it| it.to.0);
    require("a new stack begins where its files are", &source, &placed)
}
