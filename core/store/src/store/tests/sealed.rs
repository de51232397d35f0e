//! Tests of encrypted stores. In any order of entries and keys, members read the same values and
//! non-members read nothing.

use alloc::collections::BTreeSet;

use super::*;
use crate::entry::Newcomers;

const SEAL: Change = Change::Seal { newcomers: Newcomers::ReadAll };

impl Site {
    /// Creates a site that holds the store without any key, like a mirror.
    pub(super) fn without_keys(n: u8) -> Site {
        let store = Store::new(identity(n).id(), founding(), verify, 0);
        Site { store, ..Site::new(n) }
    }

    /// Decrypts all entries whose key is now available.
    pub(super) fn open(&mut self) {
        loop {
            let positions = self.store.next_to_open();
            if positions.is_empty() {
                return;
            }
            let entries: Vec<Entry> = positions.iter().map(|at| self.log[at].clone()).collect();
            let mut out = Vec::new();
            self.store.open(&entries, &mut out);
            self.take(out);
        }
    }

    /// Distributes missing keys. Returns whether an entry was written.
    pub(super) fn hand_out(&mut self) -> bool {
        self.wall += 1;
        let mut out = Vec::new();
        let identity = self.identity.clone();
        let done = self.store.hand_out(&identity, WallTime(self.wall), &mut out);
        let written = !out.is_empty();
        self.take(out);
        done.is_ok() && written
    }

    pub(super) fn sealing(&self) -> Sealing {
        self.store.sealing().expect("the store is encrypted")
    }
}

/// Exchanges entries and distributes keys until no member is missing one.
fn sync_with_keys(sites: &mut [Site]) {
    for _ in 0..20 {
        gossip(sites);
        sites.iter_mut().for_each(Site::open);
        // One distribution per round is enough. A non-member, or a site with no key to give, writes
        // nothing.
        if !(0..sites.len()).any(|n| sites[n].hand_out()) {
            return;
        }
    }
    panic!("key distribution does not terminate");
}

fn is_active(sites: &[Site], n: usize) -> bool {
    sites[0].store.membership().is_active(&identity(n as u8).id())
}

#[test]
fn members_read_and_others_hold() {
    let mut sites = mesh();
    sites[0].write(&[SEAL]).unwrap();
    sites.push(Site::without_keys(9));
    gossip(&mut sites);
    sites[1].write(&[put("colour", "green"), Change::Add { key: key("n"), delta: 3 }]).unwrap();
    gossip(&mut sites);
    assert_eq!(read(sites[2].store.dag(), b"n").found, Found::Counter(3));
    assert!(sites[4].store.dag().is_empty(), "a site without keys applies no writes");
    assert_eq!(sites[4].store.chains().of(&identity(1).id()).unwrap().height(), 1);
    let output = alloc::format!("{:?}", sites[4].log.values().map(Entry::ops).collect::<Vec<_>>());
    assert!(!output.contains("green") && !output.contains("colour"), "{output}");
}

#[test]
fn a_removal_and_a_departure_change_the_key() {
    let mut sites = mesh();
    sites[0].write(&[SEAL]).unwrap();
    gossip(&mut sites);
    let remove = |n| Change::Remove { node: identity(n).id() };
    sites[0].write(&[remove(1), put("k", "v")]).unwrap();
    assert_eq!(sites[0].sealing().epochs, 2);
    let last = sites[0].log.values().next_back().unwrap().clone();
    gossip(&mut sites);
    assert!(
        sites[1].store.keyring().open(&last).is_none(),
        "a member cannot decrypt the entry that removes it"
    );
    assert!(sites[2].store.keyring().open(&last).is_some());
    sites[2].write(&[remove(2)]).unwrap();
    gossip(&mut sites);
    assert_eq!(sites[3].sealing().epochs, 2, "a leaving member does not rotate the key");
    sites[3].write(&[put("k", "w")]).unwrap();
    assert_eq!(sites[3].sealing().epochs, 3, "the next writer rotates the key");
    let readers = sites[3].store.keyring().newest_readers(sites[3].store.membership());
    assert_eq!(readers, BTreeSet::from([identity(0).id(), identity(3).id()]));
}

#[test]
fn a_member_invited_during_a_key_rotation_gets_the_new_key() {
    let mut sites = mesh();
    sites[0].write(&[SEAL]).unwrap();
    gossip(&mut sites);
    sites[1].write(&[Change::Invite { node: identity(7).id() }]).unwrap();
    sites[2].write(&[Change::RotateKey, put("k", "v")]).unwrap();
    sites.push(Site::new(7));
    gossip(&mut sites);
    sites[4].open();
    assert_eq!(sites[4].sealing().sealed, 1);
    assert!(sites[0].hand_out());
    assert!(!sites[0].hand_out(), "no key is missing after the first distribution");
    sync_with_keys(&mut sites);
    assert_eq!(sites[4].text("k").as_deref(), Some(&b"v"[..]));
    assert_eq!(sites[4].store.digest(), sites[0].store.digest());
}

#[test]
fn a_newcomer_reads_from_now_on_or_everything() {
    for newcomers in [Newcomers::ReadAll, Newcomers::ReadFromNow] {
        let mut sites = mesh();
        sites[0].write(&[Change::Seal { newcomers }]).unwrap();
        sites[0].write(&[put("before", "1")]).unwrap();
        sites[0].write(&[Change::RotateKey]).unwrap();
        sites[0].write(&[put("between", "2")]).unwrap();
        sites[0].write(&[Change::Invite { node: identity(7).id() }]).unwrap();
        sites[0].write(&[put("after", "3")]).unwrap();
        sites.push(Site::new(7));
        sync_with_keys(&mut sites);
        let read = ["before", "between", "after"].map(|name| sites[4].text(name).is_some());
        let all = newcomers == Newcomers::ReadAll;
        assert_eq!(read, [all, all, true]);
        assert_eq!(sites[4].sealing().sealed, if all { 0 } else { 2 });
    }
}

#[test]
fn a_guest_is_given_one_key_that_opens_all_before_it() {
    let mut sites = mesh();
    sites[0].write(&[SEAL]).unwrap();
    sites[0].write(&[put("k", "v")]).unwrap();
    // The second key is never used for a write.
    sites[0].write(&[Change::RotateKey]).unwrap();
    sites[0].write(&[Change::RotateKey]).unwrap();
    sites[0].write(&[Change::Invite { node: identity(7).id() }]).unwrap();
    let invitation = sites[0].log.values().next_back().unwrap().clone();
    assert_eq!(invitation.ops().len(), 2, "{:?}", invitation.ops());
    sites.push(Site::new(7));
    gossip(&mut sites);
    sites[4].open();
    assert_eq!(sites[4].text("k").as_deref(), Some(&b"v"[..]));
    assert!(!sites[0].hand_out());
}

#[test]
fn nothing_is_added_to_a_counter_before_its_own_additions_are_read() {
    let mut sites = mesh();
    let invitations = sites[0].entries();
    sites[0].write(&[SEAL]).unwrap();
    gossip(&mut sites);
    let add = || [Change::Add { key: key("n"), delta: 5 }];
    sites[1].write(&add()).unwrap();
    // Site 1 has lost its disk, and receives its own entry before the key.
    let own = sites[1].log.values().next_back().unwrap().clone();
    let mut again = Site::new(1);
    again.ingest(&invitations);
    again.ingest(&[own]);
    assert_eq!(again.write(&add()), Err(WriteError::Unread { key: key("n") }));
    again.ingest(&sites[0].entries());
    again.open();
    again.write(&add()).unwrap();
    assert_eq!(read(again.store.dag(), b"n").found, Found::Counter(10));
}

#[test]
fn entries_above_a_cut_do_not_count_as_undecrypted() {
    let mut sites = mesh();
    sites[0].write(&[SEAL]).unwrap();
    gossip(&mut sites);
    // Site 3 rotates the key, and is removed at a height below that entry. Only the new node
    // receives the entry before the removal.
    sites[3].write(&[Change::RotateKey, put("k", "v")]).unwrap();
    let mut newcomer = Site::new(7);
    newcomer.ingest(&sites[3].entries());
    assert_eq!(newcomer.sealing().sealed, 1);
    sites[0].write(&[Change::Remove { node: identity(3).id() }]).unwrap();
    sites[0].write(&[Change::Invite { node: identity(7).id() }, put("k", "w")]).unwrap();
    newcomer.ingest(&sites[0].entries());
    newcomer.open();
    assert_eq!(newcomer.store.chains().of(&identity(3).id()).unwrap().held(), 1);
    assert_eq!(newcomer.sealing().sealed, 0, "an entry above a cut does not count as undecrypted");
    assert_eq!(newcomer.describe(), sites[0].describe());
}

#[test]
fn a_key_of_small_order_is_given_nothing() {
    let mut sites = mesh();
    sites[0].write(&[SEAL]).unwrap();
    let mut one = [0; 32];
    one[0] = 1;
    sites[0].write(&[Change::Invite { node: NodeId(one) }]).unwrap();
    assert!(!sites[0].hand_out());
    let readers = sites[0].store.keyring().newest_readers(sites[0].store.membership());
    assert!(!readers.contains(&NodeId(one)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// After any writes, key rotations and removals, delivered in any order, all remaining members
    /// read the same. So does a new member that started without a key.
    #[test]
    fn keys_may_come_in_any_order(
        steps in proptest::collection::vec((0usize..4, 0u8..10, 0u8..3, any::<u16>()), 1..40),
        order in any::<u64>(),
    ) {
        let mut sites = mesh();
        sites[0].write(&[SEAL]).unwrap();
        gossip(&mut sites);
        for (n, (by, what, name, random)) in steps.iter().enumerate() {
            let name = alloc::format!("k{name}");
            let change = match what {
                0 => Change::RotateKey,
                1 if *by == 0 && random % 4 == 0 => Change::Remove { node: identity(3).id() },
                1 => Change::Delete { key: key(&name) },
                2 | 3 => Change::Add { key: key("count"), delta: i64::from(*random) },
                4 => Change::SetAdd { key: key("set"), member: key(&name) },
                5 => Change::SetRemove { key: key("set"), member: key(&name) },
                _ => put(&name, &n.to_string()),
            };
            // The write is rejected if it is invalid in the site's current state.
            let _ = sites[*by].write(&[change]);
            if random % 5 == 0 {
                let entries = sites[*by].entries();
                let to = usize::from(random / 5 % 4);
                sites[to].ingest(&entries);
                sites[to].open();
            }
        }
        sites[0].write(&[Change::Invite { node: identity(7).id() }]).unwrap();
        let mut newcomer = Site::new(7);
        let mut entries: Vec<Entry> = sites.iter().flat_map(Site::entries).collect();
        entries.sort_by_key(|entry| Hash::of(&[&order.to_le_bytes()[..], &entry.hash().0].concat()));
        for entry in &entries {
            newcomer.ingest(core::slice::from_ref(entry));
        }
        sites.push(newcomer);
        sync_with_keys(&mut sites);
        for n in (1..5).filter(|n| *n == 4 || is_active(&sites, *n)) {
            prop_assert_eq!(sites[n].sealing().sealed + sites[n].sealing().opening, 0);
            prop_assert_eq!(sites[n].describe(), sites[0].describe());
        }
        // The new member reads the same after a restart.
        let restarted = Site { store: sites[4].restarted(), ..sites[4].clone() };
        let mut restarted = restarted;
        restarted.open();
        prop_assert_eq!(restarted.describe(), sites[4].describe());
    }
}
