//! An operator deploys, applies and stops an application while earlier deploys are still under way.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::request::{Request, latest_number};
use quorate_core::apps::deploy::{Change, Deployer, Kind, Moment, Next, Origin, Staged};
use quorate_core::apps::record::{App, Key};
use quorate_core::apps::update::apply;
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::Time;
use quorate_core::procedures::lifecycle::{self, Action};
use quorate_sim::{Rng, require};
use serde_json::json;

use super::world::{World, node, parse};

/// More steps than any queue of deploys needs.
const MAX_STEPS: u64 = 200;

/// The placer, and one node whose program fails if the name of its version begins with `bad`.
struct Site<'a> {
    world: &'a World,
    name: Name,
    deployer: Deployer,
    now: Time,
}

fn request() -> Request {
    Request::new(Origin::default(), 0)
}

impl Site<'_> {
    fn version(&self, program: &str) -> Definition {
        parse(json!({ "name": self.name, "run": [format!("/{program}")] }))
    }

    /// Returns the application, the revision of its record, and that of the registry.
    fn read(&self) -> (Option<App>, u64, u64) {
        self.world.run(self.world.registry(0).app(&self.name)).expect("no request fails")
    }

    fn app(&self) -> App {
        self.read().0.expect("the first deploy has defined it")
    }

    fn write(&self, change: &Change) {
        let (_, previous, revision) = self.read();
        let registry = self.world.registry(0);
        self.world.run(registry.put_change(change, previous, revision)).expect("nothing conflicts");
        self.report();
    }

    fn report(&self) {
        let app = self.app();
        let key = Key::Report(self.name.clone(), node(0)).text();
        if !app.runs() {
            return self.world.delete(key);
        }
        let is_bad = app.definition.run[0].starts_with("/bad");
        let (state, why) = if is_bad { ("pausing", "it exited") } else { ("ready", "") };
        let report = json!({
            "state": state, "build": app.build, "token": 1, "failures": u8::from(is_bad), "since_ms": app.build, "why": why,
        });
        self.world.put(key, &report);
    }

    /// Lets the placer take up to this many steps.
    fn advance(&mut self, steps: u64) {
        for _ in 0..steps {
            let view = &self.world.view();
            let revision = self.read().2;
            let at = Moment {
                name: &self.name,
                view,
                revision,
                cluster: view,
                now: self.now,
                wall_ms: 0,
            };
            match self.deployer.next(&at) {
                Next::Wait(Some(until)) => self.now = until,
                Next::Stage(number, ..) => self.deployer.on_staged(number, node(0), Staged::Done),
                Next::Write(change) => self.write(&change),
                _ => return,
            }
        }
    }

    /// Returns whether the deploy was accepted.
    fn deploy(&self, program: &str) -> bool {
        let view = self.world.view();
        let latest = latest_number(&view, &self.name);
        let change = request().enqueue(&view, &self.version(program), latest, self.read().2);
        change.map(|change| self.write(&change)).is_ok()
    }

    fn apply(&self, program: &str) {
        let view = self.world.view();
        let latest = latest_number(&view, &self.name);
        let change = request().apply(&view, &self.version(program), latest, self.read().2);
        self.write(&change.expect("only the program changes"));
    }

    /// Changes the definition without a trial, as `app apply` does on a node of 0.3.0.
    fn replace(&self, program: &str) {
        let view = self.world.view();
        let applied =
            apply((&self.app(), view.update(&self.name)), &self.version(program), self.read().2);
        let (app, update) = applied.expect("only the program changes");
        self.write(&request().record(&view, Kind::Apply, app, update));
    }

    fn stop(&self) {
        let registry = self.world.registry(0);
        self.world
            .run(lifecycle::perform::<_, ()>(&registry, &self.name, Action::Stop))
            .expect("it exists");
        self.report();
    }
}

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(0);
    let name: Name = parse(json!("shop"));
    world.put(Key::Up(node(0)).text(), &0);
    world.put(Key::Table(name.clone()).text(), &json!({ "nodes": [Id(node(0))] }));
    let mut site = Site { world, name, deployer: Deployer::default(), now: Time::ZERO };
    site.deploy("first");
    site.advance(MAX_STEPS);
    let mut latest = None;
    let mut is_guarded = true;
    for number in 0..=rng.below(4) {
        let is_good = !rng.one_in(3);
        let program = format!("{}-{number}", if is_good { "good" } else { "bad" });
        if rng.one_in(3) {
            site.apply(&program);
        } else if rng.one_in(2) {
            site.replace(&program);
            is_guarded = false;
        } else if !site.deploy(&program) {
            continue;
        }
        latest = is_good.then_some(program);
        site.advance(rng.below(4));
    }
    site.advance(MAX_STEPS);
    if let Some(program) = latest {
        require(
            "the version of the last command runs, if it works",
            &site.version(&program),
            &site.app().definition,
        )?;
    }
    let is_broken = site.app().definition.run[0].starts_with("/bad");
    require("a broken version does not stay in place", &false, &(is_guarded && is_broken))?;
    site.stop();
    let before = site.app().definition;
    let program = rng.any(&["good", "bad"]);
    require("a deploy is accepted when none is under way", &true, &site.deploy(program))?;
    site.advance(MAX_STEPS);
    let App { definition, stopped, .. } = site.app();
    let promise =
        "a deploy starts a stopped application if it works, and otherwise leaves it stopped";
    require(promise, &(program == "bad"), &stopped)?;
    let has_worked = !before.run[0].starts_with("/bad");
    if stopped && has_worked {
        require("a failed deploy returns to the version that has worked", &before, &definition)?;
    }
    Ok(())
}
