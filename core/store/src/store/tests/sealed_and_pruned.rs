//! Tests of encrypted stores that prune. A site with all keys reads the same as an archive, and a
//! site with some keys reads the part that they decrypt.

use quorate_machine::sorted::SortedMap;

use super::pruned::{Move, World, moves};
use super::*;
use crate::checkpoint::Retained;
use crate::entry::Newcomers;

/// The site that is invited during the run. `HOLDER` holds the store without a key.
const GUEST: usize = 4;
const HOLDER: usize = 5;

/// One step of a randomized run with encryption and checkpoints.
#[derive(Clone, Debug)]
enum Action {
    Move(Move),
    Write(u8),
    Send(usize, usize),
    Hear(usize),
    Invite(usize),
    Rotate(usize),
    Open(usize),
    HandOut(usize),
    Restart(usize),
}

fn turns() -> impl Strategy<Value = Action> {
    let site = 0usize..4;
    let any = 0usize..6;
    prop_oneof![
        12 => moves().prop_map(Action::Move),
        2 => (0u8..4).prop_map(Action::Write),
        4 => (any.clone(), any.clone()).prop_map(|(from, to)| Action::Send(from, to)),
        2 => any.clone().prop_map(Action::Hear),
        1 => site.clone().prop_map(Action::Invite),
        1 => site.clone().prop_map(Action::Rotate),
        3 => any.clone().prop_map(Action::Open),
        1 => site.prop_map(Action::HandOut),
        2 => any.prop_map(Action::Restart),
    ]
}

impl Site {
    /// Simulates a restart. Like a node, restores the base checkpoint first.
    fn restart(&mut self) {
        let rest = self.store.rest().clone();
        let lasting = self.store.retained(None).map(|(position, _, ops)| (position, ops.to_vec()));
        let lasting: SortedMap<u64, Vec<u16>> = lasting.collect();
        let retained = lasting.iter().map(|(position, ops)| {
            let entry = &self.log[position];
            let author = entry.header().author;
            let at = rest.marks.binary_search_by(|mark| mark.author.cmp(&author)).unwrap();
            Retained::of(entry, at as u32, *position, ops).unwrap()
        });
        let mut retained: Vec<Retained> = retained.collect();
        retained.sort_by_key(|one| (one.author, one.seq));
        let store = Store::new(self.identity.id(), founding(), verify, 0);
        let reads = self.identity.id() != identity(HOLDER as u8).id();
        let next = self.store.next_position();
        self.store = if reads { store.read_by(self.identity.clone()) } else { store };
        let (wall, mut out) = (WallTime(self.wall), Vec::new());
        if !rest.certificates.is_empty() {
            self.store.restore_rest(rest.certificates, retained, wall, &mut out);
        }
        for (position, entry) in &self.log {
            if !lasting.contains_key(position) {
                out.extend(self.store.restore(entry.clone(), *position, wall, false));
            }
        }
        self.store.restore_position(next.saturating_sub(1));
        self.take(out);
        self.store.check();
    }
}

/// Returns the archive's live heads that `reader` has the keys to decrypt.
fn readable(archive: &Site, reader: &Site) -> Vec<(Vec<u8>, Vec<Link>)> {
    let slots = archive.store.dag().slots_from(&[]).map(|(name, heads)| {
        let opens = |head: &&Write| {
            let entry = &archive.log[&archive.store.meta(head).position];
            usize::from(head.op) < entry.ops().len() || reader.store.keyring().open(entry).is_some()
        };
        let live = heads.iter().filter(|head| head.is_live()).filter(opens);
        (name, live.map(|head| archive.store.link(head)).collect::<Vec<Link>>())
    });
    slots.filter(|(_, heads)| !heads.is_empty()).collect()
}

impl World {
    fn turn(&mut self, turn: &Action) {
        match turn {
            Action::Move(step) => self.act(step),
            Action::Write(k) => {
                let _ = self.sites[GUEST].write(&[put(&alloc::format!("k{k}"), "guest")]);
            }
            Action::Send(from, to) => self.send(*from, *to),
            Action::Hear(site) => {
                let stable = self.stable.last().cloned();
                stable.into_iter().for_each(|stable| self.receive_checkpoint(*site, &stable));
            }
            Action::Invite(by) => {
                let node = identity(GUEST as u8).id();
                let _ = self.sites[*by].write(&[Change::Invite { node }]);
            }
            Action::Rotate(by) => {
                let _ = self.sites[*by].write(&[Change::RotateKey]);
            }
            Action::Open(site) => self.sites[*site].open(),
            Action::HandOut(by) => {
                self.sites[*by].hand_out();
            }
            Action::Restart(site) => self.sites[*site].restart(),
        }
        self.note();
    }

    /// Syncs all sites and distributes keys until no site is missing one that it should have.
    fn sync_with_keys(&mut self) {
        for _ in 0..20 {
            self.sync_all();
            self.sites.iter_mut().for_each(Site::open);
            if !(0..self.sites.len()).any(|n| self.sites[n].hand_out()) {
                return;
            }
        }
        panic!("key distribution does not terminate");
    }

    /// Returns a site that has every entry ever written and has never pruned.
    fn archive(&self) -> Site {
        let mut archive = Site::new(0);
        let mut all: Vec<Entry> = self.written.values().cloned().collect();
        all.sort_by_key(|entry| entry.header().hlc);
        archive.ingest(&all);
        archive.open();
        archive
    }
}

fn sealed(newcomers: Newcomers) -> World {
    let mut sites = mesh();
    sites[0].write(&[Change::Seal { newcomers }]).unwrap();
    gossip(&mut sites);
    sites.extend([Site::new(GUEST as u8), Site::without_keys(HOLDER as u8)]);
    World::of(sites)
}

proptest! {
    #![proptest_config(ProptestConfig::default())]

    /// After any pruning, restarts, key rotations and late keys, every site reads the same as an
    /// archive that never pruned, as far as its keys allow. A site without keys can still serve
    /// everything.
    #[test]
    fn sealed_stores_that_prune_read_what_an_archive_reads(
        turns in proptest::collection::vec(turns(), 1..80),
        from_now in any::<bool>(),
    ) {
        let newcomers = if from_now { Newcomers::ReadFromNow } else { Newcomers::ReadAll };
        let mut world = sealed(newcomers);
        turns.iter().for_each(|turn| world.turn(turn));
        world.sites[0].write(&[Change::Invite { node: identity(GUEST as u8).id() }]).ok();
        world.sync_with_keys();
        let archive = world.archive();
        prop_assert!(archive.store.orphans().is_empty());
        for site in &world.sites[..if from_now { GUEST } else { HOLDER }] {
            let sealing = site.sealing();
            prop_assert_eq!(sealing.sealed + sealing.opening, 0);
            prop_assert_eq!(site.store.digest(), archive.store.digest(), "{}\n{}", site.describe(), archive.describe());
        }
        world.propose(0);
        let last = world.stable.last().cloned();
        let Some(last) = last.filter(|last| last.checkpoint.absent.is_empty()) else { return Ok(()) };
        (0..world.sites.len()).for_each(|site| world.receive_checkpoint(site, &last));
        for site in &mut world.sites[..HOLDER] {
            site.open();
            prop_assert_eq!(readable(site, site), readable(&archive, site));
            prop_assert_eq!(site.log.len() as u64, last.checkpoint.entries);
        }
        // A member that has lost everything can recover from a holder without keys.
        let holder = world.sites.remove(HOLDER);
        prop_assert!(holder.store.dag().is_empty() && holder.sealing().keys == 0);
        prop_assert_eq!(holder.log.len() as u64, last.checkpoint.entries);
        let mut two = World::of(alloc::vec![holder, Site::new(1)]);
        two.send(0, 1);
        two.sites[1].open();
        prop_assert_eq!(two.sites[1].store.digest(), archive.store.digest());
    }
}
