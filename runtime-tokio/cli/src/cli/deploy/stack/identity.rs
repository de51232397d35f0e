//! Tells a new version of a stack from another project with the same name.
//!
//! Compose names a project after its directory, and many are called `app` or `docker`. A second one would
//! replace the first, and be served its data. So a deploy must come from a directory or a repository that has
//! deployed the stack before, or name the stack or its site.

use quorate_control::protocol::Failure;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::stack::DIRECTORIES;
use quorate_stack::{Checkout, Options};

/// Number of directories and repositories that a stack remembers.
const MAX_DIRECTORIES: usize = 16;

pub(super) fn remember(checkout: &Checkout, options: &mut Options) {
    let known = options.entry(DIRECTORIES.to_owned()).or_default();
    for own in [checkout.path_id()].into_iter().chain(checkout.repository_ids()) {
        if !known.contains(&own) {
            known.insert(0, own);
        }
    }
    known.truncate(MAX_DIRECTORIES);
}

/// `names_host` is set if the host names of `next` are its own, and not remembered.
pub(super) fn check(
    earlier: &Definition,
    next: &Definition,
    checkout: &Checkout,
    names_host: bool,
) -> Result<(), Failure> {
    let name = &next.name;
    let Some(stack) = &earlier.stack else { return Ok(()) };
    let is_known = checkout.has_deployed(stack);
    let is_same = match earlier.http.as_ref().zip(next.http.as_ref()).filter(|_| names_host) {
        // Several projects can share a host name, each under its own path.
        Some((old, new)) => {
            old.names().any(|host| new.host.contains(host)) && (is_known || old.path == new.path)
        }
        None => is_known,
    };
    if is_same {
        return Ok(());
    }
    let which = earlier.http.as_ref().map_or("a stack from another directory".to_owned(), |it| {
        format!("the stack that serves {}", it.host[0])
    });
    Err(Failure::refused(format!(
        "`{name}` is {which}. If this is another project, choose its name with `--name`; if it is the same one, \
         confirm that with `--name {name}`"
    )))
}
