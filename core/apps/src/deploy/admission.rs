//! Checks that a definition may join the applications in the registry, or replace one of them.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use quorate_machine::sorted::SortedMap;

use crate::definition::Definition;
use crate::definition::federation::ZoneSettings;
use crate::record::View;
use crate::values::{Mode, Name, ValidationError};

/// Checks that `definition` may be applied.
///
/// # Errors
///
/// Fails if a lock, a ring's key, a host name or a path could get two owners, or if dependencies would
/// form a cycle.
pub fn check(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    definition.check_variables()?;
    crate::routing::check_unique(view, definition)?;
    crate::deploy::stack_ports::check(view, definition)?;
    crate::data::paths::check(view, definition)?;
    crate::data::commit_gate::check(view, definition)?;
    if definition.artifact.is_some()
        && view.app(&definition.name).is_some_and(|it| it.zone.is_some())
    {
        return Err(ValidationError(
            "an `artifact` is not copied to other zones: install the program on the nodes".into(),
        ));
    }
    check_snapshots(view, definition)?;
    check_partitions(view, definition)?;
    check_partition_data(view, definition)?;
    if view.app(&definition.name).and_then(|app| app.zone.as_ref()?.third_site()).is_some() {
        definition.zones.iter().try_for_each(ZoneSettings::check_witness)?;
    }
    if let Some(cycle) = find_cycle(view, definition) {
        let cycle: Vec<String> = cycle.iter().map(|name| format!("`{name}`")).collect();
        return Err(ValidationError(format!(
            "`after` forms a dependency cycle, so none of these applications could start: {}",
            cycle.join(" waits for ")
        )));
    }
    let name = &definition.name;
    let was_pool = match view.app(name) {
        Some(app) => app.definition.mode == Mode::Pool,
        None => view.reports(name).any(|(_, it)| it.is_at_work() && it.token.is_none()),
    };
    // A pool's instances may keep running on partitioned nodes, which would break the guarantee
    // that a singleton never runs twice.
    if was_pool && definition.mode == Mode::Singleton {
        return Err(ValidationError(format!(
            "`{name}` is or was a pool, and its instances may still be running: run `quorate app \
             remove {name}`, then `apply` again once `quorate node list` shows it on no node; or \
             choose another name"
        )));
    }
    Ok(())
}

/// A bucket is someone else's machine, so no data may begin to go there unencrypted. Snapshots that
/// already do continue, since they may be the only backup.
fn check_snapshots(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    let plain_bucket = |of: &Definition| {
        let snapshots = of.snapshots.as_ref().filter(|it| it.passphrase_file.is_none())?;
        snapshots.to.starts_with("s3://").then(|| snapshots.to.clone())
    };
    let current = view.app(&definition.name).and_then(|app| plain_bucket(&app.definition));
    match plain_bucket(definition) {
        Some(bucket) if current.as_ref() != Some(&bucket) => Err(ValidationError(format!(
            "the snapshots in {bucket} would not be encrypted: remove `snapshots` and run `quorate \
             backup enable`, which covers every application, or set `snapshots.passphrase_file`"
        ))),
        _ => Ok(()),
    }
}

/// A key has at most one owner only if all instances partition the key space in the same way.
fn check_partitions(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    let name = &definition.name;
    match view.app(name) {
        Some(app) if app.definition.partitions() != definition.partitions() => {
            Err(ValidationError(format!(
                "this definition would change how the keys of `{name}` are partitioned, or whether it \
             is a ring: run `quorate app remove {name}` first, or choose another name"
            )))
        }
        None if view.ring(name).is_some_and(|it| it.seated().count() + it.owners().count() > 0) => {
            Err(ValidationError(format!(
                "the ring `{name}` was removed and its instances are still stopping: try again in a moment"
            )))
        }
        _ => Ok(()),
    }
}

/// Old and new instances must agree on where a ring's data is, and two rings must not share it.
fn check_partition_data(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    let path = |of: &Definition| of.partition_data.as_ref().map(|it| it.path.clone());
    let new = path(definition);
    for (name, app) in view.apps() {
        let is_same = path(&app.definition) == new;
        if *name == definition.name && !is_same {
            return Err(ValidationError(format!(
                "the `partition_data.path` of an existing ring cannot be added, changed or removed: \
                 run `quorate app remove {name}` first, or choose another name"
            )));
        }
        if *name != definition.name && is_same && new.as_ref().is_some_and(|it| it.starts_with('/'))
        {
            return Err(ValidationError(format!(
                "`{name}` has the same `partition_data.path`: choose another"
            )));
        }
    }
    Ok(())
}

/// Returns the dependency cycle that applying `definition` would create, in order, if there is one.
fn find_cycle(view: &View, definition: &Definition) -> Option<Vec<Name>> {
    let mut reached_from = SortedMap::<&Name, &Name>::new();
    let mut left: Vec<(&Name, &Name)> =
        definition.after.iter().map(|name| (name, &definition.name)).collect();
    while let Some((name, from)) = left.pop() {
        if reached_from.contains_key(name) {
            continue;
        }
        reached_from.insert(name, from);
        if *name == definition.name {
            let mut round = vec![name.clone()];
            let mut at = from;
            while *at != definition.name {
                round.push(at.clone());
                at = reached_from[at];
            }
            round.push(at.clone());
            round.reverse();
            return Some(round);
        }
        let after = view.app(name).map(|app| &app.definition.after);
        left.extend(after.into_iter().flatten().map(|next| (next, name)));
    }
    None
}

/// Returns the dependencies of `definition` that are not defined.
pub fn unknown_dependencies<'a>(
    view: &'a View,
    definition: &'a Definition,
) -> impl Iterator<Item = &'a Name> {
    let is_known = |name: &&Name| view.app(name).is_some() || view.is_unread(name);
    definition.after.iter().filter(move |name| !is_known(name))
}

#[cfg(test)]
mod tests {
    use alloc::borrow::ToOwned;
    use alloc::string::ToString;

    use super::*;
    use crate::record::{App, Key, encode};

    fn after(name: &str, others: &[&str]) -> Definition {
        let mut definition = Definition::new(name.parse().unwrap(), vec!["/bin/app".to_owned()]);
        definition.after = others.iter().map(|name| name.parse().unwrap()).collect();
        definition
    }

    #[test]
    fn dependency_cycles_are_detected() {
        let mut view = View::default();
        for definition in [after("b", &["d", "c"]), after("c", &["a"]), after("d", &["b"])] {
            let key = Key::App(definition.name.clone()).text();
            let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
            view.take(key.as_bytes(), Some(&encode(&app)));
        }
        let names = |all: Vec<Name>| all.iter().map(Name::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(find_cycle(&view, &after("a", &["b"])).map(names).as_deref(), Some("a b c a"));
        let alone = after("a", &["x", "y"]);
        assert!(
            find_cycle(&view, &alone).is_none() && unknown_dependencies(&view, &alone).count() == 2
        );
    }
}
