//! What a restore may overwrite, and when it starts an application, for any destination.

use std::collections::BTreeMap;

use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::record::App;
use quorate_core::apps::restore::consent::{Afterwards, Destination, admit_app};
use quorate_core::apps::restore::{Target, plan, replacements};
use quorate_core::apps::values::{Id, Span};
use quorate_sim::{Rng, require};

use super::Mark;
use super::generators::{node, zone};

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let [old, me, other] = [1, 2, 3].map(|number| Id(node(number)));
    let mut definition = Definition::new("shop".parse().expect("a name"), vec!["/a".into()]);
    let database = Database { path: "a.db".into(), copies: 2, keep: Span(0) };
    definition.database.insert(definition.name.clone(), database);
    let pinned = rng.any(&[None, Some(old), Some(other)]);
    definition.place.nodes.extend(pinned.map(|id| id.to_string()));
    let zone = rng.one_in(3).then(|| zone(rng));
    let saved = App { definition, build: 1, stopped: rng.one_in(4), moved: None, zone };
    let may_start = !saved.stopped && saved.zone.is_none();

    let names = [old, me].map(|id| BTreeMap::from([(id, rng.any(&["a", "b"]).to_owned())]));
    let replacements = replacements(&names[0], &names[1], (old, me));
    let runs_apps = !rng.one_in(4);
    let target = Target { node: me, labels: [].into(), runs_apps, replacements, revision: 9 };
    let has_databases = !rng.one_in(4);
    let is_safe = may_start && has_databases && runs_apps && pinned != Some(other);
    let started = plan(saved.clone(), has_databases, &target).filter(|it| !it.app.stopped);
    let promise =
        "a restored application starts only beside its databases, and without other zones";
    require(
        promise,
        &is_safe.then_some(Some(me)),
        &started.map(|it| it.app.moved.map(|it| it.to)),
    )?;
    let started = admit_app(&saved, None, false, false).ok().filter(|it| *it == Afterwards::Start);
    require(promise, &may_start.then_some(Afterwards::Start), &started)?;

    let is_used = rng.one_in(2);
    let destination = rng.any(&[
        Destination::Unfinished { is_repeated: !is_used },
        Destination::Node { in_cluster: is_used, has_keys: false },
        Destination::Node { in_cluster: false, has_keys: is_used },
    ]);
    let admitted = destination.admit(true).ok().map(|_| destination);
    require("a whole backup needs an empty node", &(!is_used).then_some(destination), &admitted)
}
