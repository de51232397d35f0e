//! Tests of readers that move between sites with a bookmark. Each must end up with the same values
//! as the last site.

use alloc::string::String;

use quorate_machine::sorted::SortedMap;

use super::pruned::{World, moves};
use super::*;
use crate::bookmark::{Bookmark, Change as Changed, Lost, ReadPosition, changes, changes_since};
use crate::dag::Dag;
use crate::value::{Reading, scan};
use crate::watch::Pattern;

/// The value of every key, in a form that is identical at every site.
type Known = SortedMap<Vec<u8>, String>;

fn known(site: &Site) -> Known {
    let all = scan(site.store.dag(), &[], &[]);
    all.map(|(key, reading)| (key, shown(site, &reading))).collect()
}

fn shown(site: &Site, reading: &Reading) -> String {
    match &reading.found {
        Found::Register(write) => {
            alloc::format!("{:?} {} {}", site.store.link(write), write.op, reading.conflict)
        }
        found => alloc::format!("{found:?} {}", reading.conflict),
    }
}

/// Applies one change to a reader's view.
fn apply_change(view: &mut Known, site: &Site, change: &Changed) {
    let reading = read(site.store.dag(), &change.key);
    match reading.found {
        Found::Nothing => view.remove(&change.key),
        _ => view.insert(change.key.clone(), shown(site, &reading)),
    };
}

fn everything() -> Pattern {
    Pattern::Prefix(Bytes::new())
}

/// A reader that moves between sites with a bookmark.
#[derive(Default)]
struct RoamingReader {
    known: Known,
    bookmark: Option<Bookmark>,
}

impl RoamingReader {
    /// Reads at most `most` changes from `site`. Returns whether the reader has caught up.
    fn visit(&mut self, site: &Site, most: usize) -> bool {
        let (dag, chains) = (site.store.dag(), site.store.chains());
        let mut position = match self.bookmark.as_ref().map(|bookmark| bookmark.told(chains)) {
            Some(Ok(position)) => position,
            Some(Err(Lost::Behind)) => return false,
            None | Some(Err(Lost::Forgotten)) => {
                self.known = known(site);
                self.bookmark = Bookmark::of(&ReadPosition::all(chains), chains);
                return true;
            }
        };
        let all = changes(dag, chains, &position, &everything()).unwrap();
        for (n, change) in all.iter().enumerate().take(most) {
            apply_change(&mut self.known, site, change);
            position.pass(change, chains);
            let bookmark =
                Bookmark::of(&position, chains).expect("the position is above the pruned prefix");
            let again = bookmark.told(chains).expect("the bookmark was created at this site");
            let rest = changes(dag, chains, &again, &everything()).unwrap();
            assert_eq!(rest, all[n + 1..], "no change is lost or delivered twice");
            self.bookmark = Some(bookmark);
        }
        if all.len() <= most {
            assert_eq!(self.known, known(site));
        }
        all.len() <= most
    }
}

/// A reader that stays at one site.
struct LocalReader {
    known: Known,
    last: (Dag, ReadPosition),
}

impl LocalReader {
    fn new(site: &Site) -> LocalReader {
        let last = (site.store.dag().clone(), ReadPosition::all(site.store.chains()));
        LocalReader { known: known(site), last }
    }

    fn poll(&mut self, site: &Site) {
        let now = (site.store.dag(), site.store.chains());
        let (before, position) = &self.last;
        for change in changes_since(before, now, position, &everything()).unwrap() {
            apply_change(&mut self.known, site, &change);
        }
        assert_eq!(self.known, known(site));
        self.last = (now.0.clone(), ReadPosition::all(now.1));
    }
}

/// A key is still to be delivered because of a write on a branch that has since been lost.
#[test]
fn a_bookmark_detects_another_branch_of_the_same_length() {
    let mut sites = mesh();
    let mut traveller = RoamingReader::default();
    for step in [Step::Write(2, 0, 0), Step::Exchange(2, 1)] {
        run(&mut sites, &step);
    }
    traveller.visit(&sites[1], 1);
    for step in [Step::Add(3, 1), Step::Write(3, 0, 0), Step::Exchange(1, 3), Step::Add(3, 1)] {
        run(&mut sites, &step);
    }
    traveller.visit(&sites[3], 1);
    for step in [Step::Rewind(3, 1), Step::Add(3, 0)] {
        run(&mut sites, &step);
    }
    gossip(&mut sites);
    if !traveller.visit(&sites[1], usize::MAX) {
        traveller = RoamingReader::default();
        assert!(traveller.visit(&sites[1], usize::MAX));
    }
}

proptest! {
    #[test]
    fn readers_lose_nothing_whoever_prunes(
        steps in proptest::collection::vec((moves(), 0usize..4, 0usize..4), 1..80),
    ) {
        let mut world = World::of(mesh());
        let mut traveller = RoamingReader::default();
        let mut residents: Vec<LocalReader> = world.sites.iter().map(LocalReader::new).collect();
        for (step, site, most) in steps {
            world.act(&step);
            traveller.visit(&world.sites[site], most);
            residents[site].poll(&world.sites[site]);
        }
        world.sync_all();
        prop_assert!(traveller.visit(&world.sites[1], usize::MAX));
        residents.iter_mut().zip(&world.sites).for_each(|(reader, site)| reader.poll(site));
    }

    #[test]
    fn readers_lose_nothing_where_chains_fork_and_members_go(
        steps in proptest::collection::vec((step(), 0usize..4, 0usize..4), 1..60),
    ) {
        let mut sites = mesh();
        let mut traveller = RoamingReader::default();
        let mut residents: Vec<LocalReader> = sites.iter().map(LocalReader::new).collect();
        for (step, at, most) in steps {
            run(&mut sites, &step);
            if let Step::Rewind(site, _) = step {
                residents[site] = LocalReader::new(&sites[site]);
            }
            traveller.visit(&sites[at], most);
            residents[at].poll(&sites[at]);
        }
        gossip(&mut sites);
        if !traveller.visit(&sites[1], usize::MAX) {
            // The reader saw entries that no longer exist, because the only site with them was
            // rolled back.
            traveller = RoamingReader::default();
            prop_assert!(traveller.visit(&sites[1], usize::MAX));
        }
        residents.iter_mut().zip(&sites).for_each(|(reader, site)| reader.poll(site));
    }
}

#[test]
fn changes_are_filtered_by_pattern() {
    let mut site = Site::new(0);
    let position = ReadPosition::all(site.store.chains());
    site.write(&[put("a", "1"), put("ab", "1"), put("a\0", "1"), put("b", "1")]).unwrap();
    site.write(&[put("ab", "2")]).unwrap();
    let keys = |pattern| {
        let found = changes(site.store.dag(), site.store.chains(), &position, &pattern).unwrap();
        let text = |change: Changed| String::from_utf8(change.key).unwrap();
        found.into_iter().map(text).collect::<Vec<_>>()
    };
    assert_eq!(keys(Pattern::Prefix(key("a"))), ["a", "a\0", "ab"]);
    assert_eq!(keys(Pattern::Key(key("a"))), ["a"]);
    assert_eq!(keys(Pattern::Glob(key("?"))), ["a", "b"]);
}
