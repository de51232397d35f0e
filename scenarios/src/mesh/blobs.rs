//! Blobs that some nodes of a mesh store and others read.
//!
//! - A reader gets the exact bytes or a not-found error, and never the error while a provider is
//!   running and there are no faults.
//! - At the end no reader is waiting, and no node holds an announcement of a non-member.

use bytes::Bytes;
use quorate_core::content::layout::Part;
use quorate_core::content::{Command as Order, Event};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::node::{Command, Node};
use quorate_core::providers;
use quorate_sim::HostCx;

use super::Mesh;

/// The single part of each test blob.
const WHOLE: Part = Part::Bytes { first: 0, count: 1 };

/// The blobs that each node stores, and the waiting readers.
#[derive(Clone, Debug, Default)]
pub(super) struct MeshBlobs {
    kept: SortedSet<(usize, u8)>,
    readers: SortedMap<u64, (usize, u8)>,
    last: u64,
}

impl Mesh {
    /// Stores a blob at the node. If the node wrote the blob itself (`has_put`), it also announces
    /// it.
    pub(super) fn store_blob(&mut self, value: u8, has_put: bool, cx: &mut HostCx<'_, Self>) {
        self.long.kept.insert((cx.node(), value));
        let content = Hash::of(&bytes(value));
        Self::ask(Command::Content(Order::Keeps { content, keeps: true }), cx);
        if has_put {
            Self::ask(Command::Providers(providers::Command::Provide(content)), cx);
        }
    }

    pub(super) fn drop_blob(&mut self, value: u8, cx: &mut HostCx<'_, Self>) {
        self.long.kept.remove(&(cx.node(), value));
        let content = Hash::of(&bytes(value));
        Self::ask(Command::Content(Order::Keeps { content, keeps: false }), cx);
    }

    pub(super) fn read_blob(&mut self, value: u8, cx: &mut HostCx<'_, Self>) {
        self.long.last += 1;
        let (reader, all) = (self.long.last, bytes(value));
        let (content, bytes) = (Hash::of(&all), all.len() as u64);
        let want = Order::Want { reader, content, bytes, part: WHOLE, expected: vec![content] };
        if Self::ask(Command::Content(want), cx) {
            self.long.readers.insert(reader, (cx.node(), value));
            Self::ask(Command::Content(Order::Afar(content)), cx);
        }
    }

    /// Handles a restart: drops the node's readers and registers its stored blobs again.
    pub(super) fn restore_blobs(&mut self, cx: &mut HostCx<'_, Self>) {
        let node = cx.node();
        self.long.readers.retain(|_, (at, _)| *at != node);
        let stored: Vec<(usize, u8)> =
            self.long.kept.range((node, 0)..=(node, u8::MAX)).copied().collect();
        stored.into_iter().for_each(|(_, value)| self.store_blob(value, false, cx));
    }

    pub(super) fn on_blob_event(&mut self, event: Event, cx: &mut HostCx<'_, Self>) {
        let (readers, got) = match event {
            Event::Read { peer, content, part } => {
                let mut stored = self.long.kept.iter().filter(|(at, _)| *at == cx.node());
                let bytes = stored
                    .find_map(|(_, it)| Some(bytes(*it)).filter(|it| Hash::of(it) == content));
                Self::ask(Command::Content(Order::Read { peer, content, part, bytes }), cx);
                return;
            }
            Event::Got { readers, bytes, .. } => (readers, Some(bytes)),
            Event::Failed { readers, .. } => (readers, None),
            Event::Seek { .. } | Event::Wrong { .. } => {
                return cx.fail(format!("a node must handle peer searches itself and blame no honest provider: it emitted {event:?}"));
            }
        };
        cx.mark(if got.is_some() { "blob read" } else { "blob not found" });
        for reader in readers {
            let Some((_, value)) = self.long.readers.remove(&reader) else { continue };
            Self::ask(Command::Content(Order::Leave(reader)), cx);
            let is_kept = self.long.kept.iter().any(|(_, stored)| *stored == value);
            if got.as_ref().map_or(is_kept && self.expect.finds_blobs, |got| *got != bytes(value)) {
                cx.fail(format!("a read of an available blob must return its bytes: the reader of blob {value} got {got:?}"));
            }
        }
    }

    /// Checks at the end that no reader is waiting and no invalid announcement remains.
    pub(super) fn check_blobs(&self, number: usize, node: &Node) -> Result<(), String> {
        if let Some((_, value)) = self.long.readers.values().find(|(at, _)| *at == number) {
            return Err(format!(
                "every blob read must finish: node {number} is still waiting for blob {value}"
            ));
        }
        let is_active = |id| node.store().is_some_and(|store| store.membership().is_active(id));
        let is_mirror = self.expect.mirrors.contains(&number);
        match node.announcements().find(|it| is_mirror || !is_active(&it.node)) {
            Some(it) => Err(format!(
                "only members may hold and make provider announcements: node {number} holds one of {:?}",
                it.node
            )),
            None => Ok(()),
        }
    }
}

fn bytes(value: u8) -> Bytes {
    vec![value; 100].into()
}
