//! Chooses the secondary stores that a mirror keeps.

use std::collections::BTreeMap;

use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::mirror::{Mirror as Machine, Selection};
use quorate_runtime_tokio::mirror::Mirror;
use quorate_runtime_tokio::node::stores::{FIRST, Stores};

use crate::handles::NodeHandles;
use crate::mirror::stores::check_store;
use crate::protocol::Failure;

/// Resolves the stores of `mirror use`. Returns `None` if the command names none.
pub(super) fn selection(
    handles: &NodeHandles,
    named: &[String],
    all: bool,
) -> Result<Option<Selection>, Failure> {
    let kept = handles.stores.as_ref().map_or_default(Stores::kept);
    let mut selection = Selection { all, named: BTreeMap::new() };
    for text in named.iter().map(|text| text.trim()).filter(|text| *text != FIRST) {
        let (name, priority) =
            text.split_once('=').map_or((text, None), |(name, it)| (name, Some(it)));
        let priority = priority
            .map(str::parse)
            .transpose()
            .ok()
            .filter(|_| name != FIRST)
            .ok_or_else(|| {
                let message = format!(
                    "`{text}`: a priority is between 0 and 255, and that of `{FIRST}` is --priority"
                );
                Failure::usage(message)
            })?;
        let store = kept.iter().find(|store| store.declared.name == name).ok_or_else(|| {
            let message =
                format!("there is no store `{name}` on this node: `quorate store list` lists them");
            Failure::not_found(message)
        })?;
        selection.named.insert(store.declared.founding.store(), priority);
    }
    Ok((all || !named.is_empty()).then_some(selection))
}

/// Returns the stores that the mirror `id` is to keep if `mirror use` names none: those that it keeps
/// already, or all if it is new or only inherited.
pub(super) async fn default_selection(mirror: &Mirror, id: NodeId) -> Result<Selection, Failure> {
    let earlier = move |machine: &Machine| {
        let mut chosen = machine.sides().filter(|side| !side.is_inherited);
        let is_used = chosen.any(|side| side.using.mirror == id && !side.using.leaving);
        is_used.then(|| machine.selection(&id))
    };
    let all = Selection { all: true, named: BTreeMap::new() };
    Ok(mirror.look(earlier).await?.unwrap_or(all))
}

/// Fails if a mirror could read anything in the main store, or in those of `selection`.
pub(super) async fn check_encrypted(
    handles: &NodeHandles,
    selection: &Selection,
) -> Result<(), Failure> {
    let mut stores = vec![(FIRST.to_owned(), handles.node.clone())];
    for kept in handles.stores.as_ref().map_or_default(Stores::kept) {
        if selection.contains(&kept.declared.founding.store()) {
            let name = kept.declared.name;
            let opened = kept.opened.map_err(|why| {
                Failure::refused(format!(
                    "cannot check that the store `{name}` is encrypted: {why}"
                ))
            })?;
            stores.push((name, opened.node));
        }
    }

    for (name, node) in stores {
        check_store(Some(&name), &node).await?;
    }
    Ok(())
}

/// Names each existing store that `selection` includes. That records the consent to its plaintext.
pub(super) fn allow_plaintext(handles: &NodeHandles, selection: &mut Selection) {
    for kept in handles.stores.as_ref().map_or_default(Stores::kept) {
        let store = kept.declared.founding.store();
        if selection.contains(&store) {
            selection.named.entry(store).or_default();
        }
    }
}

/// Returns the IDs of the open stores that `selection` includes.
pub(super) fn selected(handles: &NodeHandles, selection: &Selection) -> Vec<Hash> {
    let kept = handles.stores.as_ref().map_or_default(Stores::kept);
    let open = kept.iter().filter(|store| store.opened.is_ok());
    open.map(|store| store.declared.founding.store()).filter(|it| selection.contains(it)).collect()
}
