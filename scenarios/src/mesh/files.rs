//! Snapshots moved between nodes as files: quickly or slowly, intact or damaged.
//!
//! A damaged file is never installed. An intact file is never rejected as damaged, unless another
//! load interferes.

use std::collections::VecDeque;

use quorate_core::checkpoint::{LoadError, Page, Part};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Command, next_page};
use quorate_sim::{HostCx, Rng, ms};
use serde::{Deserialize, Serialize};

use super::{ActorCommand, Mesh};

quorate_sim::marks! {
    /// Returns the coverage mark for the result of loading a snapshot file.
    loaded(Result<(u64, u64), LoadError>) in LOADED {
        Ok(_) => "file taken",
        Err(LoadError::NothingNew) => "file refused: nothing new",
        Err(LoadError::OtherStore(_)) => "file refused: other store",
        Err(LoadError::Overtaken) => "file refused: overtaken",
        Err(LoadError::Busy) => "file refused: busy",
        Err(LoadError::Damaged) => "file refused: damaged",
        Err(LoadError::Bad(_)) => "file refused: bad",
    }
}

/// A defect injected into a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Flaw {
    /// The file belongs to another store.
    OtherStore,
    /// The checkpoint differs from the signed one.
    Altered,
    /// The checkpoint has no signatures.
    Unsigned,
    /// The last page belongs to another snapshot.
    OtherPage,
    /// The last entry is missing.
    CutShort,
    /// The last entry is truncated.
    Garbage,
    /// The last entry is duplicated at the start of its page.
    Twice,
}

/// The files that are being loaded, by ticket.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    last: u64,
    all: SortedMap<u64, File>,
}

#[derive(Clone, Debug)]
struct File {
    node: usize,
    left: VecDeque<Part>,
    pace_us: u64,
    flaw: Option<Flaw>,
    /// Whether no other load has started at the node since, and the file has no corrupted records.
    is_undisturbed: bool,
}

impl Flaw {
    pub(crate) fn drawn(rng: &mut Rng) -> Flaw {
        use Flaw::{Altered, CutShort, Garbage, OtherPage, OtherStore, Twice, Unsigned};
        [OtherStore, Altered, Unsigned, OtherPage, CutShort, Garbage, Twice][rng.below(7) as usize]
    }

    fn spoil(self, parts: &mut [Part]) -> Option<()> {
        let [Part::Of(certificate), .., Part::Page(last), Part::End] = parts else { return None };
        match self {
            Flaw::OtherStore => certificate.checkpoint.store = Hash([0xbb; 32]),
            Flaw::Altered => certificate.checkpoint.bytes += 1,
            Flaw::Unsigned => certificate.signatures.clear(),
            Flaw::OtherPage => last.root = Hash([0xcc; 32]),
            Flaw::CutShort => drop(last.entries.pop()),
            Flaw::Garbage => last.entries.last_mut()?.0.truncate(100),
            Flaw::Twice => {
                let again = last.entries.last().filter(|_| last.entries.len() > 1)?.clone();
                last.entries.insert(0, again);
            }
        }
        Some(())
    }
}

impl Files {
    /// Returns whether any load is in progress.
    pub(super) fn are_loaded(&self) -> bool {
        !self.all.is_empty()
    }

    /// Forgets the loads of `node`, which has crashed.
    pub(super) fn forget(&mut self, node: usize) {
        self.all.retain(|_, file| file.node != node);
    }

    fn disturb(&mut self, node: usize) -> bool {
        let here = self.all.values_mut().filter(|file| file.node == node);
        here.map(|file| file.is_undisturbed = false).count() > 0
    }
}

impl Mesh {
    /// Sends the node all parts of the snapshot of `from` at once, ignoring its responses.
    pub(super) fn load(&mut self, from: usize, cx: &mut HostCx<'_, Self>) {
        self.files.disturb(cx.node());
        for part in self.saved(from, cx).unwrap_or_default() {
            Self::ask(Command::Load { ticket: 0, part }, cx);
        }
    }

    /// Sends the node the snapshot of `from`, each part `pace_ms` after it accepted the previous
    /// one.
    pub(super) fn carry(
        &mut self,
        from: usize,
        pace_ms: u16,
        flaw: Option<Flaw>,
        cx: &mut HostCx<'_, Self>,
    ) {
        let Some(mut parts) = self.saved(from, cx) else { return };
        let has_rotted = parts.iter().any(|part| match part {
            Part::Page(page) => page.entries.iter().any(|(entry, _)| entry.is_empty()),
            Part::Of(_) | Part::End => false,
        });
        let flaw = flaw.filter(|flaw| flaw.spoil(&mut parts).is_some());
        let (node, pace_us) = (cx.node(), ms(pace_ms.into()));
        let is_undisturbed = !self.files.disturb(node) && !has_rotted;
        self.files.last += 1;
        let file = File { node, left: parts.into(), pace_us, flaw, is_undisturbed };
        self.load_next_part(self.files.last, file, 0, cx);
    }

    /// Handles the node's response to a part.
    pub(super) fn loaded(
        &mut self,
        ticket: u64,
        result: Result<(u64, u64), LoadError>,
        cx: &mut HostCx<'_, Self>,
    ) {
        cx.mark(loaded(&result));
        let Some(file) = self.files.all.remove(&ticket) else { return };
        let is_true = file.flaw.is_none() && self.liars.is_empty() && self.lossy.is_empty();
        match result {
            Ok((here, all)) if here < all => {
                let after_us = file.pace_us;
                self.load_next_part(ticket, file, after_us, cx);
            }
            Ok((1.., _)) if file.flaw.is_some() && file.is_undisturbed => {
                cx.fail(format!("a damaged snapshot file must be refused: the node installed one with the defect {:?}", file.flaw));
            }
            Ok((1.., _)) if file.pace_us > 0 => cx.mark("slow file taken up"),
            Err(error @ (LoadError::OtherStore(_) | LoadError::Damaged | LoadError::Bad(_)))
                if is_true && file.is_undisturbed =>
            {
                cx.fail(format!("an intact snapshot file must not be refused as damaged: {error}"));
            }
            _ => {}
        }
    }

    fn load_next_part(
        &mut self,
        ticket: u64,
        mut file: File,
        after_us: u64,
        cx: &mut HostCx<'_, Self>,
    ) {
        let Some(part) = file.left.pop_front() else { return };
        if cx.command_after(after_us, ActorCommand::Node(Command::Load { ticket, part })) {
            self.files.all.insert(ticket, file);
        }
    }

    /// Returns the snapshot of the base checkpoint of `from`, as the parts of a file.
    fn saved(&self, from: usize, cx: &HostCx<'_, Self>) -> Option<Vec<Part>> {
        let view = cx.view();
        let (store, log) = (view.machine(from)?.node.store()?, view.log(from));
        let certificate = store.rest().single()?.clone();
        let root = certificate.checkpoint.root;
        let mut parts = vec![Part::Of(certificate)];
        let mut left = store.retained(None);
        loop {
            let (positions, lasting) = next_page(&mut left);
            if positions.is_empty() {
                parts.push(Part::End);
                return Some(parts);
            }
            let entry = |position| log.get(self.log_index(position, log)?)?.entry();
            let entries: Option<Vec<_>> = positions.into_iter().map(entry).collect();
            let entries = entries?.into_iter().zip(lasting).collect();
            parts.push(Part::Page(Page { root, entries }));
        }
    }
}
