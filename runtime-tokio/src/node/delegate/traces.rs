//! Follows sampled requests through the node's state machine, to the disks of other nodes.
//!
//! The state machine and its formats know nothing about traces. Its messages and records already
//! name each forwarded request, log entry and store entry, so a table maps those names to trace
//! contexts. A message that concerns a traced [`Subject`] is followed in its frame by the context,
//! but only if the peer advertises [`feature::TRACE_CONTEXT`].
//!
//! A context in requests and log entries would need a feature level, and take space on disk. The
//! cost of this table is that no scenario covers it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::{Duration, SystemTime};

use quorate_cluster::cluster::{self, Body};
use quorate_cluster::log::{self, Page, Payload};
use quorate_cluster::registry::Origin;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Input, NodeId, Time};
use quorate_mesh::handshake::{self, feature};
use quorate_node::{Command, Message, Node, Record};
use serde::{Deserialize, Serialize};

use crate::host::observer::Observer;
use crate::net::frame::{Lane, decode, encode};
use crate::trace::{Span, SpanContext, SpanKind, Tracer};

/// Maximum number of items in each table and queue. Work beyond it is traced incompletely.
const MAX_TRACED: usize = 16_384;
/// Maximum number of contexts in the annotation of one message.
const MAX_CONTEXTS_PER_MESSAGE: usize = 1_024;
/// Time for which a context is kept, so that it also reaches a peer that lags.
const RETENTION_MS: u64 = 10_000;

/// Something that all nodes know by the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Subject {
    /// A request to the cluster. These sort first.
    Request(Origin),
    /// An entry of the consensus log. A later leader may reuse the index.
    LogEntry { index: u64, epoch: u64 },
    /// An entry of the store.
    StoreEntry { author: NodeId, seq: u64 },
}

impl Subject {
    /// Reads the name of a store entry from the start of its header.
    fn of_entry(entry: &[u8]) -> Option<Subject> {
        /// Length of the format tag and the store's ID.
        const SKIPPED_BYTES: usize = 4 + 32;
        let (author, rest) = entry.get(SKIPPED_BYTES..)?.split_first_chunk()?;
        let (seq, _) = postcard::take_from_bytes(rest).ok()?;
        Some(Subject::StoreEntry { author: NodeId(*author), seq })
    }
}

#[derive(Debug)]
struct Traced {
    /// The parent of further spans about the subject.
    context: SpanContext,
    /// For a request, the `forward` or `serve` span that lasts until the answer.
    span: Option<Span>,
}

/// The traces that pass through one node.
#[derive(Debug)]
pub(in crate::node) struct Traces {
    tracer: Tracer,
    me: NodeId,
    now: Time,
    /// The connected peers that accept annotations.
    peers: BTreeSet<NodeId>,
    subjects: SortedMap<Subject, Traced>,
    /// The subjects in the order in which they expire.
    expiry: VecDeque<(Time, Subject)>,
    /// The sampled cluster requests of local clients by ticket, each with its current name.
    requests: SortedMap<u64, (SpanContext, Option<Origin>)>,
    /// The highest serial number that has been matched against `requests`.
    last_serial: u64,
    /// The sampled store writes by ticket, and the one that the current step makes.
    writes: SortedMap<u64, SpanContext>,
    writing: Option<SpanContext>,
    /// The log entries that the current step has persisted: journal position, first index, entries.
    appended: Vec<(u64, u64, Page)>,
    /// The leader's spans that end when their log index is applied.
    commits: VecDeque<(u64, Span)>,
    /// The spans that end when their position in the record log or the journal is durable.
    unsynced: [VecDeque<(u64, Span)>; 2],
    leaderless_since: Option<SystemTime>,
}

impl Traces {
    pub(super) fn new(tracer: Tracer) -> Traces {
        Traces {
            tracer,
            me: NodeId([0; 32]),
            now: Time::ZERO,
            peers: BTreeSet::new(),
            subjects: SortedMap::new(),
            expiry: VecDeque::new(),
            requests: SortedMap::new(),
            last_serial: 0,
            writes: SortedMap::new(),
            writing: None,
            appended: Vec::new(),
            commits: VecDeque::new(),
            unsynced: Default::default(),
            leaderless_since: None,
        }
    }

    /// Traces the cluster request with this ticket.
    pub(super) fn on_request(&mut self, ticket: u64, context: SpanContext) {
        if self.requests.len() < MAX_TRACED {
            self.requests.insert(ticket, (context, None));
        }
    }

    /// Traces the store write with this ticket.
    pub(super) fn on_write(&mut self, ticket: u64, context: SpanContext) {
        if self.writes.len() < MAX_TRACED {
            self.writes.insert(ticket, context);
        }
    }

    /// Stops annotating until the next handshake, since the peer may now run another version.
    pub(super) fn on_link_change(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    pub(super) fn on_cluster_event(&mut self, event: &cluster::Event) {
        match event {
            cluster::Event::Answer { ticket, .. } => {
                if let Some((_, Some(origin))) = self.requests.remove(ticket) {
                    self.finish(Subject::Request(origin), None);
                }
            }
            cluster::Event::Stopped(_) => {
                for (_, span) in self.commits.drain(..) {
                    span.error(Some("leadership lost")).end();
                }
            }
            cluster::Event::LeaderChanged(None) => {
                self.leaderless_since.get_or_insert(self.tracer.now());
            }
            cluster::Event::LeaderChanged(Some(ballot)) => {
                if let Some(since) = self.leaderless_since.take()
                    && ballot.node == self.me
                    && let Some(span) = self.tracer.rare_event("elect leader")
                {
                    span.number("quorate.epoch", ballot.number)
                        .end_between(since, self.tracer.now());
                }
            }
            cluster::Event::Joined(_) | cluster::Event::Left(_) => self.leaderless_since = None,
            _ => {}
        }
    }

    fn remember(&mut self, subject: Subject, context: SpanContext, span: Option<Span>) {
        self.subjects.insert(subject, Traced { context, span });
        self.expiry.push_back((self.now.after_ms(RETENTION_MS), subject));
        self.expire();
    }

    fn expire(&mut self) {
        while let Some(&(at, subject)) = self.expiry.front()
            && (at <= self.now || self.expiry.len() > MAX_TRACED)
        {
            self.expiry.pop_front();
            self.finish(subject, Some("no answer observed"));
        }
    }

    fn finish(&mut self, subject: Subject, error: Option<&'static str>) {
        if let Some(Traced { span: Some(span), .. }) = self.subjects.remove(&subject) {
            span.error(error).end();
        }
    }

    fn has_requests(&self) -> bool {
        matches!(self.subjects.first_key_value(), Some((Subject::Request(_), _)))
    }

    /// Adopts the contexts that a peer has sent. An annotation of a later version is ignored.
    fn on_annotation(&mut self, from: NodeId, annotation: &[u8]) {
        let contexts: Vec<(Subject, SpanContext)> = decode(annotation).unwrap_or_default();
        for (subject, parent) in contexts.into_iter().take(MAX_CONTEXTS_PER_MESSAGE) {
            if self.subjects.contains_key(&subject) {
                continue;
            }
            let span = matches!(subject, Subject::Request(_)).then(|| {
                self.tracer.child(parent, "serve").kind(SpanKind::Server).text("quorate.peer", from)
            });
            self.remember(subject, span.as_ref().map_or(parent, Span::context), span);
        }
    }

    /// Learns the names of the local requests. A request that is retried gets a new one.
    fn name_requests(&mut self, cluster: &cluster::Cluster) {
        for (origin, ticket) in cluster.requests_after(self.last_serial) {
            self.last_serial = origin.serial;
            let Some((context, name)) = self.requests.get_mut(&ticket) else { continue };
            let context = *context;
            if let Some(previous) = name.replace(origin) {
                self.finish(Subject::Request(previous), Some("retried"));
            }
            self.remember(Subject::Request(origin), context, None);
        }
    }

    /// Starts a `commit` span for each entry that this node has proposed for a traced request.
    fn trace_proposals(&mut self, from: u64, entries: &Page) {
        for (index, entry) in (from..).zip(entries) {
            let subject = Subject::LogEntry { index, epoch: entry.ballot.number };
            if entry.ballot.node == self.me
                && self.commits.len() < MAX_TRACED
                && let Payload::Data(proposal) = &entry.payload
                && let Ok(((_, origin), _)) = postcard::take_from_bytes::<(u64, Origin)>(proposal)
                && let Some(request) = self.subjects.get(&Subject::Request(origin))
            {
                let span = self.tracer.child(request.context, "commit");
                let span = span.number("quorate.revision", index);
                self.remember(subject, span.context(), None);
                self.commits.push_back((index, span.number("quorate.epoch", entry.ballot.number)));
            }
        }
    }

    /// Returns the contexts of those `entries` that are traced. The first has the index `from`.
    fn of_log_entries(&self, from: u64, entries: &Page) -> Vec<(Subject, SpanContext)> {
        let first = |index| Subject::LogEntry { index, epoch: 0 };
        let range = first(from)..first(from.saturating_add(entries.len() as u64));
        let traced = self.subjects.range(range).filter(|(subject, _)| {
            matches!(subject, Subject::LogEntry { index, epoch }
                if entries[(index - from) as usize].ballot.number == *epoch)
        });
        traced.map(|(subject, traced)| (*subject, traced.context)).collect()
    }

    fn await_sync(&mut self, lane: Lane, position: u64, parent: SpanContext) {
        let unsynced = &mut self.unsynced[lane as usize];
        if unsynced.len() < MAX_TRACED {
            unsynced.push_back((position, self.tracer.child(parent, "persist")));
        }
    }

    /// Starts the `forward` span of a request, unless it is being resent.
    fn forward(&mut self, origin: Origin, to: NodeId) -> Option<(Subject, SpanContext)> {
        let Traced { context, span } = self.subjects.get_mut(&Subject::Request(origin))?;
        let span = span.get_or_insert_with(|| {
            self.tracer.child(*context, "forward").kind(SpanKind::Client).text("quorate.peer", to)
        });
        Some((Subject::Request(origin), span.context()))
    }

    /// Notes that `message` is sent, and returns the contexts that concern it.
    fn on_send(&mut self, to: NodeId, message: &Message) -> Vec<(Subject, SpanContext)> {
        match message {
            Message::Cluster(cluster::Message { body, .. }) => match body {
                Body::Requests { life, requests, .. } if self.has_requests() => {
                    let origins =
                        requests.iter().map(|it| Origin { life: *life, serial: it.serial });
                    origins.filter_map(|origin| self.forward(origin, to)).collect()
                }
                Body::Answers { life, answers, .. } if self.has_requests() => {
                    for cluster::Answer { serial, result } in answers {
                        let subject = Subject::Request(Origin { life: *life, serial: *serial });
                        self.finish(subject, result.is_none().then_some("not the leader"));
                    }
                    Vec::new()
                }
                Body::Log(log::Message::Append { after, entries, .. }) => {
                    self.of_log_entries(after.index.saturating_add(1), entries)
                }
                _ => Vec::new(),
            },
            Message::News(news) => {
                let subjects = news.0.iter().filter_map(|entry| Subject::of_entry(entry));
                subjects.filter_map(|it| Some((it, self.subjects.get(&it)?.context))).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Observer<Node> for Traces {
    fn before_step(&mut self, cx: Cx, input: &Input<Node>, annotation: &[u8]) {
        (self.me, self.now) = (cx.me, cx.now);
        self.expire();
        match input {
            Input::Command(Command::Write { ticket, .. }) => {
                self.writing = self.writes.remove(ticket);
            }
            Input::Link { peer, up: false } => self.on_link_change(*peer),
            Input::Message { from, message: Message::Handshake(message) } => {
                if let handshake::Message::Hello { introduction, .. }
                | handshake::Message::Welcome { introduction, .. } = message
                    && introduction.features & feature::TRACE_CONTEXT != 0
                {
                    self.peers.insert(*from);
                }
            }
            Input::Message { from, .. } if !annotation.is_empty() => {
                self.on_annotation(*from, annotation);
            }
            _ => {}
        }
    }

    fn persisted(&mut self, lane: Lane, position: u64, record: &Record) {
        if self.subjects.is_empty() && self.requests.is_empty() && self.writing.is_none() {
            return;
        }
        if let Record::Cluster(cluster::Record::Log(log::Record::Entries { from, entries })) =
            record
        {
            self.appended.push((position, *from, entries.clone()));
        } else if let Some(subject) = record.entry().and_then(|entry| Subject::of_entry(&entry)) {
            if matches!(subject, Subject::StoreEntry { author, .. } if author == self.me)
                && let Some(context) = self.writing
            {
                self.remember(subject, context, None);
            }
            if let Some(traced) = self.subjects.get(&subject) {
                self.await_sync(lane, position, traced.context);
            }
        }
    }

    fn defers(&self, message: &Message) -> bool {
        matches!(message, Message::Cluster(_)) && (!self.requests.is_empty() || self.has_requests())
    }

    fn after_step(&mut self, node: &Node) {
        self.writing = None;
        if !self.requests.is_empty() {
            self.name_requests(node.cluster());
        }
        for (position, from, entries) in mem::take(&mut self.appended) {
            if self.has_requests() {
                self.trace_proposals(from, &entries);
            }
            for (_, context) in self.of_log_entries(from, &entries) {
                self.await_sync(Lane::Journal, position, context);
            }
        }
        let applied = node.cluster().registry().index();
        while let Some((_, span)) = self.commits.pop_front_if(|(index, _)| *index <= applied) {
            span.end();
        }
    }

    fn annotate(&mut self, to: NodeId, message: &Message, out: &mut Vec<u8>) {
        if self.subjects.is_empty() {
            return;
        }
        let mut contexts = self.on_send(to, message);
        if !contexts.is_empty() && self.peers.contains(&to) {
            contexts.truncate(MAX_CONTEXTS_PER_MESSAGE);
            encode(&contexts, out);
        }
    }

    fn synced(&mut self, lane: Lane, position: u64, ago: Duration, took: Duration) {
        let unsynced = &mut self.unsynced[lane as usize];
        while let Some((_, span)) = unsynced.pop_front_if(|(at, _)| *at < position) {
            let now = self.tracer.now();
            let start = now.checked_sub(ago).unwrap_or(now);
            span.child("fsync").end_between(start, start + took);
        }
    }
}
