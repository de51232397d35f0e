//! Clients that are told what changed since they asked last, here or at another node: each goes from node to node with
//! a bookmark, takes some of what there is to tell, and in the end knows what stands there.

use std::collections::BTreeMap;

use quorate_core::bookmark::{Bookmark, Lost, Told, changes};
use quorate_core::entry::Link;
use quorate_core::store::Store;
use quorate_core::value::{Found, read, scan};
use quorate_sim::HostCx;

use super::Mesh;
use super::watchers::Keys;

/// So many changes are also told one at a time.
const ONE_BY_ONE: usize = 6;
/// The mark of a reader that has more to hear.
const SOME: &str = "reader told of some";

/// What stands at a key: the same whichever node says it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Holds {
    Nothing,
    Register(Link),
    Counter(i64),
    Set(Vec<Vec<u8>>),
}

/// What a client knows, and up to where it was told.
#[derive(Clone, Debug, Default)]
pub(super) struct Reader {
    known: BTreeMap<Vec<u8>, (Holds, bool)>,
    bookmark: Option<Bookmark>,
}

impl Mesh {
    /// The client number `reader` is told of so many changes, or of all if there are no more.
    pub(super) fn read_on(&mut self, reader: u8, most: u16, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let node = view.machine(cx.node()).map(|actor| &actor.node);
        // Who cannot read all of it can tell nobody where he is.
        let Some(store) = node.filter(|node| node.reads_all()).and_then(|node| node.store()) else {
            return;
        };
        let keys = match reader % 4 {
            0 => Keys::all(),
            1 => Keys::From("k".to_owned()),
            2 => Keys::Like("?1".to_owned()),
            _ => Keys::One("c1".to_owned()),
        };
        let client = self.readers.entry(reader).or_default();
        // Another, who was as far, is cut off after each of the next few changes.
        let mut other = client.clone();
        let pages = [1; ONE_BY_ONE].into_iter().chain([usize::MAX]);
        let mut told = pages.map(|most| other.go_on(&keys, most, store));
        let last = told.find(|told| *told != Ok(SOME)).unwrap_or(Ok(SOME));
        match last.and_then(|_| client.go_on(&keys, most.into(), store)) {
            Ok(mark) => cx.mark(mark),
            Err(wrong) => cx.fail(format!("a reader of {keys:?} {wrong}")),
        }
    }
}

impl Reader {
    fn go_on(&mut self, keys: &Keys, most: usize, store: &Store) -> Result<&'static str, String> {
        let (dag, chains, pattern) = (store.dag(), store.chains(), keys.pattern());
        let told = self.bookmark.as_ref().map(|bookmark| bookmark.told(chains));
        let left = match &told {
            Some(Ok(told)) => changes(dag, chains, told, &pattern),
            Some(Err(Lost::Behind)) => return Ok("reader ahead of a node"),
            Some(Err(Lost::Forgotten)) | None => None,
        };
        let all = || {
            let there = scan(dag, &[], &[]).filter(|(key, _)| pattern.matches(key));
            there.map(|(key, reading)| (key, known(reading.found, reading.conflict, store)))
        };
        let Some((left, mut told)) = left.zip(told.and_then(Result::ok)) else {
            self.known = all().collect();
            self.bookmark = Bookmark::of(&Told::all(chains), chains);
            return Ok("reader begins");
        };
        for change in left.iter().take(most) {
            let reading = read(dag, &change.key);
            match known(reading.found, reading.conflict, store) {
                (Holds::Nothing, _) => self.known.remove(&change.key),
                holds => self.known.insert(change.key.clone(), holds),
            };
            told.pass(change, chains);
        }
        if left.len() > most {
            self.bookmark = Bookmark::of(&told, chains);
            return Ok(SOME);
        }
        self.bookmark = Bookmark::of(&Told::all(chains), chains);
        if let Some((key, _)) = all().find(|(key, holds)| self.known.get(key) != Some(holds)) {
            return Err(format!("was not told of {:?}", String::from_utf8_lossy(&key)));
        }
        if self.known.len() > all().count() {
            return Err("was not told that something is gone".to_owned());
        }
        Ok("reader told of all")
    }
}

fn known(found: Found, conflict: bool, store: &Store) -> (Holds, bool) {
    let holds = match found {
        Found::Nothing => Holds::Nothing,
        Found::Register(write) => Holds::Register(store.link(&write)),
        Found::Counter(value) => Holds::Counter(value),
        Found::Set(members) => Holds::Set(members),
    };
    (holds, conflict)
}
