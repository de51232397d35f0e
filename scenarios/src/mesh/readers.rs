//! Clients that read the changes since a bookmark. Each moves between nodes, reads some of the
//! changes at each, and must end with the store's contents.

use quorate_core::bookmark::{Bookmark, Lost, ReadPosition, changes};
use quorate_core::entry::Link;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::store::Store;
use quorate_core::value::{Found, read, scan};
use quorate_sim::HostCx;

use super::Mesh;
use super::watchers::Keys;

/// Number of changes that are also read one at a time.
const ONE_BY_ONE: usize = 6;
/// Coverage mark: a reader has more changes to fetch.
const SOME: &str = "reader got some changes";

/// The value of a key, in a form that is the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Holds {
    Nothing,
    Register(Link),
    Counter(i64),
    Set(Vec<Vec<u8>>),
}

/// A client's copy of the data, and its bookmark.
#[derive(Clone, Debug, Default)]
pub(super) struct BookmarkClient {
    known: SortedMap<Vec<u8>, (Holds, bool)>,
    bookmark: Option<Bookmark>,
}

impl Mesh {
    /// Delivers up to `most` changes to client number `reader`.
    pub(super) fn read_on(&mut self, reader: u8, most: u16, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        let node = view.machine(cx.node()).map(|actor| &actor.node);
        // A node that cannot decrypt all entries cannot issue bookmarks.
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
        // A clone of the client is interrupted after each of the next few changes.
        let mut other = client.clone();
        let pages = [1; ONE_BY_ONE].into_iter().chain([usize::MAX]);
        let mut result = pages.map(|most| other.resume(&keys, most, store));
        let last = result.find(|result| *result != Ok(SOME)).unwrap_or(Ok(SOME));
        match last.and_then(|_| client.resume(&keys, most.into(), store)) {
            Ok(mark) => cx.mark(mark),
            Err(wrong) => cx.fail(format!("a reader that follows bookmarks must get every change: the reader of {keys:?} {wrong}")),
        }
    }
}

impl BookmarkClient {
    fn resume(&mut self, keys: &Keys, most: usize, store: &Store) -> Result<&'static str, String> {
        let (dag, chains, pattern) = (store.dag(), store.chains(), keys.pattern());
        let position = self.bookmark.as_ref().map(|bookmark| bookmark.told(chains));
        let left = match &position {
            Some(Ok(position)) => changes(dag, chains, position, &pattern),
            Some(Err(Lost::Behind)) => return Ok("reader ahead of a node"),
            Some(Err(Lost::Forgotten)) | None => None,
        };
        let all = || {
            let matching = scan(dag, &[], &[]).filter(|(key, _)| pattern.matches(key));
            matching.map(|(key, reading)| (key, known(reading.found, reading.conflict, store)))
        };
        let Some((left, mut position)) = left.zip(position.and_then(Result::ok)) else {
            self.known = all().collect();
            self.bookmark = Bookmark::of(&ReadPosition::all(chains), chains);
            return Ok("reader begins");
        };
        for change in left.iter().take(most) {
            let reading = read(dag, &change.key);
            match known(reading.found, reading.conflict, store) {
                (Holds::Nothing, _) => self.known.remove(&change.key),
                holds => self.known.insert(change.key.clone(), holds),
            };
            position.pass(change, chains);
        }
        if left.len() > most {
            self.bookmark = Bookmark::of(&position, chains);
            return Ok(SOME);
        }
        self.bookmark = Bookmark::of(&ReadPosition::all(chains), chains);
        if let Some((key, _)) = all().find(|(key, holds)| self.known.get(key) != Some(holds)) {
            return Err(format!("missed a change to key {:?}", String::from_utf8_lossy(&key)));
        }
        if self.known.len() > all().count() {
            return Err("missed a deletion".to_owned());
        }
        Ok("reader got all changes")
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
