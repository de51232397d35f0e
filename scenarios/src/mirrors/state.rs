//! Formats the state of a mirror or an owner for replays and diagrams.

use quorate_core::hash::Hash;
use quorate_core::mirror::Side;
use quorate_sim::View;

use super::Mirrors;
use crate::describe::some;

/// Returns a node's state as labelled lines.
pub(super) fn state(
    mirrors: &Mirrors,
    node: usize,
    view: &View<'_, Mirrors>,
) -> Vec<(&'static str, String)> {
    let Some(party) = view.machine(node) else { return Vec::new() };
    if node < mirrors.mirrors {
        return held(mirrors, node, view);
    }
    let sides = party.mirror.sides().map(|side| used(side, view)).collect();
    let entries = format!("{} entries", mirrors.chain(node).len());
    [("store", entries)].into_iter().chain(some("mirrors", sides)).collect()
}

/// Describes a mirror's disk and accounts.
fn held(mirrors: &Mirrors, node: usize, view: &View<'_, Mirrors>) -> Vec<(&'static str, String)> {
    let owner = |store: &Hash| {
        let owner = mirrors.owner_of(store);
        owner.map_or_else(|| format!("{store:?}"), |owner| format!("of {owner}"))
    };
    let copies = mirrors.disks.iter().filter(|((at, _), _)| *at == node);
    let copies = copies.map(|((_, store), copy)| {
        let suffix = if copy.aside { ", shelved" } else { "" };
        format!("{}: {} entries{suffix}", owner(store), copy.entries)
    });
    let disk =
        format!("{} of {} MiB", mib(mirrors.disk_bytes(node)), mib(mirrors.terms.quota_bytes));
    let mut lines = vec![("disk", disk)];
    lines.extend(some("stores", copies.collect()));
    let Some(accounting) = view.machine(node).and_then(|party| party.mirror.accounting()) else {
        return lines;
    };
    lines.push(("promised", format!("{} MiB", mib(accounting.reserved_bytes()))));
    let leases = accounting.stores().flat_map(|(store, mirrored)| {
        let describe = |leasing| match view.index(leasing) {
            Some(node) if mirrors.owner_of(store) == Some(node) => node.to_string(),
            Some(node) => format!("{node} for the store {}", owner(store)),
            None => format!("{leasing:?}"),
        };
        mirrored.owners().map(|(leasing, _)| describe(leasing)).collect::<Vec<_>>()
    });
    lines.extend(some("leased to", leases.collect()));
    let leaving = accounting.stores().filter_map(|(store, mirrored)| {
        Some(format!("{} ({})", owner(store), mirrored.leaving?.reason))
    });
    lines.extend(some("leaving", leaving.collect()));
    lines
}

/// Describes an owner's state for one mirror.
fn used(side: &Side, view: &View<'_, Mirrors>) -> String {
    let mirror = side.using.mirror;
    let mut text = view.index(mirror).map_or_else(|| format!("{mirror:?}"), |n| n.to_string());
    text += match (side.using.leaving, side.linked) {
        (true, _) => " (deletion pending",
        (false, true) => " (linked",
        (false, false) => " (no link",
    };
    if let Some(receipt) = &side.receipt {
        text += &format!(", holds {} entries", receipt.entries);
    }
    if let Some(refusal) = side.refusal {
        text += &format!(", refused for {refusal:?}");
    }
    if let Some(verdict) = side.verdict {
        text += &format!(", last audit {verdict:?}");
    }
    text + ")"
}

fn mib(bytes: u64) -> u64 {
    bytes >> 20
}
