//! Tests that stores that prune at different times read the same as a store that never prunes.

use quorate_machine::sorted::SortedMap;

use super::*;
use crate::checkpoint::{self, Certificate, Checkpoint, Snapshot, covers, root};
use crate::entry::Entry;

/// One step of a randomized run with checkpoints.
#[derive(Clone, Debug)]
pub(super) enum Move {
    Do(Step),
    /// One entry that writes two keys.
    Both(usize, u8, u8),
    /// The site proposes a checkpoint. It becomes stable if enough sites can sign it.
    Propose(usize),
    /// The site receives the stable checkpoint with this index, counted from the newest.
    Hear(usize, usize),
}

pub(super) fn moves() -> impl Strategy<Value = Move> {
    let site = 0usize..4;
    let step = step().prop_filter("no forks, no removals", |step| {
        !matches!(step, Step::Rewind(..) | Step::Remove(..))
    });
    prop_oneof![
        12 => step.prop_map(Move::Do),
        3 => (site.clone(), 0u8..4, 0u8..4).prop_map(|(s, a, b)| Move::Both(s, a, b)),
        2 => site.clone().prop_map(Move::Propose),
        3 => (site, 0usize..3).prop_map(|(s, n)| Move::Hear(s, n)),
    ]
}

/// The sites, every entry that was ever written, and the stable checkpoints.
pub(super) struct World {
    pub(super) sites: Vec<Site>,
    pub(super) written: SortedMap<Hash, Entry>,
    pub(super) stable: Vec<Certificate>,
}

impl World {
    fn new() -> World {
        World::of(mesh())
    }

    pub(super) fn of(sites: Vec<Site>) -> World {
        let stable = Vec::new();
        let mut world = World { sites, written: SortedMap::new(), stable };
        world.note();
        world
    }

    pub(super) fn note(&mut self) {
        for entry in self.sites.iter().flat_map(Site::entries) {
            self.written.insert(entry.hash(), entry);
        }
    }

    pub(super) fn act(&mut self, step: &Move) {
        match step {
            Move::Do(Step::Exchange(from, to)) => self.send(*from, *to),
            Move::Do(step) => run(&mut self.sites, step),
            Move::Both(site, a, b) => {
                let [a, b] = [a, b].map(|n| put(&alloc::format!("k{n}"), "both"));
                let _ = self.sites[*site].write(&[a, b]);
            }
            Move::Propose(by) => self.propose(*by),
            Move::Hear(site, back) => {
                let at = self.stable.len().checked_sub(back + 1);
                let stable = at.map(|at| self.stable[at].clone());
                stable.into_iter().for_each(|stable| self.receive_checkpoint(*site, &stable));
            }
        }
        self.note();
    }

    /// Proposes a checkpoint. Every site that can sign does so, and the others count as absent. In
    /// an encrypted store, only a site that has decrypted all entries can propose.
    pub(super) fn propose(&mut self, by: usize) {
        let store = &self.sites[by].store;
        let (marks, at) = (store.marks(), WallTime(self.sites[by].wall));
        if store.readers_of(&marks) != Readers::This {
            return;
        }
        let retained = store.lasting(&marks);
        let found = root(&retained);
        let electorate = checkpoint::Electorate::of(founding().founder, &marks, &retained);
        let is_voter = |site: &&Site| electorate.contains(&site.identity.id());
        let signs = |site: &&Site| site.store.vouches_for(&marks);
        let signers: Vec<&Site> = self.sites.iter().filter(is_voter).filter(signs).collect();
        for signer in &signers {
            match signer.store.readers_of(&marks) {
                Readers::This => {
                    let lasting = signer.store.lasting(&marks);
                    assert_eq!(
                        root(&lasting),
                        found,
                        "all signers compute the same retained entries"
                    );
                }
                Readers::Others(readers) => {
                    assert!(readers.contains(&self.sites[by].identity.id()));
                }
            }
            let stated = signer.store.stated(&marks);
            let theirs = checkpoint::Electorate::of(founding().founder, &marks, &stated);
            assert!(
                theirs.iter().eq(electorate.iter()),
                "the required signers can be computed without a key"
            );
        }
        let absent = electorate.iter().filter(|id| signers.iter().all(|s| s.identity.id() != **id));
        let checkpoint = Checkpoint {
            store: store.id(),
            at,
            absent: absent.copied().collect(),
            entries: retained.len() as u64,
            bytes: retained.iter().map(|one| u64::from(one.meta.bytes)).sum(),
            root: found,
            marks,
        };
        let digest = checkpoint.digest();
        let mut certificate = Certificate { checkpoint, signatures: Vec::new() };
        for signer in signers {
            certificate.add(signer.identity.id(), checkpoint::sign(&signer.identity, &digest));
        }
        if certificate.is_stable(&electorate) {
            self.stable.push(certificate);
        }
    }

    /// Applies a checkpoint at a site, using a snapshot if the site does not have all covered
    /// entries.
    pub(super) fn receive_checkpoint(&mut self, site: usize, stable: &Certificate) {
        let marks = &stable.checkpoint.marks;
        let (wall, mut out) = (WallTime(self.sites[site].wall), Vec::new());
        if covers(&self.sites[site].store.rest().marks, marks) {
            return;
        }
        let store = &self.sites[site].store;
        let both = checkpoint::together(&store.rest().marks, marks);
        let retained = if store.holds(marks) && store.readers_of(&both) == Readers::This {
            None
        } else {
            let Some(snapshot) = self.snapshot(site, stable) else { return };
            snapshot.check(founding().founder).expect("the snapshot matches its checkpoint");
            assert!(!self.sites[site].store.omits_members(marks, snapshot.retained()));
            Some(snapshot.into_parts().1)
        };
        let site = &mut self.sites[site];
        site.store.rest_on(stable.clone(), retained, wall, &mut out);
        site.take(out);
        site.store.check();
    }

    /// Builds the snapshot that a site whose base is exactly `stable` would send. Returns `None` if
    /// there is no such site.
    fn snapshot(&mut self, to: usize, stable: &Certificate) -> Option<Snapshot> {
        let has_base = |site: &&Site| site.store.rest().single() == Some(stable);
        let from = self.sites.iter().find(has_base)?.clone();
        let to = &mut self.sites[to];
        let mut snapshot = Snapshot::new(stable.clone(), from.identity.id(), Time::ZERO);
        for (position, _, ops) in from.store.retained(None) {
            let entry = &from.log[&position];
            let Link { author, seq, hash } = entry.link();
            let existing = to.store.position_of(&author, seq, &hash);
            let position = existing.unwrap_or_else(|| to.store.take_position());
            to.log.insert(position, entry.clone());
            snapshot.take(entry, ops, position, verify).expect("the entry belongs to the snapshot");
        }
        assert!(snapshot.is_whole());
        Some(snapshot)
    }

    /// Sends one site's base checkpoint, and then its later entries, to another site.
    pub(super) fn send(&mut self, from: usize, to: usize) {
        let rest = self.sites[from].store.rest().certificates.clone();
        rest.iter().for_each(|stable| self.receive_checkpoint(to, stable));
        let source = &self.sites[from].store;
        let (source, log) = (source.chains(), &self.sites[from].log);
        let above = source
            .by_author()
            .flat_map(|chain| (chain.mark() + 1..=chain.held()).filter_map(|seq| chain.get(seq)));
        let mut entries: Vec<_> =
            above.map(|meta| (meta.hlc, log[&meta.position].clone())).collect();
        entries.sort_by_key(|(hlc, _)| *hlc);
        let entries: Vec<Entry> = entries.into_iter().map(|(_, entry)| entry).collect();
        self.sites[to].ingest(&entries);
    }

    pub(super) fn sync_all(&mut self) {
        for _ in 0..3 {
            let all = 0..self.sites.len();
            for (from, to) in all.clone().flat_map(|from| all.clone().map(move |to| (from, to))) {
                self.send(from, to);
            }
        }
        self.note();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::default())]

    /// Regardless of which sites prune, when, and with which checkpoints, all end up reading the
    /// same as an archive that has every entry and has never pruned.
    #[test]
    fn pruned_stores_read_what_an_archive_reads(
        steps in proptest::collection::vec(moves(), 1..80),
    ) {
        let mut world = World::new();
        steps.iter().for_each(|step| world.act(step));
        world.sync_all();
        let mut archive = Site::new(9);
        let mut all: Vec<Entry> = world.written.values().cloned().collect();
        all.sort_by_key(|entry| entry.header().hlc);
        archive.ingest(&all);
        prop_assert!(archive.store.orphans().is_empty());
        for site in &world.sites {
            prop_assert_eq!(site.store.digest(), archive.store.digest(), "{}\n{}", site.describe(), archive.describe());
        }
        // Finish with a checkpoint that all sites sign and apply.
        world.propose(0);
        let last = world.stable.last().cloned();
        if let Some(last) = last.filter(|last| last.checkpoint.absent.is_empty()) {
            (0..4).for_each(|site| world.receive_checkpoint(site, &last));
            for site in &world.sites {
                prop_assert_eq!(site.store.digest(), archive.store.digest());
                prop_assert!(site.log.len() as u64 >= last.checkpoint.entries);
            }
        }
    }
}
