//! The page's sections, one function for each. The same section elements are always rendered in the
//! same order, even when empty, so that the script can replace each one in place.

use quorate_core::reference::Reference;
use quorate_runtime_tokio::node::read::{Item, Value, VersionChange};

use super::apps;
use super::html::{Html, grouped, short};
use super::nodes::{nodes, recorder};
use super::scrub::scrub;
use super::view::{Conflict, KeyListing, View};
use quorate_bulk::lines::size;
use quorate_control::date::utc;
use quorate_control::mirror::stores::{describe_blobs, describe_bucket};
use quorate_control::protocol::cluster::SeatDoc;
use quorate_control::protocol::health::Verdict;
use quorate_control::protocol::mirror::{MirrorDoc, MirroredBlobsDoc, SideDoc};
use quorate_control::protocol::rollout::{ProposalDoc, RolloutDoc};
use quorate_control::protocol::{CheckDoc, StatusDoc};

/// Maximum number of characters of a value that are displayed.
const SHOWN_CHARS: usize = 80;
/// Maximum size, in bytes, of a conflicting value that can be chosen on the page. Larger values
/// require `quorate put`.
const MAX_CHOICE_BYTES: usize = 4_096;

/// Renders all sections. Returns the page title and the HTML.
pub(super) fn all(view: &View) -> (String, String) {
    let mut html = Html::default();
    let title =
        health_summary(&mut html, &view.checks, view.total_conflicts(), &quorum_warning(view));
    apps::applications(&mut html, view);
    apps::timeline(&mut html, view);
    nodes(&mut html, view);
    stores(&mut html, view);
    conflicts(&mut html, view);
    keys(&mut html, &view.keys);
    if view.writes {
        put(&mut html, &view.store);
    }
    registry(&mut html, view);
    names(&mut html, view);
    rollouts(&mut html, view);
    mirrors(&mut html, view);
    backups(&mut html, view);
    scrub(&mut html, view);
    node_key(&mut html, view);
    audit(&mut html, view);
    recorder(&mut html, view);
    (title, html.into_string())
}

/// Renders the health summary: either that the node is healthy, or the failing checks with
/// suggested commands. Returns the page title.
fn health_summary(html: &mut Html, checks: &[CheckDoc], conflicts: usize, near: &str) -> String {
    let mut wrong = checks.iter().filter(|check| !check.ok);
    let count = wrong.clone().count();
    let warnings: Vec<&CheckDoc> = checks.iter().filter(|check| check.warning).collect();
    let title = match count {
        0 if warnings.is_empty() => "All checks pass".to_owned(),
        0 => "Degraded".to_owned(),
        1 => "1 check is failing".to_owned(),
        _ => format!("{count} checks are failing"),
    };
    html.raw("<section id=\"well\" data-title=\"").text(&title);
    match wrong.next() {
        None => {
            let class = if Verdict::of(checks) == Verdict::Healthy { "good" } else { "degraded" };
            html.raw("\" class=\"").raw(class).raw("\"><h1>").text(&title).raw(".</h1>");
        }
        Some(first) => {
            html.raw("\" class=\"bad\"><h1>");
            finding(html, first);
            html.raw("</h1>");
        }
    }
    if count > 1 {
        html.raw("<ul>");
        for check in wrong {
            html.raw("<li>");
            finding(html, check);
            html.raw("</li>");
        }
        html.raw("</ul>");
    }
    for warning in warnings {
        html.raw("<p>");
        finding(html, warning);
        html.raw("</p>");
    }
    if !near.is_empty() {
        html.raw("<p>").text(near).raw(" <code>quorate cluster status</code></p>");
    }
    match conflicts {
        0 => {}
        1 => {
            html.raw("<p><a href=\"#conflicts\">1 key has conflicting values</a> to resolve.</p>");
        }
        _ => {
            html.raw("<p><a href=\"#conflicts\">").text(grouped(conflicts as u64));
            html.raw(" keys have conflicting values</a> to resolve.</p>");
        }
    }
    html.raw("<details id=\"checks\"><summary>All checks</summary><dl>");
    for check in checks {
        let mark = if check.ok { "<dt>" } else { "<dt class=\"bad\">" };
        html.raw(mark).text(&check.check).raw("</dt><dd>").sentence(&check.finding).raw("</dd>");
    }
    html.raw("</dl></details></section>");
    title
}

/// Returns a warning if a voter is unreachable and losing one more would lose the quorum. Otherwise
/// returns an empty string.
fn quorum_warning(view: &View) -> String {
    let members = view.cluster.iter().flat_map(|cluster| &cluster.members);
    let voters = || members.clone().filter(|member| member.seat != SeatDoc::Learner);
    let away: Vec<String> = voters()
        .filter(|voter| !voter.reachable)
        .map(|voter| view.node_label(&voter.node))
        .collect();
    let (voters, reached) = (voters().count(), voters().count() - away.len());
    if away.is_empty() || reached <= voters / 2 || reached - 1 > voters / 2 {
        return String::new();
    }
    format!(
        "The cluster loses its quorum if one more voter fails. Unreachable: {}.",
        away.join(", ")
    )
}

/// Renders a check's finding, with a suggested command.
fn finding(html: &mut Html, CheckDoc { check, finding, .. }: &CheckDoc) {
    let mut letters = check.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    html.text(first.map(String::from).unwrap_or_default()).text(letters.as_str()).raw(": ");
    html.sentence(finding);
    let helps = match check.as_str() {
        _ if finding.contains("quorate ") => "",
        "log" | "waiting" => "quorate sync",
        "peers" | "clock" => "quorate peers",
        "apps" => "quorate app status",
        "rollout" => "quorate rollout status",
        "mirrors" => "quorate mirror list",
        "room" => "quorate gc plan",
        _ => "quorate status",
    };
    if !helps.is_empty() {
        html.raw(" – <code>").text(helps).raw("</code>");
    }
}

fn stores(html: &mut Html, view: &View) {
    let StatusDoc { store, entries, orphans, gaps, sealing, .. } = &view.status;
    html.raw("<section id=\"stores\"><h2>Stores</h2><div class=\"scroll\"><table><thead><tr>")
        .raw("<th scope=\"col\">Store</th><th scope=\"col\" class=\"number\">Entries</th>")
        .raw("<th scope=\"col\" class=\"number\">Conflicts</th>")
        .raw("<th scope=\"col\" class=\"number\">Waiting</th></tr></thead><tbody>")
        .raw("<tr><th scope=\"row\">")
        .text(&view.store)
        .raw(" <small>");
    let id = store.as_deref().unwrap_or("not received yet");
    html.text(short(id)).raw("</small>");
    if let Some(sealing) = sealing {
        html.raw(" <small>encrypted");
        if sealing.sealed > 0 {
            html.text(format_args!(
                ", {} entries cannot be decrypted on this node",
                grouped(sealing.sealed)
            ));
        }
        html.raw("</small>");
    }
    html.raw("</th><td class=\"number\">").text(grouped(*entries));
    html.raw("</td><td class=\"number\">").text(grouped(view.conflict_count as u64));
    html.raw("</td><td class=\"number\">").text(grouped(orphans.waiting));
    if *gaps > 0 {
        html.raw(" <small>for ").text(gaps).raw(" gaps</small>");
    }
    html.raw("</td></tr>");
    for (store, undecided) in &view.secondary_stores {
        // Store names contain no characters that need URL encoding.
        html.raw("<tr><th scope=\"row\"><a href=\"./stores/").text(&store.name).raw("\">");
        html.text(&store.name).raw("</a> <small>").text(short(&store.store));
        html.raw("</small></th><td class=\"number\">");
        html.text(store.entries.map_or_else(|| "not open on this node yet".to_owned(), grouped));
        html.raw("</td><td class=\"number\">").text(grouped(*undecided as u64));
        html.raw("</td><td></td></tr>");
    }
    html.raw("</tbody></table></div>");
    for point in &view.status.mounts {
        html.raw("<p>Mounted on <code>").text(point).raw("</code>.</p>");
    }
    if let Some(tree) = &view.status.proof_tree {
        html.raw("<p>Merkle root <code>").text(short(&tree.root)).raw("</code>: ");
        html.text(grouped(tree.keys)).raw(" keys, ").text(size(tree.memory_bytes)).raw(", ");
        html.text(tree.published).raw(" published signatures.");
        html.raw(if tree.current { "</p>" } else { " The store has changed since.</p>" });
    }
    html.raw("</section>");
}

fn conflicts(html: &mut Html, view: &View) {
    let (count, listed) = (view.total_conflicts(), &view.conflicts);
    html.raw("<section id=\"conflicts\">");
    if !listed.is_empty() {
        html.raw("<h2 tabindex=\"-1\">Conflicts</h2><p>These keys were written concurrently on different nodes. ")
            .raw("No value is lost: reads return the first value until you choose one to keep.</p>");
        for (n, conflict) in listed.iter().enumerate() {
            choice(html, n, conflict, view);
        }
    }
    if count > listed.len() {
        let more = grouped((count - listed.len()) as u64);
        html.raw("<p class=\"quiet\">")
            .text(more)
            .raw(" more will be shown once these are resolved.</p>");
    }
    html.raw("</section>");
}

/// Renders the conflicting values of one key, each with a button that keeps it.
fn choice(html: &mut Html, n: usize, conflict: &Conflict, view: &View) {
    let (Conflict { store, key, tag, heads }, writes) = (conflict, view.writes);
    html.raw("<h3 id=\"conflict-").text(n).raw("\"><bdi>").text(display_bytes(key)).raw("</bdi>");
    if *store != view.store {
        html.raw(" <small>in ").text(store).raw("</small>");
    }
    html.raw("</h3>");
    html.raw("<ul class=\"choices\" aria-labelledby=\"conflict-").text(n).raw("\">");
    for (index, head) in heads.iter().enumerate() {
        let (value, bytes) = match &head.change {
            VersionChange::Put(bytes) => (display_bytes(bytes), Some(bytes)),
            VersionChange::Add(number) => (format!("{number} added"), None),
            _ => continue,
        };
        html.raw("<li><div><bdi class=\"value\">").text(clipped(&value)).raw("</bdi><small>");
        html.raw(if index == 0 { "current value, " } else { "" });
        html.text(view.node_label(&head.author.to_string()))
            .raw(", ")
            .text(&utc(head.written.0)[..19]);
        html.raw(" UTC</small></div>");
        match bytes.filter(|bytes| writes && bytes.len() <= MAX_CHOICE_BYTES) {
            Some(bytes) => {
                html.raw("<form data-put><input type=\"hidden\" name=\"store\" value=\"")
                    .text(store);
                html.raw("\"><input type=\"hidden\" name=\"key_hex\" value=\"");
                html.text(hex(key)).raw("\"><input type=\"hidden\" name=\"value_hex\" value=\"");
                html.text(hex(bytes)).raw("\"><input type=\"hidden\" name=\"tag\" value=\"");
                html.text(tag).raw("\"><button class=\"plain\">Keep<span class=\"spoken\"> ");
                html.text(clipped(&value)).raw("</span></button><output></output></form>");
            }
            None if writes => {
                html.raw("<code>quorate put</code>");
            }
            None => {}
        }
        html.raw("</li>");
    }
    html.raw("</ul>");
}

fn keys(html: &mut Html, KeyListing { prefix, items, more }: &KeyListing) {
    html.raw("<section id=\"keys\"><h2>Keys</h2><form class=\"line\" role=\"search\">")
        .raw("<label for=\"prefix\">Prefix</label>")
        .raw("<input id=\"prefix\" name=\"prefix\" autocomplete=\"off\" autocapitalize=\"off\" ")
        .raw("spellcheck=\"false\" value=\"");
    html.text(String::from_utf8_lossy(prefix))
        .raw("\"><button class=\"plain\">Filter</button></form>");
    if items.is_empty() {
        html.raw("<p class=\"quiet\">No keys found. Write one with <code>quorate put greeting hello</code></p></section>");
        return;
    }
    html.raw("<div class=\"scroll\"><table class=\"keys\"><thead><tr><th scope=\"col\">Key</th>")
        .raw("<th scope=\"col\">Value</th></tr></thead><tbody>");
    for Item { key, value, conflict } in items {
        html.raw("<tr><th scope=\"row\"><bdi>").text(clipped(&display_bytes(key)));
        html.raw("</bdi></th><td><bdi>").text(clipped(&display_value(value))).raw("</bdi>");
        if *conflict {
            html.raw(" <a href=\"#conflicts\">conflict</a>");
        }
        html.raw("</td></tr>");
    }
    html.raw("</tbody></table></div>");
    if let Some(last) = items.last().filter(|_| *more) {
        html.raw("<p><a href=\"?prefix_hex=").text(hex(prefix)).raw("&amp;after_hex=");
        html.text(hex(&last.key)).raw("#keys\">More keys</a></p>");
    }
    html.raw("</section>");
}

/// Renders the form that writes a value. Its HTML never changes, so a refresh does not discard
/// partly typed input.
fn put(html: &mut Html, store: &str) {
    html.raw("<section id=\"put\"><h2>Put a value</h2><form data-put class=\"fields\">");
    html.raw("<input type=\"hidden\" name=\"store\" value=\"").text(store).raw("\">")
        .raw("<label for=\"key\">Key</label><input id=\"key\" name=\"key\" required autocomplete=\"off\" ")
        .raw("autocapitalize=\"off\" spellcheck=\"false\">")
        .raw("<label for=\"value\">Value</label><textarea id=\"value\" name=\"value\" rows=\"2\" ")
        .raw("spellcheck=\"false\"></textarea><div><button>Put</button><output></output></div></form>")
        .raw("<p class=\"without-script quiet\">Without JavaScript, use <code>quorate put KEY VALUE</code></p>")
        .raw("</section>");
}

fn registry(html: &mut Html, view: &View) {
    if let Some((cluster, external)) =
        view.cluster.as_ref().and_then(|it| Some((it, it.external.as_ref()?)))
    {
        html.raw("<section id=\"registry\"><h2>Registry</h2><p>")
            .text(grouped(cluster.keys))
            .raw(" keys, ")
            .text(size(cluster.bytes));
        html.raw(", in etcd at <code>").text(&external.url).raw("</code>.</p></section>");
    }
    let Some((cluster, usage)) = view.cluster.as_ref().and_then(|it| Some((it, it.usage?))) else {
        return;
    };
    html.raw("<section id=\"registry\"><h2>Registry</h2><p>")
        .text(grouped(cluster.keys))
        .raw(" keys, ");
    html.text(size(cluster.bytes))
        .raw(" of ")
        .text(size(usage.quota_bytes))
        .raw(". The history takes ");
    html.text(size(usage.history_bytes))
        .raw(", from revision ")
        .text(cluster.oldest_revision)
        .raw(".</p>");
    if let Some(etcd) = &cluster.etcd {
        html.raw("<p>etcd clients: <code>").text(&etcd.url).raw("</code>; connections: ");
        html.text(grouped(etcd.connections)).raw(", watches: ").text(grouped(etcd.watches));
        if let Some(users) = etcd.users {
            html.raw(", users: ").text(grouped(users));
        }
        if let Some(problem) = &etcd.problem {
            html.raw("; ").text(problem);
        }
        html.raw("</p>");
    }
    html.raw("</section>");
}

fn names(html: &mut Html, view: &View) {
    html.raw("<section id=\"names\"><h2>Locks and leaders</h2>");
    if view.cluster.as_ref().is_some_and(|it| it.health == "leaderless") {
        html.raw(
            "<p class=\"quiet\">The registry is unavailable, so this list may be outdated.</p>",
        );
    }
    if view.cluster.is_none() {
        html.raw("<p class=\"quiet\">Locks and leader elections require a cluster. <code>quorate cluster status</code> shows how to join or create one</p>");
    } else if view.names.is_empty() {
        html.raw(
            "<p class=\"quiet\">No locks are held. Acquire one with <code>quorate lock NAME -- COMMAND</code></p>",
        );
    } else {
        html.raw("<div class=\"scroll\"><table><thead><tr><th scope=\"col\">Name</th>")
            .raw("<th scope=\"col\">Holder</th><th scope=\"col\" class=\"number\">Fencing token</th>")
            .raw("</tr></thead><tbody>");
        for name in &view.names {
            html.raw("<tr><th scope=\"row\"><bdi>").text(clipped(&display_bytes(&name.name)));
            html.raw("</bdi></th><td>");
            match &name.holder {
                Some(holder) => {
                    html.text(view.node_label(&holder.node.to_string()));
                    if !holder.value.is_empty() {
                        html.raw(" <small><bdi>").text(clipped(&display_bytes(&holder.value)));
                        html.raw("</bdi></small>");
                    }
                    if holder.stepping_down.is_some() {
                        html.raw(" <small>step-down requested</small>");
                    }
                    html.raw("</td><td class=\"number\">").text(holder.token);
                }
                None => {
                    html.raw("none</td><td>");
                }
            }
            html.raw("</td></tr>");
        }
        html.raw("</tbody></table></div>");
    }
    html.raw("</section>");
}

fn rollouts(html: &mut Html, view: &View) {
    html.raw("<section id=\"rollouts\"><h2>Rollouts</h2>");
    match view.rollout.as_ref() {
        None => {
            html.raw(
                "<p class=\"quiet\">This node does not participate in rollouts. Enable them with \
                 <code>quorate up --rollout CONFIG</code></p>",
            );
        }
        Some(status) if status.proposals.is_empty() => {
            html.raw("<p class=\"quiet\">No release has been signed yet.</p>");
        }
        Some(status) => {
            html.raw("<div class=\"scroll\"><table><thead><tr><th scope=\"col\">Release</th>")
                .raw("<th scope=\"col\">Votes</th><th scope=\"col\">On this node</th></tr></thead><tbody>");
            for proposal in status.proposals.iter().rev() {
                release(html, view, status, proposal);
            }
            html.raw("</tbody></table></div>");
        }
    }
    html.raw("</section>");
}

fn release(html: &mut Html, view: &View, status: &RolloutDoc, proposal: &ProposalDoc) {
    html.raw("<tr><th scope=\"row\">").text(&proposal.action).raw(" ").text(&proposal.version);
    html.raw("</th><td>").text(proposal.signed_by.len()).raw(" of ").text(status.quorum);
    html.raw(" required <small>");
    for (n, signer) in proposal.signed_by.iter().enumerate() {
        html.raw(if n > 0 { ", " } else { "" });
        match view.aliases.get(signer) {
            Some(name) => html.text(name),
            None => html.text(short(signer)),
        };
    }
    html.raw("</small></td><td>");
    let label = match &proposal.outcome {
        Some(run) => run.outcome.replace('_', " "),
        None if proposal.inadmissible.is_some() => "cannot run".to_owned(),
        None if proposal.halted => "halted: too many nodes have failed".to_owned(),
        None if !proposal.has_quorum => "waiting for votes".to_owned(),
        None if status.held => "paused".to_owned(),
        None => "in progress".to_owned(),
    };
    html.text(label);
    let why = proposal.outcome.as_ref().map(|run| &run.reason).filter(|why| !why.is_empty());
    if let Some(why) = why.or(proposal.inadmissible.as_ref()) {
        html.raw(" <small>").text(clipped(why)).raw("</small>");
    }
    html.raw("</td></tr>");
}

fn audit(html: &mut Html, view: &View) {
    html.raw("<section id=\"audit\">");
    if view.audit.is_empty() {
        html.raw("</section>");
        return;
    }
    html.raw("<h2>Audit log</h2><ol class=\"moves\">");
    for record in view.audit.iter().rev() {
        let time = utc(record.at_ms);
        html.raw("<li><time datetime=\"").text(&time).raw("\">");
        html.text(time.split('.').next().unwrap_or_default()).raw(" UTC</time><span><b>");
        let words = record.subject.split(' ');
        let subject =
            words.map(|it| if it.len() == 64 { view.node_name(it) } else { it.to_owned() });
        html.text(&record.action).raw("</b> ").text(Vec::from_iter(subject).join(" "));
        html.raw(" <small>by ").text(&record.actor).raw(" on ").text(view.node_name(&record.node));
        html.raw(": ").text(&record.outcome).raw("</small></span></li>");
    }
    html.raw("</ol><p>Earlier records: <code>quorate audit</code></p></section>");
}

fn backups(html: &mut Html, view: &View) {
    let Some(status) = &view.status.backup else { return };
    html.raw("<section id=\"backups\"><h2>Backups</h2><p>");
    match &status.last {
        Some(last) => {
            html.raw("Latest: ").text(utc(last.created_ms)).raw(", ").text(size(last.bytes));
            html.raw(", in ").text(&last.location).raw(".");
        }
        None => {
            html.raw("None yet.");
        }
    }
    if let Some(location) = &status.location {
        html.raw(" Scheduled backups go to ").text(location).raw(".");
    }
    html.raw("</p></section>");
}

/// Renders a row for the main store's blobs at a mirror, and one for each secondary store.
fn mirrored_stores(html: &mut Html, side: &SideDoc) {
    let blobs =
        |blobs: Option<MirroredBlobsDoc>| blobs.filter(|it| it.listed > 0).map(describe_blobs);
    let others = side
        .stores
        .iter()
        .map(|it| (&it.name[..], it.problem.clone().or(blobs(it.blobs)), it.entries));
    let main = blobs(side.blobs).map(|blobs| ("main", Some(blobs), None));
    for (name, state, entries) in main.into_iter().chain(others) {
        html.raw("<tr><td class=\"quiet\">store ")
            .text(name)
            .raw("</td><td>")
            .text(state.unwrap_or_default());
        html.raw("</td><td class=\"number wide\">").text(entries.map(grouped).unwrap_or_default());
        html.raw("</td><td></td></tr>");
    }
}

fn node_key(html: &mut Html, view: &View) {
    html.raw("<section id=\"node-key\">");
    if let Some(key) = &view.status.key {
        html.raw("<h2>Node key</h2><p><code>").text(short(&key.key)).raw("</code>, after ");
        html.text(counted(key.rotations, "rotation")).raw(". Protection: ");
        html.text(key.protection.as_deref().unwrap_or("none")).raw(".</p>");
    }
    html.raw("</section>");
}

fn mirrors(html: &mut Html, view: &View) {
    html.raw("<section id=\"mirrors\"><h2>Mirrors</h2>");
    if let Some(MirrorDoc { stores, owners, held_bytes, quota_bytes, .. }) = &view.mirror_status {
        html.raw("<p>Mirroring for others: ").text(counted(*stores, "store")).raw(" from ");
        html.text(counted(*owners, "owner")).raw(", ").text(size(*held_bytes)).raw(" of ");
        html.text(size(*quota_bytes)).raw(".</p>");
    }
    if let Some(bucket) = view.mirror_status.as_ref().and_then(|status| status.bucket.as_ref()) {
        html.raw("<p>Bucket ")
            .text(&bucket.location)
            .raw(": ")
            .text(describe_bucket(bucket))
            .raw(".</p>");
    }
    if view.mirrors.is_empty() {
        html.raw(
            "<p class=\"quiet\">This node uses no mirror. A mirror keeps the store available \
             while its members are offline: ",
        )
        .raw("<code>quorate mirror use</code></p></section>");
        return;
    }
    html.raw("<div class=\"scroll\"><table><thead><tr><th scope=\"col\">Mirror</th>")
        .raw("<th scope=\"col\">Status</th><th scope=\"col\" class=\"number wide\">Entries</th>")
        .raw("<th scope=\"col\">Lease expires</th></tr></thead><tbody>");
    for side in &view.mirrors {
        html.raw("<tr><th scope=\"row\">").text(view.node_label(&side.mirror)).raw("</th><td>");
        let (mark, label) = match side {
            SideDoc { lost: Some(why), .. } | SideDoc { refusal: Some(why), .. } => {
                ("<span class=\"bad\">", why.as_str())
            }
            SideDoc { linked: true, .. } => ("<span class=\"good\">", "connected"),
            _ => ("<span class=\"away\">", "disconnected"),
        };
        html.raw(mark).text(label).raw("</span></td><td class=\"number wide\">");
        html.text(side.entries.map(grouped).unwrap_or_default()).raw("</td><td>");
        if let (Some(said_ms), Some(lease_ms)) = (side.said_ms, side.lease_ms) {
            html.text(&utc(said_ms.saturating_add(lease_ms))[..10]);
        }
        html.raw("</td></tr>");
        mirrored_stores(html, side);
    }
    html.raw("</tbody></table></div></section>");
}

fn counted(number: u64, what: &str) -> String {
    let end = if number == 1 { "" } else { "s" };
    format!("{} {what}{end}", grouped(number))
}

fn display_value(value: &Value) -> String {
    match value {
        Value::Register(bytes) => display_bytes(bytes),
        Value::Counter(number) => number.to_string(),
        Value::Set(members) => {
            // Further members would be clipped anyway.
            let members = members.iter().take(SHOWN_CHARS).map(|member| display_bytes(member));
            members.collect::<Vec<String>>().join(", ")
        }
    }
}

/// Formats bytes as text, escaping them if they are not UTF-8. Only the part that can be displayed
/// is decoded.
fn display_bytes(bytes: &[u8]) -> String {
    // Show only the size of a blob: it is stored outside the record log and may be very large.
    if let Some(long) = Reference::read(bytes) {
        return format!("({})", size(long.bytes));
    }
    let most = bytes.get(..4 * (SHOWN_CHARS + 1)).unwrap_or(bytes);
    match std::str::from_utf8(most) {
        Ok(text) => text.to_owned(),
        // The truncation split a multi-byte character.
        Err(error) if error.error_len().is_none() && most.len() < bytes.len() => {
            String::from_utf8_lossy(&most[..error.valid_up_to()]).into_owned()
        }
        Err(_) => most.escape_ascii().to_string(),
    }
}

fn clipped(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_binary_values_are_displayed() {
        assert_eq!(display_bytes(b"\xff<"), "\\xff<");
        let long = "ü".repeat(1_000);
        assert_eq!(clipped(&display_bytes(long.as_bytes())).chars().count(), SHOWN_CHARS + 1);
        assert_eq!(grouped(1_234_567), "1\u{202f}234\u{202f}567");
        assert_eq!(grouped(12), "12");
    }

    #[test]
    fn the_summary_names_the_failing_check_and_a_command() {
        let check = |name: &str, ok, finding: &str| CheckDoc::new(name, ok, finding);
        let summarize = |checks: &[CheckDoc]| {
            let mut html = Html::default();
            let title = health_summary(&mut html, checks, 0, "");
            let html = html.into_string();
            let (_, rest) = html.split_once("<h1>").unwrap();
            (title, rest.split_once("</h1>").unwrap().0.to_owned())
        };
        assert_eq!(summarize(&[check("log", true, "sound")]).1, "All checks pass.");
        let (title, sentence) =
            summarize(&[check("peers", false, "0 of 2"), check("log", false, "x")]);
        assert_eq!(sentence, "Peers: 0 of 2 – <code>quorate peers</code>");
        assert_eq!(title, "2 checks are failing");
    }
}
