//! Gossip of new entries. A small mesh pushes them to all peers. A large mesh announces them, or
//! pushes them along a tree. See [`gossip`](quorate_mesh::gossip).

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Input, NodeId};
use quorate_mesh::gap;
use quorate_mesh::gossip::{self, Due, MAX_NEWS, MAX_NEWS_BYTES, MAX_WORD, News, Plan, Word, tree};
use quorate_mesh::transfer::Range;
use quorate_store::entry::Link;
use quorate_store::store::Store;

use super::data::Summary;
use super::{Disconnect, Message, Node, ReadPurpose, Step};

impl Node {
    /// Updates gossip's round-trip time for a peer from the failure detector. The overlay measures
    /// it only on a new link, when both ends are busy, whereas the detector measures continuously.
    pub(super) fn refresh_rtt(&mut self, peer: NodeId) {
        if let Some(rtt_us) = self.children.detector.rtt_us(peer) {
            self.exchange.spread.measured(&peer, rtt_us);
        }
    }

    /// Handles gossiped entries from a peer, whether pushed or requested.
    pub(super) fn on_news(&mut self, step: &mut Step<'_>, from: NodeId, News(entries): News) {
        if entries.len() > MAX_NEWS::get() {
            return self.disconnect(step, from, Disconnect::Malformed);
        }
        if let Some(mut summary) = self.ingest(step, from, entries) {
            self.gossip_entries(step, &mut summary, from);
            self.apply_membership_change(step, &summary);
        }
    }

    /// Gossips the entries that were just applied.
    pub(super) fn gossip_entries(
        &mut self,
        step: &mut Step<'_>,
        summary: &mut Summary,
        from: NodeId,
    ) {
        let news = core::mem::take(&mut summary.new_entries);
        // No peer has an entry that was written here, so push it. Peers may already have another
        // author's entry.
        let tells = from != self.id() && self.is_large();
        bug!(news_goes_one_hop => if from != self.id() && !tells { return });
        bug!(own_entries_give_way => {
            if from == self.id() && self.exchange.transfer.deadline().is_some() { return }
        });
        if tells {
            return self.push_to_children(step, &summary.advanced, &news, from);
        }
        match self.exchange.spread.plan(news, from) {
            Plan::Nothing => {}
            Plan::Sync => self.sync_soon(step),
            Plan::Push(to, news) => {
                for peer in to {
                    bug!(shown_before_durable => {
                        step.fx.send_now(peer, Message::News(news.clone()));
                        continue;
                    });
                    self.send_gossip(step, peer, Message::News(news.clone()));
                }
            }
        }
    }

    /// Pushes each entry down its author's tree, and queues announcements for the other neighbours.
    fn push_to_children(
        &mut self,
        step: &mut Step<'_>,
        links: &[Link],
        news: &[Bytes],
        from: NodeId,
    ) {
        let (few, mut pushed) = (gossip::is_few(news), SortedMap::<NodeId, Vec<Bytes>>::new());
        for (link, entry) in links.iter().zip(news) {
            for child in self.exchange.spread.pass_on((link.author, link.seq), from, few, step.cx) {
                pushed.entry(child).or_default().push(entry.clone());
            }
        }
        for (child, news) in pushed {
            self.send_gossip(step, child, Message::News(News(news)));
        }
    }

    /// Sends the announcements that are due, and requests announced entries that were not pushed in
    /// time.
    pub(super) fn send_due_gossip(&mut self, step: &mut Step<'_>) {
        for due in self.exchange.spread.due(step.cx.now) {
            match due {
                Due::Word(peer, ihave) => self.send_gossip(step, peer, Message::Word(ihave)),
                Due::Tree(peer, message) => self.send_gossip(step, peer, Message::Tree(message)),
                Due::Ask { author, to, by } => self.request_announced(step, author, to, by),
            }
        }
    }

    /// Handles a tree message: a graft, a prune, or a compact announcement of busy authors' chain
    /// heights.
    pub(super) fn on_tree_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: tree::Message,
    ) {
        match message {
            tree::Message::Graft(author) => self.exchange.spread.branch(from, &author, true),
            tree::Message::Prune(author) => self.exchange.spread.branch(from, &author, false),
            tree::Message::Brief(heights) if heights.len() > MAX_WORD => {
                self.disconnect(step, from, Disconnect::Malformed);
            }
            tree::Message::Brief(heights) => {
                let Some(store) = &self.store else { return };
                // Skip unknown authors. A node that does not know a member yet is behind, and
                // catches up by sync.
                let named = heights.into_iter().filter_map(|(prefix, height)| {
                    let author =
                        gossip::author_of(&prefix, |key| store.membership().first_from(key));
                    Some((author?, height))
                });
                self.on_ihave(step, from, Word(named.collect()));
            }
        }
    }

    /// Handles an announcement (IHAVE) from a peer. Requests the missing entries if they are few,
    /// and otherwise schedules a sync.
    pub(super) fn on_ihave(&mut self, step: &mut Step<'_>, from: NodeId, Word(heights): Word) {
        if heights.len() > MAX_WORD {
            return self.disconnect(step, from, Disconnect::Malformed);
        }
        if self.full.is_some() || self.awaits_snapshot() {
            return;
        }
        for (author, to) in heights {
            let tip = self.tip(&author);
            let is_near = !tip.closed && to <= tip.height.saturating_add(MAX_NEWS::get() as u64);
            // A known member's first write may consist of many entries.
            let members = self.store.as_ref().map(Store::membership);
            let is_known = tip.height > 0 || members.is_some_and(|it| it.is_current(&author));
            if !is_near && !tip.closed && is_known {
                self.sync_soon(step);
            } else if is_near
                && self.exchange.spread.told(from, (author, to), tip.height, step.cx.now)
            {
                self.request_announced(step, author, to, from);
            }
        }
    }

    fn request_announced(&mut self, step: &mut Step<'_>, author: NodeId, to: u64, by: NodeId) {
        let from = self.tip(&author).height + 1;
        self.feed_gap(step, Input::Command(gap::Command::Told { author, from, to, by }));
    }

    /// Sends a few requested entries as gossip, so that the peer forwards them. Returns `false` if
    /// the mesh is small or the range is too large.
    pub(super) fn send_as_gossip(
        &mut self,
        step: &mut Step<'_>,
        range: Range,
        peer: NodeId,
    ) -> bool {
        let Some(store) = self.store.as_ref().filter(|_| self.is_large()) else { return false };
        let to = range.to.min(store.tip(&range.author).height);
        if to.saturating_sub(range.from) >= MAX_NEWS::get() as u64 {
            return false;
        }
        let chain = store.chains().of(&range.author);
        let metas = (range.from..=to).filter_map(|seq| chain?.get(seq));
        let (mut positions, mut bytes) = (Vec::new(), 0);
        for meta in metas {
            positions.push(meta.position);
            bytes += meta.bytes as usize;
        }
        let few = bytes <= MAX_NEWS_BYTES::get() || positions.len() == 1;
        few && self.read(step, positions, ReadPurpose::News { peer })
    }
}
