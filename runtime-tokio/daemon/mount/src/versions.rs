//! Any write to a key supersedes all of its versions. Those that the user has not replaced or deleted
//! are first copied to ordinary files beside it.

use quorate_core::entry::MAX_KEY_BYTES;
use tracing::warn;

use crate::Result;
use crate::names::{self, AUTHOR_DIGITS};
use crate::store::{Changes, Store, register};
use crate::view::{self, Entry, Location, Role};

/// Keeps the conflicting versions of the key at `changed`, except for the one at that location.
pub(crate) fn keep_conflicting(store: &mut Store, changed: &Location) -> Result<()> {
    let Some(item) = store.get(&changed.key)?.filter(|item| item.conflict) else { return Ok(()) };
    for version in view::conflicts(store, &item)? {
        if let Role::Conflict(author) = &version.location.role
            && version.location != *changed
        {
            let name = names::conflict_name(&changed.key, author);
            keep(store, &name, 1, version.value)?;
        }
    }
    Ok(())
}

/// Keeps a version that arrived during an edit. The save will supersede it, so the store would see no
/// conflict.
pub(crate) fn keep_overwritten(store: &mut Store, stored: Entry) -> Result<()> {
    let key = &stored.location.key;
    let Some(head) = store.heads(key)?.into_iter().max_by_key(|head| head.written_ms) else {
        return Ok(());
    };
    warn!("{:?} was changed elsewhere during an edit", String::from_utf8_lossy(key));
    let name = names::conflict_name(key, head.author.get(..AUTHOR_DIGITS).unwrap_or_default());
    // The entry's time keeps the search for a free name short.
    keep(store, &name, head.written_ms, stored.value)
}

/// Writes `value` to `name`. If another version has that name, appends a number from `first_number` on.
fn keep(store: &mut Store, name: &[u8], first_number: u64, value: Vec<u8>) -> Result<()> {
    let mut sibling = name.to_vec();
    for number in first_number.. {
        // If the name is too long, the version is still in the history.
        if sibling.len() > MAX_KEY_BYTES {
            return Ok(());
        }
        let Some(taken) = store.get(&sibling)? else { break };
        // An earlier attempt, or another node, has kept it already.
        if register(taken.value).as_ref() == Some(&value) {
            return Ok(());
        }
        sibling = [name, format!("-{number}").as_bytes()].concat();
    }
    store.write(Changes::from([(sibling, Some(value))]))
}
