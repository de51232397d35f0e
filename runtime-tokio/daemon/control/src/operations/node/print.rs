//! What `quorate status` prints.

use std::io::{self, Write};

use quorate_core::node::CATCH_UP_WAIT_MAX_MS;

use super::overview::overview;
use crate::client::output::{Output, Show};
use crate::client::text::{column, short, size, utc};
use crate::operations::{backup, node_key, store};
use crate::protocol::proof::ProofTreeDoc;
use crate::protocol::{
    DeduplicationDoc, LongValuesDoc, Membership, ReplacedDoc, StatusDoc, StoreStatusDoc,
};
use crate::{scrub, traces};

impl Show for StatusDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let backup = self.backup.as_ref().map(backup::status_line);
        let has_overview = self.health.as_ref().is_some_and(|it| !it.nodes.is_empty());
        if let Some(health) = self.health.as_ref().filter(|_| !has_overview) {
            health.show(output)?;
        } else if let Some(health) = &self.health {
            overview(output, health, backup.as_deref())?;
            // The details would scroll the problems off the screen.
            if output.is_terminal() && !health.problems.is_empty() {
                return writeln!(output, "To see this node's details too, append `| more`.");
            }
        }

        let mut rows: Vec<(&str, String)> = Vec::new();
        let mut row = |name, text: String| rows.push((name, text));
        row("node", self.node.clone());
        row("data", self.data.clone());
        row("running", running(self));
        row("store", self.store.clone().unwrap_or_else(|| "none yet".into()));
        if self.sealing.is_some() {
            row("encryption", store::encryption_status(self.sealing.as_ref()));
        }
        row("digest", self.digest.clone().unwrap_or_default());
        row("membership", membership(self));
        self.write_refusal.iter().for_each(|why| row("writes", why.clone()));
        self.joining.iter().for_each(|progress| row("joining", progress.clone()));
        if !self.awaits.is_empty() {
            row("reads", describe_awaits(&self.awaits));
        }
        if let Some(at_ms) = self.passed_over_ms {
            let when = utc(at_ms);
            row(
                "",
                format!("was offline when the other members pruned at {when}, and was skipped"),
            );
        }

        self.key.iter().for_each(|key| row("key", node_key::summary(key)));
        row("entries", entries(self));
        self.long_values.iter().for_each(|long| row("blobs", long_values(long)));
        self.proof_tree.iter().for_each(|tree| row("proofs", proof_tree(tree)));
        self.mounts.iter().for_each(|point| row("mounted", point.escape_debug().to_string()));

        row("members", member_counts(self));
        // The overview has the nodes, and says more about each.
        for member in self.members.iter().filter(|_| !has_overview) {
            let (node, state, entries) =
                (column(&member.node), member.state.as_str(), member.entries);
            let me = if member.node == self.node { "  (this node)" } else { "" };
            row("", format!("{node}  {state:<8} {entries:>8} entries{me}"));
        }
        for (n, store) in self.stores.iter().enumerate() {
            row(if n == 0 { "stores" } else { "" }, secondary_store(store));
        }

        backup.into_iter().filter(|_| !has_overview).for_each(|line| row("backup", line));
        self.scrub.iter().for_each(|it| row("scrub", scrub::summary(it)));
        if let Some(limit) = self.flight_recorder_bytes.map(size) {
            row("recorder", format!("keeps up to {limit}: `quorate debug capture` saves it"));
        }
        self.traces.iter().for_each(|it| row("traces", traces::describe(it)));
        anomalies(self, &mut row);
        row("traffic", format!("{} in, {} out", size(self.bytes_in), size(self.bytes_out)));
        self.deduplication.iter().filter_map(hit_rates).for_each(|text| row("duplicates", text));

        rows.iter().try_for_each(|(name, text)| writeln!(output, "{name:<13}{text}"))
    }

    fn messages(&mut self) -> Vec<&mut String> {
        let problems = self.health.iter_mut().flat_map(|it| &mut it.problems);
        problems.map(|it| &mut it.finding).collect()
    }
}

/// Adds the status rows for waiting entries, forks, refusals and damage.
fn anomalies(status: &StatusDoc, row: &mut impl FnMut(&'static str, String)) {
    let orphans = &status.orphans;
    if orphans.waiting > 0 || status.gaps > 0 {
        let (waiting, parked, gaps) = (orphans.waiting, orphans.parked, status.gaps);
        row("waiting", format!("{waiting} entries, {parked} with a future timestamp; {gaps} gaps"));
    }
    for fork in &status.forks {
        let (author, seq, proof) = (short(&fork.author), fork.seq, &fork.proof);
        row(
            "fork",
            format!("{author} signed two entries with sequence number {seq}; proof {proof}"),
        );
    }
    // Healthy nodes close connections all the time, so only the JSON has that count.
    for (name, counts) in [("refused", &status.refused), ("disconnected", &status.disconnected)] {
        for (reason, count) in counts {
            row(name, format!("{count} {reason}"));
        }
    }
    status.no_quorum.iter().for_each(|why| row("cluster", why.clone()));
    status.split.iter().for_each(|split| row("split", split.clone()));
    if status.restoring {
        let remedy = "if it was interrupted, run `quorate backup restore` again";
        row("restore", format!("unfinished: {remedy}"));
    }
    if let Some(file) = &status.panic_capsule {
        row("capsule", format!("saved at a failed assertion: `quorate sim replay {file}`"));
    }
    if status.corrupted > 0 {
        row("damaged", format!("{} stored records", status.corrupted));
    }
    for damage in status.scrub.iter().flat_map(|scrub| scrub.unrepaired()) {
        row(damage.state.as_str(), damage.describe());
    }
}

fn entries(status: &StatusDoc) -> String {
    let replaced = status.replaced.filter(|replaced| replaced.entries > 0);
    let replaced = replaced.map(|ReplacedDoc { entries, bytes, .. }| {
        format!("; {entries} are superseded ({}) and can be pruned", size(bytes))
    });
    status.entries.to_string() + &replaced.unwrap_or_default()
}

fn member_counts(status: &StatusDoc) -> String {
    let count = |state| status.members.iter().filter(|member| member.state == state).count();
    let removed = match count(Membership::Removed) {
        0 => String::new(),
        count => format!(", {count} removed"),
    };
    format!("{} active, {} connected{removed}", count(Membership::Active), status.links)
}

fn running(status: &StatusDoc) -> String {
    match (&status.listens, &status.address) {
        (Some(listens), Some(address)) if listens != address => {
            format!("listens on {listens}, advertises {address}")
        }
        (Some(listens), _) => format!("listens on {listens}"),
        _ => "no".into(),
    }
}

/// Describes the hit rate of each kind of request that the node has had.
fn hit_rates(doc: &DeduplicationDoc) -> Option<String> {
    let kinds = [(doc.blob_parts, "blob parts"), (doc.cluster_requests, "forwarded requests")];
    let rates = kinds.into_iter().filter_map(|(counts, what)| {
        let percent = counts.hits.saturating_mul(100).checked_div(counts.lookups)?;
        Some(format!("{} of {} {what} ({percent} %)", counts.hits, counts.lookups))
    });
    Some(rates.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
}

fn membership(status: &StatusDoc) -> String {
    let writes = match (status.writable || status.standing != Membership::Active, status.suspect) {
        _ if status.reaches_nobody => ", but another member reports that it was removed",
        // The `writes` row gives the reason.
        _ if status.write_refusal.is_some() && !status.suspect => "",
        (true, _) => "",
        (false, true) => ", refuses writes: the data directory looks like an old copy",
        (false, false) => ", fetching its own latest entry from peers",
    };
    format!("{}{writes}", status.standing.as_str())
}

fn secondary_store(StoreStatusDoc { name, entries, write_refusal }: &StoreStatusDoc) -> String {
    let entries = entries.map_or("not open".to_owned(), |entries| format!("{entries} entries"));
    let refusal = write_refusal.as_ref().map(|why| format!("; refuses writes: {why}"));
    format!("{name}  {entries}{}", refusal.unwrap_or_default())
}

fn proof_tree(
    ProofTreeDoc { root, keys, published, memory_bytes, current }: &ProofTreeDoc,
) -> String {
    let memory = size(*memory_bytes);
    let changed = if *current { "" } else { "; the store has changed since" };
    format!("root {root:.10}, {keys} keys, {memory}, {published} published signatures{changed}")
}

fn long_values(LongValuesDoc { here, bytes, elsewhere, nowhere }: &LongValuesDoc) -> String {
    let elsewhere = match elsewhere {
        0 => String::new(),
        n if *nowhere > 0 => {
            format!("; {n} more, of which {nowhere} have no reachable provider")
        }
        n => format!("; {n} more on other nodes"),
    };
    format!("{here} here, {}{elsewhere}", size(*bytes))
}

/// Describes which mirrors reads are waiting for.
#[must_use]
pub fn describe_awaits(mirrors: &[String]) -> String {
    let mirrors: Vec<&str> = mirrors.iter().map(|mirror| short(mirror)).collect();
    let (mirrors, most_s) = (mirrors.join(" or "), CATCH_UP_WAIT_MAX_MS / 1_000);
    format!("wait for a sync with the mirror {mirrors}, for at most {most_s} s")
}
