//! The page's table of nodes: the members of the mesh, and the status of each as seen from this
//! node. Also this node's flight recorder.

use std::collections::BTreeMap;

use super::html::{Html, grouped, short};
use super::view::View;
use quorate_bulk::lines::size;
use quorate_control::protocol::cluster::{SeatDoc, SeatedDoc};
use quorate_control::protocol::health::NodeState;
use quorate_control::protocol::{ClassDoc, MemberDoc, PeerDoc};
use quorate_runtime_tokio::node::stores::FIRST;

/// Maximum number of other nodes shown on the page. `quorate status` lists all of them.
const MAX_NODES: usize = 200;
/// Maximum number of applications named in a node's row.
const MAX_NAMED_APPS: usize = 3;

/// The available data about one node.
#[derive(Default)]
struct NodeRow<'a> {
    member: Option<&'a MemberDoc>,
    peer: Option<&'a PeerDoc>,
    seated: Option<&'a SeatedDoc>,
}

impl NodeRow<'_> {
    fn state(&self, view: &View) -> NodeState {
        let membership = self.member.map_or("active", |member| member.state.as_str());
        match NodeState::of(membership, self.peer.map(|it| &*it.state), view.status.large) {
            NodeState::Up if self.seated.is_some_and(|it| !it.reachable) => NodeState::Unreachable,
            state => state,
        }
    }
}

/// Writes the table of nodes: this node first, then those that it cannot reach.
pub(super) fn nodes(html: &mut Html, view: &View) {
    let me = &view.status.node;
    let mut all: BTreeMap<&str, NodeRow<'_>> = BTreeMap::new();
    for member in &view.status.members {
        all.entry(&member.node).or_default().member = Some(member);
    }
    for peer in &view.peers {
        let name = if peer.node.is_empty() { peer.address.as_deref() } else { Some(&*peer.node) };
        all.entry(name.unwrap_or_default()).or_default().peer = Some(peer);
    }
    for seated in view.cluster.iter().flat_map(|cluster| &cluster.members) {
        all.entry(&seated.node).or_default().seated = Some(seated);
    }
    let mine = all.remove(me.as_str()).unwrap_or_default();
    html.raw("<section id=\"nodes\"><h2>Nodes</h2><div class=\"scroll\"><table><thead><tr>")
        .raw("<th scope=\"col\">Node</th><th scope=\"col\">Status</th>")
        .raw("<th scope=\"col\" class=\"number\">Round trip</th>")
        .raw("<th scope=\"col\" class=\"number wide\">Clock offset</th>")
        .raw("<th scope=\"col\" class=\"number wide\">Entries</th>")
        .raw("<th scope=\"col\" class=\"number wide\">Received</th>")
        .raw("<th scope=\"col\" class=\"number wide\">Sent</th>")
        .raw("<th scope=\"col\" class=\"wide\">Address</th></tr></thead><tbody>");
    row(html, view, me, &mine);
    // In a large mesh, list the neighbours first. Among thousands of nodes they would otherwise be
    // cut off.
    let mut rows: Vec<_> = all.iter().collect();
    rows.sort_by_key(|(_, info)| (info.state(view) != NodeState::Unreachable, info.peer.is_none()));
    for (node, info) in rows.into_iter().take(MAX_NODES) {
        row(html, view, node, info);
    }
    html.raw("</tbody></table></div>");
    if let Some(more) = all.len().checked_sub(MAX_NODES).filter(|more| *more > 0) {
        html.raw("<p class=\"quiet\">").text(more).raw(" more: <code>quorate status</code></p>");
    }
    traffic(html, &view.peers);
    html.raw("</section>");
}

pub(super) fn recorder(html: &mut Html, view: &View) {
    html.raw("<section id=\"recorder\">");
    // The recorder belongs to the node, which the main store's page describes.
    if view.store == FIRST {
        html.raw("<h2>Flight recorder</h2>");
        match view.status.flight_recorder_bytes {
            Some(limit) => html
                .raw("<p>Recording up to ")
                .text(size(limit))
                .raw(" of recent inputs. Save them with <code>quorate debug capture</code></p>"),
            None => html
                .raw("<p class=\"quiet\">Off. To record recent inputs for replay, start the node ")
                .raw("with <code>quorate up --flight-recorder 64MB</code></p>"),
        };
        if let Some(file) = &view.status.panic_capsule {
            html.raw("<p>A capsule was saved at a failed assertion: <code>quorate sim replay ");
            html.text(file).raw("</code></p>");
        }
    }
    html.raw("</section>");
}

/// Renders the total traffic to and from all peers, by priority class.
fn traffic(html: &mut Html, peers: &[PeerDoc]) {
    let all = |of: fn(&PeerDoc) -> u64| peers.iter().map(of).sum::<u64>();
    let [control, updates, bulk] = [
        all(|peer| both_ways(&peer.carried.control)),
        all(|peer| both_ways(&peer.carried.updates)),
        all(|peer| both_ways(&peer.carried.bulk)),
    ];
    if control + updates + bulk == 0 {
        return;
    }
    let (control, updates, bulk) = (size(control), size(updates), size(bulk));
    html.raw("<p class=\"quiet\">Peer traffic: ").text(control);
    html.raw(" control, ").text(updates).raw(" updates, ").text(bulk).raw(" bulk.");
    let (streams, reused) = (all(|peer| peer.carried.streams), all(|peer| peer.carried.reused));
    if let Some(percent) = (reused * 100).checked_div(streams) {
        html.text(format_args!(" {percent} % of {} streams", grouped(streams)));
        html.raw(" reused an existing connection.");
    }
    if let dropped @ 1.. = all(|peer| peer.carried.all().dropped) {
        html.text(format_args!(" {} messages were dropped.", grouped(dropped)));
    }
    html.raw("</p>");
}

fn both_ways(class: &ClassDoc) -> u64 {
    class.bytes_in + class.bytes_out
}

fn row(html: &mut Html, view: &View, node: &str, info: &NodeRow<'_>) {
    let is_me = node == view.status.node;
    html.raw("<tr><th scope=\"row\">").text(short(node));
    if let Some(name) = view.aliases.get(node) {
        html.raw(" ").text(name);
    }
    if let Some(role) = role(view, node, info) {
        html.raw(" <small>").text(role).raw("</small>");
    }
    html.raw("</th><td>");
    let (mark, label) = match info.state(view) {
        _ if is_me => ("<span class=\"good\">", "this node"),
        state @ NodeState::Up => ("<span class=\"good\">", state.as_str()),
        state @ NodeState::Unreachable => ("<span class=\"bad\">", state.as_str()),
        state @ NodeState::Unknown => ("<span class=\"quiet\">", state.as_str()),
        state => ("<span class=\"gone\">", state.as_str()),
    };
    html.raw(mark).text(label).raw("</span>");
    if let Some(relay) = info.peer.and_then(|peer| peer.relay.as_ref()) {
        html.raw(" <small>via relay ").text(short(relay)).raw("</small>");
    }
    let mut remarks = scheduling(view, node);
    remarks.extend(info.peer.map(PeerDoc::remarks).unwrap_or_default());
    if !remarks.is_empty() {
        html.raw(" <small>").text(remarks.join("; ")).raw("</small>");
    }
    html.raw("</td><td class=\"number\">");
    if let Some(rtt_us) = info.peer.and_then(|peer| peer.rtt_us) {
        html.text(format_args!("{:.1} ms", rtt_us as f64 / 1e3));
    }
    html.raw("</td><td class=\"number wide\">");
    if let Some(offset_ms) = info.peer.and_then(|peer| peer.clock_offset_ms) {
        html.text(format_args!("{offset_ms:+} ms"));
    }
    html.raw("</td><td class=\"number wide\">");
    if let Some(member) = info.member {
        html.text(grouped(member.entries));
    }
    let carried = info.peer.map(|peer| peer.carried.all()).unwrap_or_default();
    for bytes in [carried.bytes_in, carried.bytes_out] {
        html.raw("</td><td class=\"number wide\">");
        if bytes > 0 {
            html.text(size(bytes));
        }
    }
    let mine = view.status.address.as_ref().filter(|_| is_me);
    let address = mine.or(info.peer.and_then(|peer| peer.address.as_ref()));
    // A mirror has one address per store, with a suffix after the port. Show only the host and
    // port.
    let address = address.and_then(|address| address.split('/').next()).unwrap_or_default();
    html.raw("</td><td class=\"wide\">").text(address).raw("</td></tr>");
}

/// Describes which applications a node runs, and whether it takes more.
fn scheduling(view: &View, node: &str) -> Vec<String> {
    let Some(doc) = view.overview.nodes.iter().find(|doc| doc.node == node) else {
        return Vec::new();
    };
    let runs = match doc.apps.len() {
        0 => None,
        1..=MAX_NAMED_APPS => Some(format!("runs {}", doc.apps.join(", "))),
        count => Some(format!("runs {count} applications")),
    };
    let runs = runs.filter(|_| view.overview.is_current);
    doc.restriction().map(str::to_owned).into_iter().chain(runs).collect()
}

/// Returns a node's role, if it is more than a plain member.
fn role(view: &View, node: &str, info: &NodeRow<'_>) -> Option<&'static str> {
    let leads =
        view.cluster.as_ref().is_some_and(|cluster| cluster.leader.as_deref() == Some(node));
    match info.seated.map(|seated| seated.seat) {
        _ if leads => Some("leader"),
        Some(SeatDoc::Voter) => Some("voter"),
        Some(SeatDoc::Witness) => Some("witness"),
        Some(SeatDoc::Learner) if view.cluster.as_ref().is_some_and(|it| it.external.is_some()) => {
            None
        }
        Some(SeatDoc::Learner) => Some("learner"),
        None => info.member.filter(|member| member.state == "mirror").map(|_| "mirror"),
    }
}
