//! Human-readable formatting of messages for transcripts.

use bytes::Bytes;
use quorate_core::bisect::Message as Hunt;
use quorate_core::entry::{Entry, Link, Op, SignedHeader};
use quorate_core::gossip::Word;
use quorate_core::handshake::{Introduction, Message as Handshake};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::node::{Disconnect, Message, Notice};
use quorate_core::store::Store;
use quorate_core::sync::{Body, WireTip};
use quorate_core::value::{Found, Reading, read};
use quorate_core::{checkpoint, detector, gap, transfer};

/// A formatter that names nodes A, B, C in the order of their creation.
pub(crate) struct Formatter {
    pub(crate) names: Vec<NodeId>,
}

impl Formatter {
    pub(crate) fn name(&self, node: &NodeId) -> char {
        let at = self.names.iter().position(|other| other == node);
        at.map_or('?', |at| char::from(b'A' + at as u8))
    }

    /// Formats a message as one line. Returns `None` for pings and heartbeats.
    pub(crate) fn message(&self, message: &Message) -> Option<String> {
        Some(match message {
            Message::Detector(detector::Message::Ping { .. } | detector::Message::Pong { .. }) => {
                return None;
            }
            Message::Handshake(Handshake::Hello { introduction: of, .. }) => {
                format!("hello: {}", introduction(of))
            }
            Message::Handshake(Handshake::Welcome { introduction: of, .. }) => {
                format!("welcome: {}", introduction(of))
            }
            Message::Handshake(Handshake::Refuse { reason, .. }) => format!("refuse: {reason}"),
            Message::Cluster(message) => return self.cluster(&message.body),
            Message::Sync(message) => {
                format!("sync {}: {}", message.turn, self.sync(&message.body))
            }
            Message::Gap(gap::Message::Want { author, from, to }) => {
                format!("gap: I am missing {}", self.range(author, *from, *to))
            }
            Message::Gap(gap::Message::NotHeld { author, from }) => {
                format!("gap: I do not have {}#{from} either", self.name(author))
            }
            Message::Transfer(transfer::Message::Page { serial, entries, last }) => {
                let end = if *last { ", the last" } else { "" };
                format!("transfer: page {serial}{end}: {}", self.entries(entries))
            }
            Message::Transfer(transfer::Message::Ack { serial }) => {
                format!("transfer: page {serial} is on my disk")
            }
            Message::News(news) => format!("push: {}", self.entries(&news.0)),
            Message::Hunt(message) => self.hunt(message),
            Message::Proof(proof) => format!(
                "proof: {} signed two entries, {} and {}",
                proof.left.first().map_or('?', |header| self.author(header)),
                self.run(&proof.left),
                self.run(&proof.right),
            ),
            Message::Contacts(contacts) => {
                let one = |c: &quorate_core::node::Contact| {
                    format!("{} at {}", self.name(&c.node), c.address)
                };
                format!("contacts: {}", list(contacts.iter().map(one)))
            }
            Message::Checkpoint(message) => self.checkpoint(message),
            Message::Full(true) => "I am out of space".to_owned(),
            Message::Full(false) => "I have space again".to_owned(),
            Message::Word(Word(heights)) => {
                let one = |(author, height): &(_, u64)| format!("{}#{height}", self.name(author));
                format!("ihave: {}", list(heights.iter().map(one)))
            }
            Message::Tree(message) => format!("tree: {message:?}"),
            Message::Expel(ends) => format!("expel {} keys", ends.len()),
            Message::Expelled(ends) => format!("I have expelled {} keys", ends.len()),
            Message::Seek { hops, .. } => format!("the leader seeks a node, {hops} hops left"),
            Message::Overlay(message) => format!("overlay: {message:?}"),
            Message::Content(message) => format!("content: {message:?}"),
            Message::Providers(message) => format!("providers: {message:?}"),
        })
    }

    fn checkpoint(&self, message: &checkpoint::Message) -> String {
        use checkpoint::Message;
        let signers = |certificate: &checkpoint::Certificate| {
            list(certificate.signatures.iter().map(|(by, _)| self.name(by).to_string()))
        };
        match message {
            Message::Proposed(it) => {
                format!("checkpoint: proposed, signed so far by {}", signers(it))
            }
            Message::Signed { by, .. } => format!("checkpoint: {} has signed", self.name(by)),
            Message::Stable(it) => format!("checkpoint: stable, signed by {}", signers(it)),
            Message::Rests(on) if *on == Hash::ZERO => "checkpoint: I have no base".to_owned(),
            Message::Rests(_) => "checkpoint: I have a base".to_owned(),
            Message::Want { after: None, .. } => "checkpoint: send me the snapshot".to_owned(),
            Message::Want { .. } => "checkpoint: send the next page".to_owned(),
            Message::Page(page) => {
                let entries: Vec<Bytes> = page.entries.iter().map(|(it, _)| it.clone()).collect();
                format!("checkpoint: snapshot page: {}", self.entries(&entries))
            }
        }
    }

    pub(crate) fn sync(&self, body: &Body) -> String {
        let more = |last: &bool| if *last { "" } else { ", more to come" };
        match body {
            Body::Offer { chains, .. } => format!("offer: the digest of my {chains} chains"),
            Body::Same => "same: our digests match".to_owned(),
            Body::Cells { chains, cells, .. } => {
                format!("cells: {} over my {chains} chains", cells.len())
            }
            Body::More { cells } => format!("more: send {cells} cells"),
            Body::Fetch => "fetch: send me all your tips".to_owned(),
            Body::Ask => "ask: send me all your tips".to_owned(),
            Body::Whole { tips, last } => format!("whole: {}{}", self.tips(tips), more(last)),
            Body::Tell { tips, last } => format!("tell: {}{}", self.tips(tips), more(last)),
            Body::Differ { tips, unknown, last } => {
                let tips = self.tips(tips);
                let unknown = match unknown.len() {
                    0 => String::new(),
                    n => format!(", and {n} of yours I do not know"),
                };
                format!("differ: mine are {tips}{unknown}{}", more(last))
            }
            Body::Wants { wants } if wants.is_empty() => "wants: nothing".to_owned(),
            Body::Wants { wants } => {
                let one = |want: &quorate_core::sync::Want| {
                    format!("I have chain {} up to {}", want.index, want.height)
                };
                format!("wants: {}", list(wants.iter().map(one)))
            }
        }
    }

    fn tips(&self, tips: &[WireTip]) -> String {
        let one = |tip: &WireTip| {
            let cut = if tip.closed { " (cut)" } else { "" };
            format!("{}#{}{cut}", self.name(&tip.author), tip.height)
        };
        if tips.is_empty() { "none".to_owned() } else { list(tips.iter().map(one)) }
    }

    fn hunt(&self, message: &Hunt) -> String {
        match message {
            Hunt::Points { author, points } => {
                let seqs = list(points.iter().map(|(seq, _)| format!("#{seq}")));
                format!("bisect: my hashes of {}'s chain at {seqs}", self.name(author))
            }
            Hunt::Story { author, seq, headers } => {
                let headers = self.run(headers);
                format!("bisect: my branch of {}'s chain from #{seq}: {headers}", self.name(author))
            }
        }
    }

    fn range(&self, author: &NodeId, from: u64, to: u64) -> String {
        let name = self.name(author);
        if from == to { format!("{name}#{from}") } else { format!("{name}#{from} to #{to}") }
    }

    fn author(&self, header: &Bytes) -> char {
        SignedHeader::decode(header.clone()).map_or('?', |signed| self.name(&signed.header.author))
    }

    fn run(&self, headers: &[Bytes]) -> String {
        let one = |bytes: &Bytes| match SignedHeader::decode(bytes.clone()) {
            Ok(signed) => {
                format!(
                    "{}#{} ({:?})",
                    self.name(&signed.header.author),
                    signed.header.seq,
                    signed.hash
                )
            }
            Err(error) => error.to_string(),
        };
        list(headers.iter().map(one))
    }

    pub(crate) fn entries(&self, entries: &[Bytes]) -> String {
        list(entries.iter().map(|bytes| match Entry::decode(bytes.clone()) {
            Ok(entry) => self.entry(&entry),
            Err(error) => error.to_string(),
        }))
    }

    fn entry(&self, entry: &Entry) -> String {
        let ops = entry.ops().iter().map(|op| self.op(op)).collect::<Vec<_>>();
        let parents = &entry.header().parents;
        let after = match parents.len() {
            0 => String::new(),
            _ => format!(", replacing {}", list(parents.iter().map(|link| self.link(link)))),
        };
        format!("{} ({}{after})", self.link(&entry.link()), ops.join(", "))
    }

    fn op(&self, op: &Op<'_>) -> String {
        match op {
            Op::Put { key, value } => format!("{} = {}", text(key), text(value)),
            Op::Delete { key } => format!("delete {}", text(key)),
            Op::Add { key, delta, .. } => format!("add {delta} to {}", text(key)),
            Op::SetAdd { key, member } => format!("{} into {}", text(member), text(key)),
            Op::SetRemove { key, member } => format!("{} out of {}", text(member), text(key)),
            Op::Invite { node } => format!("invite {}", self.name(node)),
            Op::Keys { begins, members, earlier, .. } => {
                let id = |wrap: &[u8]| NodeId(wrap[..32].try_into().expect("an ID has 32 bytes"));
                let to: String = members.chunks(64).map(|wrap| self.name(&id(wrap))).collect();
                let what = if begins.is_some() { "a new key" } else { "a key" };
                format!("{what} for {to}, which unwraps {} earlier", earlier.len() / 64)
            }
            Op::Sealed { text, .. } => format!("{} encrypted bytes", text.len()),
            Op::NewKey { replaces, .. } => format!("replace the key {}", self.name(replaces)),
            Op::Revoke { key, height } => format!("revoke {} above #{height}", self.name(key)),
            Op::Mirror { node } => format!("admit {} as a mirror", self.name(node)),
            Op::Remove { node, height, .. } => {
                format!("remove {}, whose entries are valid up to #{height}", self.name(node))
            }
        }
    }

    fn link(&self, link: &Link) -> String {
        format!("{}#{}", self.name(&link.author), link.seq)
    }

    /// Formats a notice. Returns `None` for notices that the messages already show.
    pub(crate) fn notice(&self, notice: &Notice) -> Option<String> {
        Some(match notice {
            Notice::Opened(peer) => format!("{} has connected", self.name(peer)),
            Notice::Closed(peer) => format!("{} has disconnected", self.name(peer)),
            Notice::Refused { link, reason, .. } => {
                format!("refused {}: {reason}", self.link(link))
            }
            Notice::Parked(link) => {
                format!("{} has a future timestamp and is parked", self.link(link))
            }
            Notice::Forked(fork) => {
                format!(
                    "it is proven that {} forked its chain at #{}",
                    self.name(&fork.author),
                    fork.seq
                )
            }
            Notice::Cut { author, cut: Some(cut) } => {
                format!("{}'s chain is truncated above #{cut}", self.name(author))
            }
            Notice::Cut { author, cut: None } => {
                format!("{}'s chain is no longer truncated", self.name(author))
            }
            Notice::Members => "the members have changed".to_owned(),
            Notice::InSync(peer) => format!("in sync with {}", self.name(peer)),
            Notice::GivenBack(link) => {
                format!(
                    "had lost {}: it refuses writes until all members have replied",
                    self.link(link)
                )
            }
            _ => return None,
        })
    }

    /// Formats the closing of a link and its reason.
    pub(crate) fn disconnect(&self, peer: &NodeId, reason: Disconnect) -> String {
        format!("closes the link to {}: {reason}", self.name(peer))
    }

    /// Formats the members of `store` and their states.
    pub(crate) fn members(&self, store: &Store) -> String {
        list(store.membership().iter().map(|(node, member)| {
            let state = match member.state {
                State::Active => "",
                State::Forked => " (forked)",
                State::Removed => " (removed)",
                State::Mirror => " (mirror)",
            };
            format!("{}{state}", self.name(node))
        }))
    }
}

/// Formats the value at `key`. `value` returns the entry at a log position.
pub(crate) fn reading(store: &Store, key: &str, value: impl Fn(u64) -> Entry) -> String {
    let Reading { found, conflict } = read(store.dag(), key.as_bytes());
    let found = match found {
        Found::Nothing => "nothing".to_owned(),
        Found::Counter(value) => value.to_string(),
        Found::Set(members) => list(members.iter().map(|member| text(member))),
        Found::Register(write) => {
            let entry = value(store.meta(&write).position);
            let put = |op: &Op<'_>| match op {
                Op::Put { key: at, value } if *at == key.as_bytes() => Some(text(value)),
                _ => None,
            };
            entry.ops().iter().find_map(put).unwrap_or_default()
        }
    };
    let conflict = if conflict { ", with conflicting concurrent writes" } else { "" };
    format!("{key} is {found}{conflict}")
}

fn introduction(introduction: &Introduction) -> String {
    let suffix = if introduction.extension.is_empty() { "" } else { "; here is my invitation" };
    format!(
        "I support versions {} to {}, and listen at {}{suffix}",
        introduction.min_version,
        introduction.version,
        introduction.address.as_deref().unwrap_or("no address"),
    )
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}
