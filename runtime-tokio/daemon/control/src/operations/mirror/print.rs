//! The output that several of the commands share.

use std::io::{self, Write};

use quorate_units::format_millis;

use crate::client::output::{Output, Show};
use crate::client::text::{short, utc};
use crate::mirror::stores::describe_blobs;
use crate::protocol::mirror::SideDoc;
use crate::protocol::{Document, Tags};

pub(super) fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

pub(super) fn row(out: &mut impl Write, name: &str, text: &str) -> io::Result<()> {
    writeln!(out, "{name:<11}{text}")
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

impl Document for SideDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "side");
}

impl Show for SideDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let link_state = match (self.linked, self.leaving) {
            (_, true) => "deletion pending",
            (true, _) => "connected",
            (false, _) => "unreachable",
        };
        row(out, "mirror", &format!("{}  {}  {link_state}", short(&self.mirror), self.address))?;
        if let (Some(entries), Some(said_ms), Some(lease_ms)) =
            (self.entries, self.said_ms, self.lease_ms)
        {
            let (when, lease) = (utc(said_ms), format_millis(lease_ms));
            row(
                out,
                "",
                &format!("had {entries} entries at {when}, leased for {lease} from then"),
            )?;
        }
        if let (Some(why), Some(lost_ms)) = (&self.lost, self.lost_ms) {
            row(out, "", &format!("no longer has the store, since {}: {why}", utc(lost_ms)))?;
        }
        if let Some(lacks) = self.lacks {
            let what = "prune the store, or ask the mirror's operator for a larger quota";
            row(out, "", &format!("full: {lacks} entries are missing; {what}"))?;
        }
        if let Some(refusal) = &self.refusal {
            row(out, "", &format!("refuses: {refusal}"))?;
        }
        if let Some(blobs) = self.blobs.filter(|blobs| blobs.listed > 0) {
            row(out, "", &describe_blobs(blobs))?;
        }
        if let Some(audit) = &self.audit {
            row(out, "", &format!("last audit: {audit}"))?;
        }
        for store in &self.stores {
            let entries = store
                .entries
                .map_or("no receipt yet".into(), |count| format!("had {count} entries"));
            let mut facts = vec![store.problem.clone().unwrap_or(entries)];
            facts.extend(store.blobs.filter(|blobs| blobs.listed > 0).map(describe_blobs));
            facts.extend(store.audit.iter().map(|audit| format!("last audit: {audit}")));
            row(out, "", &format!("store {}: {}", store.name, facts.join("; ")))?;
        }
        if !self.other_stores.is_empty() {
            let names = self.other_stores.join(", ");
            row(
                out,
                "",
                &format!(
                    "not mirrored there: {names}; see `quorate mirror use MIRROR --all-stores`"
                ),
            )?;
        }
        Ok(())
    }
}
