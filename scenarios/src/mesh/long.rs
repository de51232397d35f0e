//! Long values that some nodes keep and others read, wherever these are in the mesh.
//!
//! - A reader gets the very bytes, or is told that nobody has them; not that while a keeper runs and nothing is wrong.
//! - In the end nobody waits, and nobody holds an announcement of who is no member.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::content::shape::Part;
use quorate_core::content::{Command as Order, Event};
use quorate_core::hash::Hash;
use quorate_core::node::{Command, Node};
use quorate_core::providers;
use quorate_sim::HostCx;

use super::Mesh;

/// Each is one part.
const WHOLE: Part = Part::Bytes { first: 0, count: 1 };

/// Who has which, and who waits for which.
#[derive(Clone, Debug, Default)]
pub(super) struct Long {
    kept: BTreeSet<(usize, u8)>,
    readers: BTreeMap<u64, (usize, u8)>,
    last: u64,
}

impl Mesh {
    /// The node has a value on its disk; who has put it says so to all.
    pub(super) fn keep_long(&mut self, value: u8, has_put: bool, cx: &mut HostCx<'_, Self>) {
        self.long.kept.insert((cx.node(), value));
        let content = Hash::of(&bytes(value));
        Self::ask(Command::Content(Order::Keeps { content, keeps: true }), cx);
        if has_put {
            Self::ask(Command::Providers(providers::Command::Provide(content)), cx);
        }
    }

    pub(super) fn drop_long(&mut self, value: u8, cx: &mut HostCx<'_, Self>) {
        self.long.kept.remove(&(cx.node(), value));
        let content = Hash::of(&bytes(value));
        Self::ask(Command::Content(Order::Keeps { content, keeps: false }), cx);
    }

    pub(super) fn read_long(&mut self, value: u8, cx: &mut HostCx<'_, Self>) {
        self.long.last += 1;
        let (reader, all) = (self.long.last, bytes(value));
        let (content, bytes) = (Hash::of(&all), all.len() as u64);
        let want = Order::Want { reader, content, bytes, part: WHOLE, expected: vec![content] };
        if Self::ask(Command::Content(want), cx) {
            self.long.readers.insert(reader, (cx.node(), value));
            Self::ask(Command::Content(Order::Afar(content)), cx);
        }
    }

    /// A node has started: its readers are gone, and its disk is not.
    pub(super) fn keep_long_again(&mut self, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        self.long.readers.retain(|_, (at, _)| *at != node);
        let kept: Vec<(usize, u8)> =
            self.long.kept.range((node, 0)..=(node, u8::MAX)).copied().collect();
        kept.into_iter().for_each(|(_, value)| self.keep_long(value, false, cx));
    }

    pub(super) fn told_of_long(&mut self, event: Event, cx: &mut HostCx<'_, Self>) {
        let (readers, got) = match event {
            Event::Read { peer, content, part } => {
                let mut kept = self.long.kept.iter().filter(|(at, _)| *at == cx.node());
                let bytes =
                    kept.find_map(|(_, it)| Some(bytes(*it)).filter(|it| Hash::of(it) == content));
                Self::ask(Command::Content(Order::Read { peer, content, part, bytes }), cx);
                return;
            }
            Event::Got { readers, bytes, .. } => (readers, Some(bytes)),
            Event::Failed { readers, .. } => (readers, None),
            Event::Seek { .. } | Event::Wrong { .. } => {
                return cx.fail(format!("a host is told {event:?}"));
            }
        };
        cx.mark(if got.is_some() { "long value read" } else { "long value lacking" });
        for reader in readers {
            let Some((_, value)) = self.long.readers.remove(&reader) else { continue };
            Self::ask(Command::Content(Order::Leave(reader)), cx);
            let is_kept = self.long.kept.iter().any(|(_, kept)| *kept == value);
            if got.as_ref().map_or(is_kept && self.expect.finds_long, |got| *got != bytes(value)) {
                cx.fail(format!("who reads the long value {value} gets {got:?}"));
            }
        }
    }

    /// Holds in the end.
    pub(super) fn check_long(&self, number: usize, node: &Node) -> Result<(), String> {
        if let Some((_, value)) = self.long.readers.values().find(|(at, _)| *at == number) {
            return Err(format!("node {number} still waits for the long value {value}"));
        }
        let is_active = |id| node.store().is_some_and(|store| store.membership().is_active(id));
        let is_mirror = self.expect.mirrors.contains(&number);
        match node.announcements().find(|it| is_mirror || !is_active(&it.node)) {
            Some(it) => Err(format!("node {number} holds the announcement of {:?}", it.node)),
            None => Ok(()),
        }
    }
}

fn bytes(value: u8) -> Bytes {
    vec![value; 100].into()
}
