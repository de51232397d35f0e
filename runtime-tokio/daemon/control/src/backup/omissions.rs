//! Counts what a backup leaves out of the registry because it ends with a lease.

use bytes::Bytes;
use quorate_core::apps::service::SERVICES;
use quorate_core::registry::{Query, Reply};
use quorate_runtime_tokio::node::cluster::{Item, RegistrySnapshot};

use crate::token::is_reserved;

/// Maximum length of the example in a note, in bytes.
const MAX_QUOTED_BYTES: usize = 100;

/// Returns a note for each kind of thing that clients have put on leases.
pub(super) fn of_leases(state: &RegistrySnapshot, items: &[Item]) -> Vec<String> {
    let leased = || items.iter().filter(|item| item.lease.is_some()).map(|item| item.key.clone());
    let keys = leased().filter(|key| !is_reserved(key));
    let services = leased().filter(|key| key.starts_with(SERVICES.as_bytes()));
    let services = services.map(|key| key.slice(SERVICES.len()..));
    let notes = [
        note("keys on a lease", keys, "written"),
        note("service registrations", services, "registered"),
        note("locks", locks(state).into_iter(), "acquired"),
    ];
    notes.into_iter().flatten().collect()
}

fn note(kind: &str, mut names: impl Iterator<Item = Bytes>, verb: &str) -> Option<String> {
    let first = names.next()?;
    let first = first[..first.len().min(MAX_QUOTED_BYTES)].escape_ascii();
    let count = 1 + names.count();
    Some(format!(
        "{kind} are left out ({count}, such as `{first}`): after a restore they must be {verb} again"
    ))
}

/// Returns the names of the locks, apart from Quorate's own.
fn locks(state: &RegistrySnapshot) -> Vec<Bytes> {
    let mut all = Vec::new();
    loop {
        let query =
            Query::Names { prefix: Bytes::new(), after: all.last().cloned(), limit: u32::MAX };
        let Ok(Reply::Names { names, more, .. }) = state.registry().query(&query) else { break };
        all.extend(names.into_iter().map(|lock| lock.name));
        if !more {
            break;
        }
    }
    all.retain(|name| !is_reserved(name));
    all
}
