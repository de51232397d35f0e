//! Human-readable output for replies about a node and its store.

use std::io::{self, Write};

use quorate_bulk::lines;
use quorate_core::node::CATCH_UP_WAIT_MAX_MS;

use super::output::{Output, OutputKind, Show};
use super::store;
use super::text::{KEY_COLUMN, column, line, short, size, utc};
use quorate_control::protocol::health::NodeState;
use quorate_control::protocol::proof::ProofTreeDoc;
use quorate_control::protocol::{
    CheckDoc, DeduplicationDoc, ImportedDoc, ItemDoc, LongValuesDoc, PeerDoc, ReplacedDoc,
    StatusDoc, StoreStatusDoc, UpdateDoc, ValueDoc, VersionDoc,
};

pub(super) fn print_ticket(
    output: &mut Output,
    ticket: &str,
    node: &str,
    is_local: bool,
) -> io::Result<()> {
    if is_local {
        output.print_note(
            "this ticket works only on this machine: the node has no address that other machines \
             can reach; set one with `quorate up --advertise HOST`",
        )?;
    }
    if output.is_terminal() {
        let node = short(node);
        return writeln!(
            output,
            "{node} may join now. On that machine:\n\nquorate join {ticket}\n"
        );
    }
    writeln!(output, "{ticket}")
}

/// Prints the result of removing a node from the mesh.
pub(super) fn removed(
    output: &mut Output,
    node: &str,
    already: bool,
    votes: bool,
) -> io::Result<()> {
    let node = short(node);
    match already {
        false => writeln!(output, "removed {node}: its future writes are ignored")?,
        true => writeln!(output, "{node} was already removed")?,
    }
    if votes {
        output.print_note(&format!(
            "the node is still a cluster voter but is now unreachable: run `quorate cluster remove {node}`"
        ))?;
    }
    Ok(())
}

impl Show for ImportedDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let verb = if self.dry_run { "would import" } else { "imported" };
        let entries = if self.entries == 1 { "entry" } else { "entries" };
        let unchanged = match self.unchanged {
            0 => String::new(),
            n => format!("; {n} unchanged"),
        };
        writeln!(output, "{verb} {} {entries}{unchanged}", self.entries)?;
        if self.repeated > 0 {
            let rows = if self.repeated == 1 { "row has" } else { "rows have" };
            output.print_note(&format!(
                "{} {rows} the same key as an earlier row, and the last one wins. Use `--key \
                 FIELD` to choose a unique field",
                self.repeated
            ))?;
        }
        Ok(())
    }
}

/// Prints a key's raw value, and a note on stderr if the key has a conflict.
pub(super) fn print_raw_value(output: &mut Output, item: &ItemDoc) -> io::Result<()> {
    match &item.value {
        ValueDoc::Register(bytes) => output.value(&bytes.0)?,
        ValueDoc::Counter(number) => writeln!(output, "{number}")?,
        ValueDoc::Set(members) => {
            for member in members {
                output.write_all(&member.0)?;
                writeln!(output)?;
            }
        }
    }
    if item.conflict {
        let key = String::from_utf8_lossy(&item.key.0);
        let message = format!("conflict: `{key}` has concurrent writes; see `quorate heads {key}`");
        output.print_note(&message)?;
    }
    Ok(())
}

impl Show for VersionDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let when = utc(self.written_ms);
        let mark = match (self.head, self.counts) {
            (_, false) => "  (no effect)",
            (true, true) if output.shows() != OutputKind::Heads => "  (current)",
            (true, true) if output.shown() == 1 => "  (winner)",
            _ => "",
        };
        let what = self.value.as_ref().map_or_default(value);
        let (author, change) = (short(&self.author), &self.change);
        writeln!(output, "{when}  {author}#{:<6} {change:<10} {what}{mark}", self.seq)
    }
}

impl Show for UpdateDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let (mark, item) = match self {
            UpdateDoc::Now(item) => (' ', item),
            UpdateDoc::Changed(item) => ('*', item),
            UpdateDoc::Live => return writeln!(output, "-- live changes follow --"),
            UpdateDoc::Deleted { key } => return writeln!(output, "- {}", line(key)),
            UpdateDoc::Lagged => {
                return writeln!(
                    output,
                    "-- the watch fell behind and changes were dropped; the current state follows --"
                );
            }
        };
        let conflict = if item.conflict { "  (conflict)" } else { "" };
        let key = line(&item.key);
        writeln!(output, "{mark} {key:<KEY_COLUMN$} {}{conflict}", value(&item.value))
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

impl Show for StatusDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let backup = self.backup.as_ref().map(super::backup::status_line);
        let mut rows: Vec<(&str, String)> = Vec::new();
        let has_overview = self.health.as_ref().is_some_and(|it| !it.nodes.is_empty());
        if let Some(health) = self.health.as_ref().filter(|_| !has_overview) {
            health.show(output)?;
        } else if let Some(health) = &self.health {
            super::health::overview(output, health, backup.as_deref())?;
            // The details would scroll the problems off the screen.
            if output.is_terminal() && !health.problems.is_empty() {
                return writeln!(output, "To see this node's details too, append `| more`.");
            }
        }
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
            row("reads", awaits(&self.awaits));
        }
        if let Some(at_ms) = self.passed_over_ms {
            let when = utc(at_ms);
            row(
                "",
                format!("was offline when the other members pruned at {when}, and was skipped"),
            );
        }
        let replaced = self.replaced.filter(|replaced| replaced.entries > 0);
        let replaced = replaced.map(|ReplacedDoc { entries, bytes, .. }| {
            format!("; {entries} are superseded ({}) and can be pruned", size(bytes))
        });
        self.key.iter().for_each(|key| row("key", super::key::summary(key)));
        row("entries", self.entries.to_string() + &replaced.unwrap_or_default());
        self.long_values.iter().for_each(|long| row("blobs", long_values(long)));
        self.proof_tree.iter().for_each(|tree| row("proofs", proof_tree(tree)));
        self.mounts.iter().for_each(|point| row("mounted", point.escape_debug().to_string()));
        let active = self.members.iter().filter(|member| member.state == "active").count();
        let removed = match self.members.iter().filter(|it| it.state == "removed").count() {
            0 => String::new(),
            count => format!(", {count} removed"),
        };
        row("members", format!("{active} active, {} connected{removed}", self.links));
        // The overview has the nodes, and says more about each.
        for member in self.members.iter().filter(|_| !has_overview) {
            let (node, state, entries) = (column(&member.node), &member.state, member.entries);
            let me = if member.node == self.node { "  (this node)" } else { "" };
            row("", format!("{node}  {state:<8} {entries:>8} entries{me}"));
        }
        for (n, store) in self.stores.iter().enumerate() {
            row(if n == 0 { "stores" } else { "" }, secondary_store(store));
        }
        backup.into_iter().filter(|_| !has_overview).for_each(|line| row("backup", line));
        self.scrub.iter().for_each(|it| row("scrub", quorate_control::scrub::summary(it)));
        if let Some(limit) = self.flight_recorder_bytes.map(size) {
            row("recorder", format!("keeps up to {limit}: `quorate debug capture` saves it"));
        }
        self.traces.iter().for_each(|it| row("traces", quorate_control::traces::describe(it)));
        anomalies(self, &mut row);
        row("traffic", format!("{} in, {} out", size(self.bytes_in), size(self.bytes_out)));
        self.deduplication.iter().filter_map(hit_rates).for_each(|text| row("duplicates", text));
        rows.iter().try_for_each(|(name, text)| writeln!(output, "{name:<13}{text}"))
    }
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
    let writes = match (status.writable || status.standing != "active", status.suspect) {
        _ if status.reaches_nobody => ", but another member reports that it was removed",
        // The `writes` row gives the reason.
        _ if status.write_refusal.is_some() && !status.suspect => "",
        (true, _) => "",
        (false, true) => ", refuses writes: the data directory looks like an old copy",
        (false, false) => ", fetching its own latest entry from peers",
    };
    format!("{}{writes}", status.standing)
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

impl Show for PeerDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        if output.shown() == 1 {
            writeln!(
                output,
                "{}  {:<12}{:<22}{:>8} {:>9}  {:<9}{:>9} {:>9}{:>6}",
                column("node"),
                "state",
                "address",
                "rtt",
                "clock",
                "last sync",
                "in",
                "out",
                "bulk"
            )?;
        }
        let rtt = self.rtt_us.map_or("-".into(), |us| format!("{:.1} ms", us as f64 / 1e3));
        let clock = self.clock_offset_ms.map_or("-".into(), |ms| format!("{ms:+} ms"));
        let (all, bulk) = (self.carried.all(), self.carried.bulk);
        let pages = (bulk.bytes_in + bulk.bytes_out) * 100;
        let bulk = pages.checked_div(all.bytes_in + all.bytes_out);
        writeln!(
            output,
            "{}  {:<12}{:<22}{rtt:>8} {clock:>9}  {:<9}{:>9} {:>9}{:>6}",
            column(&self.node),
            NodeState::of("", Some(&self.state), false).as_str(),
            // A secondary store's address has a `/ROOM` suffix after the port.
            self.address.as_deref().and_then(|address| address.split('/').next()).unwrap_or("-"),
            self.last_sync.as_deref().unwrap_or("-"),
            size(all.bytes_in),
            size(all.bytes_out),
            bulk.map_or("-".into(), |percent| format!("{percent} %")),
        )?;
        if let dropped @ 1.. = all.dropped {
            let messages = if dropped == 1 { "message" } else { "messages" };
            writeln!(output, "{}  {dropped} outgoing {messages} dropped", column(""))?;
        }
        if let Some(relay) = &self.relay {
            writeln!(output, "{}  relayed by {}", column(""), short(relay))?;
        }
        self.remarks().iter().try_for_each(|remark| writeln!(output, "{}  {remark}", column("")))
    }
}

impl Show for CheckDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let mark = match (self.ok, self.warning) {
            (false, _) => "!!",
            (true, true) => "??",
            (true, false) => "ok",
        };
        writeln!(output, "{mark}  {:<12}{}", self.check, self.finding)
    }
}

/// Describes which mirrors reads are waiting for.
pub(super) fn awaits(mirrors: &[String]) -> String {
    let mirrors: Vec<&str> = mirrors.iter().map(|mirror| short(mirror)).collect();
    let (mirrors, most_s) = (mirrors.join(" or "), CATCH_UP_WAIT_MAX_MS / 1_000);
    format!("wait for a sync with the mirror {mirrors}, for at most {most_s} s")
}

/// Formats a value on one line.
fn value(value: &ValueDoc) -> String {
    match value {
        ValueDoc::Register(bytes) => lines::register(&bytes.0).into_owned(),
        ValueDoc::Counter(number) => number.to_string(),
        ValueDoc::Set(members) => {
            let members: Vec<String> = members.iter().map(line).collect();
            format!("{{{}}}", members.join(", "))
        }
    }
}
