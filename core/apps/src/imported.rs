//! The definitions that `quorate app import` writes, one for each service of a Compose project.
//!
//! They are named after their services, and most projects have a `db`.

use alloc::format;
use alloc::string::String;

use crate::backend::Mount;
use crate::definition::Definition;
use crate::record::View;
use crate::words::{Name, Wrong};

/// The variable in which such a definition names its project. Nodes of every version accept a variable.
pub const PROJECT_VARIABLE: &str = "COMPOSE_IMPORTED_FROM";

fn project_of(definition: &Definition) -> Option<&str> {
    let marked = definition.env.get(PROJECT_VARIABLE).map(String::as_str);
    // An earlier version's import has left only the name of the project's network.
    let by_network = || definition.network.as_deref()?.strip_suffix("_default");
    marked.or_else(by_network)
}

/// Refuses an imported definition in place of another project's, whose data it would be served.
pub(crate) fn check(view: &View, next: &Definition) -> Result<(), Wrong> {
    let name = &next.name;
    let Some((project, app)) = next.env.get(PROJECT_VARIABLE).zip(view.app(name)) else {
        return Ok(());
    };
    let what = match project_of(&app.definition) {
        _ if app.definition.stack.is_some() => "a stack".into(),
        Some(other) if other != project => format!("a service of the Compose project `{other}`"),
        _ => return Ok(()),
    };
    Err(Wrong(format!(
        "`{name}` is {what}, and this definition is a service of `{project}`: run `quorate deploy` \
         with its Compose file, which keeps projects apart. To replace it all the same, delete \
         `env.{PROJECT_VARIABLE}` from the definition"
    )))
}

/// Returns a named volume that `next` and another application both mount, and the other's name, if only one
/// replicates it. They then see different files.
#[must_use]
pub fn split_volume<'a>(view: &'a View, next: &'a Definition) -> Option<(&'a str, &'a Name)> {
    let volumes = |of: &'a Definition| {
        let mounts = of.mounts.iter().filter_map(|it| Mount::read(it));
        mounts.filter(Mount::is_volume).map(|it| it.source)
    };
    let mut others = view.apps().filter(|(name, _)| **name != next.name);
    others.find_map(|(name, app)| {
        let replicates = |of: &Definition, volume: &str| {
            of.files.iter().chain(of.volume.values().map(|it| &it.path)).any(|it| it == volume)
        };
        // Two that both list it have chosen a directory each.
        let is_split = |volume: &&str| {
            volumes(&app.definition).any(|it| it == *volume)
                && replicates(next, volume) != replicates(&app.definition, volume)
        };
        volumes(next).find(is_split).map(|volume| (volume, name))
    })
}
