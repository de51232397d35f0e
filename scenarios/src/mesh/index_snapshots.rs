//! Index snapshots, taken while nodes run. At every restart and at the end, a start from the latest
//! index snapshot must either reject it or give the same state as replaying the whole log, whatever
//! was written, pruned, truncated or lost since.

use bytes::Bytes;
use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::Machine as _;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Body, Image, Node, Record, StoreRecord};
use quorate_core::store::Sealing;
use quorate_sim::{System as _, View};

use super::Mesh;
use super::checks::check_indexes;
use super::probe::Probe;
use super::retained_state::Sizes;

/// Number of records between two index snapshots: enough for later changes to affect records that a
/// snapshot covers.
const EVERY: u64 = 40;

/// The latest index snapshot of each node, and the deletions that delay the next.
#[derive(Clone, Debug, Default)]
pub(super) struct IndexSnapshots {
    taken: SortedMap<usize, (u64, Bytes)>,
    /// Length of each log at its last deletion. Until a later record is durable a crash may undo
    /// the deletion, so hosts take no index snapshot.
    forgot: SortedMap<usize, u64>,
}

impl IndexSnapshots {
    /// Records a deletion from the log of `node`, which has `length` records.
    pub(super) fn forgets(&mut self, node: usize, length: u64) {
        self.forgot.insert(node, length);
    }
}

/// A summary of a node's state after startup.
#[derive(Debug, PartialEq, Eq)]
struct StartupState {
    next: u64,
    reads: Hash,
    sizes: Sizes,
    tips: Vec<Tip>,
    sealing: Option<Sealing>,
    addresses: usize,
    parked: usize,
    rests_on: Hash,
}

impl StartupState {
    fn leave_out_what_is_read(&mut self) {
        (self.reads, self.sizes.writes) = (Hash::ZERO, 0);
        if let Some(sealing) = &mut self.sealing {
            (sealing.sealed, sealing.opening) = (0, 0);
        }
    }

    fn of(node: &Node) -> Option<StartupState> {
        let (store, status) = (node.store()?, node.status());
        Some(StartupState {
            next: node.next_record(),
            reads: store.digest(),
            sizes: Sizes::of(store),
            tips: store.membership().iter().map(|(id, _)| store.tip(id)).collect(),
            sealing: status.sealing,
            addresses: node.contacts().count(),
            parked: status.parked,
            rests_on: node.rests_on(),
        })
    }
}

impl Mesh {
    /// Takes an index snapshot of `node` if one is due.
    pub(super) fn take_image(&mut self, node: usize, view: &View<'_, Self>) {
        let Some(actor) = view.machine(node) else { return };
        let next = actor.node.next_record();
        let taken = self.images.taken.get(&node).map_or(0, |(taken, _)| *taken);
        if next.abs_diff(taken) < EVERY {
            return;
        }
        let is_durable = self.images.forgot.get(&node).is_none_or(|at| view.durable(node) > *at);
        if let Some(image) = actor.node.image().filter(|_| is_durable) {
            self.images.taken.insert(node, (next, drawn(&image)));
        }
    }

    /// Starts `node` with and without its index snapshot, and compares the results.
    pub(super) fn check_image(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some((_, image)) = self.images.taken.get(&node) else { return Ok(()) };
        let records = view.log(node).iter().filter_map(|(_, record)| match record {
            Record::Store(record) => Some((record.position, record.clone())),
            Record::Cluster(_) => None,
        });
        let records: SortedMap<u64, StoreRecord> = records.collect();
        // Damage is noticed only by a start that reads every record.
        let damaged =
            |record: &StoreRecord| matches!(&record.body, Body::Entry(of) if of.is_empty());
        let repairs = view.machine(node).is_some_and(|actor| actor.node.status().damaged > 0);
        if repairs || records.values().any(damaged) {
            return Ok(());
        }
        let Some(again) = self.resumed(node, image, &records) else {
            view.mark("image refused");
            return Ok(());
        };
        view.mark("image taken up");
        again.check();
        again.store().map_or(Ok(()), |store| check_indexes(node, store))?;
        // A node that started from an index snapshot must be able to write a valid new one.
        let next = again.image().map(|image| self.resumed(node, &drawn(&image), &records));
        let next = next.map(|next| {
            next.ok_or(format!(
                "a fresh index snapshot must be accepted: node {node} refuses its own"
            ))
        });
        let mut whole = self.boot(node).node;
        records.into_values().for_each(|record| whole.restore(Record::Store(record)));
        let all: Vec<Node> = [whole, again].into_iter().chain(next.transpose()?).collect();
        // A full replay decrypts entries later than a start from an index snapshot.
        let late = all.iter().any(Node::is_opening);
        let mut whole = None;
        for one in all {
            let mut outcome = StartupState::of(&one);
            outcome.iter_mut().filter(|_| late).for_each(StartupState::leave_out_what_is_read);
            let behaviour = Probe::start(self, node, one, view).startup_behaviour();
            let it = (outcome, behaviour.map_err(|wrong| format!("{wrong} (at node {node})"))?);
            match &whole {
                Some(whole) if it != *whole => {
                    return Err(quorate_sim::mismatch(
                        format!(
                            "node {node} must start from its index snapshot as from a full replay"
                        ),
                        whole,
                        &it,
                    ));
                }
                Some(_) => {}
                None => whole = Some(it),
            }
        }
        Ok(())
    }

    /// Restores a new instance of `node` from an index snapshot and the later records. Returns
    /// `None` if it rejects the snapshot.
    fn resumed(
        &self,
        node: usize,
        image: &Bytes,
        records: &SortedMap<u64, StoreRecord>,
    ) -> Option<Node> {
        let mut again = self.boot(node).node;
        let mut recall =
            |positions: &[u64]| positions.iter().map(|at| records.get(at).cloned()).collect();
        let next = again.resume(image, &mut recall)?;
        records.range(next..).for_each(|(_, record)| again.restore(Record::Store(record.clone())));
        Some(again)
    }
}

fn drawn(image: &Image) -> Bytes {
    let mut bytes = Vec::new();
    assert!(
        image.draw(&mut |page| {
            bytes.extend_from_slice(page);
            true
        }),
        "an index snapshot must be written completely if no write fails"
    );
    bytes.into()
}
