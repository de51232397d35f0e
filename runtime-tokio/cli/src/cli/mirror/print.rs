//! Human-readable output for `quorate mirror` and `quorate gc`.

use std::io::{self, Write};

use crate::cli::text::{short, size, utc};
use quorate_control::mirror::stores::{describe_blobs, describe_bucket};
use quorate_control::protocol::mirror::{
    EvictionDoc, GivenDoc, GoingDoc, GoneDoc, HeldDoc, MirrorDoc, OwnerDoc, ReturnDoc, SharedDoc,
    SideDoc,
};
use quorate_units::format_millis;

pub(super) fn print_token(out: &mut impl Write, token: &GivenDoc) -> io::Result<()> {
    let quota = token.quota_bytes.map_or("the default quota".to_owned(), size);
    writeln!(out, "{}  {quota}, until {}", token.node, utc(token.until_ms))
}

pub(super) fn print_revoked(out: &mut impl Write, node: &str, stores: &[String]) -> io::Result<()> {
    writeln!(out, "revoked all tokens of {} on this mirror", short(node))?;
    for store in stores {
        let delete = format!("quorate mirror delete {}", short(store));
        writeln!(
            out,
            "its store {} remains until the lease expires, or until you run `{delete}`",
            short(store)
        )?;
    }
    Ok(())
}

pub(super) fn print_still_admitted(
    out: &mut impl Write,
    shared_by: Option<&str>,
) -> io::Result<()> {
    let Some(mirror) = shared_by.map(short) else { return Ok(()) };
    writeln!(
        out,
        "it is still admitted, because the mirror {mirror} shares the bucket and admits it"
    )
}

pub(super) fn print_reupload_warning(out: &mut impl Write, owner: &ReturnDoc) -> io::Result<()> {
    let ReturnDoc { owner, by } = owner;
    let why = match by.as_str() {
        "member" => "it is a member of this mesh".to_owned(),
        "trusted" => {
            format!("it is trusted; to end that, run `quorate mirror trust {owner} --remove`")
        }
        _ => format!(
            "it may have a token; to revoke that, run `quorate mirror token {owner} --revoke`"
        ),
    };
    writeln!(
        out,
        "{} will upload the store again, and the mirror will accept it: {why}",
        short(owner)
    )
}

pub(super) fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

fn row(out: &mut impl Write, name: &str, text: &str) -> io::Result<()> {
    writeln!(out, "{name:<11}{text}")
}

pub(super) fn print_summary(out: &mut impl Write, status: &MirrorDoc) -> io::Result<()> {
    let MirrorDoc { stores, owners, held_bytes, reserved_bytes, quota_bytes, .. } = status;
    let (used, quota) = (size(*held_bytes), size(*quota_bytes));
    let stores = counted(stores, "store");
    let owners = counted(owners, "owner");
    row(out, "holds", &format!("{stores} for {owners}, {used} of {quota}"))?;
    let default_quota = size(status.owner_quota_bytes);
    row(
        out,
        "reserved",
        &format!("{}; the default quota per owner is {default_quota}", size(*reserved_bytes)),
    )?;
    if let Some(bucket) = &status.bucket {
        row(out, "bucket", &format!("{}: {}", bucket.location, describe_bucket(bucket)))?;
    }
    for node in &status.trusted {
        row(out, "trusts", short(node))?;
    }
    for SharedDoc { owner, mirror, .. } in &status.shared {
        row(out, "admits", &format!("{}, as the mirror {} does", short(owner), short(mirror)))?;
    }
    for (reason, GoneDoc { stores, bytes }) in &status.gone {
        row(out, "evicted", &format!("{}, {}: {reason}", counted(stores, "store"), size(*bytes)))?;
    }
    Ok(())
}

pub(super) fn print_owner(out: &mut impl Write, owner: &OwnerDoc) -> io::Result<()> {
    let OwnerDoc { owner, charged_bytes, quota_bytes, stores } = owner;
    let used = size(*charged_bytes);
    let quota = size(*quota_bytes);
    row(
        out,
        "owner",
        &format!("{}  {used} of {quota} in {}", short(owner), counted(stores.len(), "store")),
    )
}

pub(super) fn print_store(out: &mut impl Write, store: &HeldDoc) -> io::Result<()> {
    let leaving =
        store.leaving.as_ref().map_or(String::new(), |why| format!(", about to be evicted: {why}"));
    row(out, "store", &format!("{}  {}{leaving}", short(&store.store), size(store.bytes)))?;
    for lease in &store.leases {
        let left =
            lease.left_ms.map_or("(expired)".to_owned(), |ms| format!("for {}", format_millis(ms)));
        let raised = lease.raised_priority.map_or(String::new(), |raised| {
            format!("; reads have raised its priority from {} to {raised}", lease.priority)
        });
        row(out, "", &format!("leased by {} {left}{raised}", short(&lease.owner)))?;
    }
    Ok(())
}

pub(super) fn print_mirror(out: &mut impl Write, side: &SideDoc) -> io::Result<()> {
    let link_state = match (side.linked, side.leaving) {
        (_, true) => "deletion pending",
        (true, _) => "connected",
        (false, _) => "unreachable",
    };
    row(out, "mirror", &format!("{}  {}  {link_state}", short(&side.mirror), side.address))?;
    if let (Some(entries), Some(said_ms), Some(lease_ms)) =
        (side.entries, side.said_ms, side.lease_ms)
    {
        let (when, lease) = (utc(said_ms), format_millis(lease_ms));
        row(out, "", &format!("had {entries} entries at {when}, leased for {lease} from then"))?;
    }
    if let (Some(why), Some(lost_ms)) = (&side.lost, side.lost_ms) {
        row(out, "", &format!("no longer has the store, since {}: {why}", utc(lost_ms)))?;
    }
    if let Some(lacks) = side.lacks {
        let what = "prune the store, or ask the mirror's operator for a larger quota";
        row(out, "", &format!("full: {lacks} entries are missing; {what}"))?;
    }
    if let Some(refusal) = &side.refusal {
        row(out, "", &format!("refuses: {refusal}"))?;
    }
    if let Some(blobs) = side.blobs.filter(|blobs| blobs.listed > 0) {
        row(out, "", &describe_blobs(blobs))?;
    }
    if let Some(audit) = &side.audit {
        row(out, "", &format!("last audit: {audit}"))?;
    }
    for store in &side.stores {
        let entries =
            store.entries.map_or("no receipt yet".into(), |count| format!("had {count} entries"));
        let mut facts = vec![store.problem.clone().unwrap_or(entries)];
        facts.extend(store.blobs.filter(|blobs| blobs.listed > 0).map(describe_blobs));
        facts.extend(store.audit.iter().map(|audit| format!("last audit: {audit}")));
        row(out, "", &format!("store {}: {}", store.name, facts.join("; ")))?;
    }
    if !side.other_stores.is_empty() {
        let names = side.other_stores.join(", ");
        row(
            out,
            "",
            &format!("not mirrored there: {names}; see `quorate mirror use MIRROR --all-stores`"),
        )?;
    }
    Ok(())
}

pub(super) fn print_planned_eviction(out: &mut impl Write, going: &GoingDoc) -> io::Result<()> {
    let owner = going.owner.as_ref().map_or("-", |owner| short(owner));
    let (store, frees) = (short(&going.store), size(going.frees_bytes));
    writeln!(out, "{store}  {owner:<10}  frees {frees:<10} {}", going.reason)
}

pub(super) fn print_eviction(out: &mut impl Write, eviction: &EvictionDoc) -> io::Result<()> {
    let owner = eviction.owner.as_ref().map_or("-", |owner| short(owner));
    let suffix =
        if eviction.told || eviction.owner.is_none() { "" } else { "  (owner not notified yet)" };
    let (when, store, bytes) = (utc(eviction.at_ms), short(&eviction.store), size(eviction.bytes));
    writeln!(out, "{when}  {store}  {owner:<10}  {bytes:<10} {}{suffix}", eviction.reason)
}
