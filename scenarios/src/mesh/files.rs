//! Snapshots that are carried from one node to another as files: quickly or slowly, whole or damaged.
//!
//! A file that is damaged is never taken up. One that is whole is never called damaged, unless another is loaded in between.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::checkpoint::{LoadError, Page, Part};
use quorate_core::hash::Hash;
use quorate_core::node::{Command, next_page};
use quorate_sim::{HostCx, Rng, ms};
use serde::{Deserialize, Serialize};

use super::{Ask, Mesh};

quorate_sim::marks! {
    /// What came of a snapshot in a file.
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

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Flaw {
    /// It is of another store.
    OtherStore,
    /// Its checkpoint is not what was signed.
    Altered,
    /// Nobody has signed it.
    Unsigned,
    /// Its last page is of another snapshot.
    OtherPage,
    /// Its last entry is lacking,
    CutShort,
    /// or is none,
    Garbage,
    /// or stands before the others, too.
    Twice,
}

/// The files that are being loaded, by ticket.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    last: u64,
    all: BTreeMap<u64, File>,
}

#[derive(Clone, Debug)]
struct File {
    node: usize,
    left: VecDeque<Part>,
    pace_us: u64,
    flaw: Option<Flaw>,
    /// Whether no other was begun at that node since, and nothing had rotted in it.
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
    /// Whether one is being loaded.
    pub(super) fn are_loaded(&self) -> bool {
        !self.all.is_empty()
    }

    /// `node` died.
    pub(super) fn forget(&mut self, node: usize) {
        self.all.retain(|_, file| file.node != node);
    }

    fn disturb(&mut self, node: usize) -> bool {
        let here = self.all.values_mut().filter(|file| file.node == node);
        here.map(|file| file.is_undisturbed = false).count() > 0
    }
}

impl Mesh {
    /// Gives the node all of what `from` rests on at once, whatever it answers.
    pub(super) fn load(&mut self, from: usize, cx: &mut HostCx<'_, Self>) {
        self.files.disturb(cx.node());
        for part in self.saved(from, cx).unwrap_or_default() {
            Self::ask(Command::Load { ticket: 0, part }, cx);
        }
    }

    /// Gives it each part so long after it has taken the one before.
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
        self.go_on_loading(self.files.last, file, 0, cx);
    }

    /// The node answers to a part.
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
                self.go_on_loading(ticket, file, after_us, cx);
            }
            Ok((1.., _)) if file.flaw.is_some() && file.is_undisturbed => {
                cx.fail(format!("a file is taken up, and is {:?}", file.flaw));
            }
            Ok((1.., _)) if file.pace_us > 0 => cx.mark("slow file taken up"),
            Err(error @ (LoadError::OtherStore(_) | LoadError::Damaged | LoadError::Bad(_)))
                if is_true && file.is_undisturbed =>
            {
                cx.fail(format!("a file that is whole is refused: {error}"));
            }
            _ => {}
        }
    }

    fn go_on_loading(
        &mut self,
        ticket: u64,
        mut file: File,
        after_us: u64,
        cx: &mut HostCx<'_, Self>,
    ) {
        let Some(part) = file.left.pop_front() else { return };
        if cx.command_after(after_us, Ask::Node(Command::Load { ticket, part })) {
            self.files.all.insert(ticket, file);
        }
    }

    /// What `from` rests on, as a file has it.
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
            let entry = |position| log.get(self.place(position, log)?)?.entry();
            let entries: Option<Vec<_>> = positions.into_iter().map(entry).collect();
            let entries = entries?.into_iter().zip(lasting).collect();
            parts.push(Part::Page(Page { root, entries }));
        }
    }
}
