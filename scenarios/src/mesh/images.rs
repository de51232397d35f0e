//! Images of the nodes' logs, taken while they run. At every restart, and in the end, a start from the last of them has to
//! come to the same as one that reads the whole log: whatever the crash has taken, and whatever was written, settled, cut
//! off or lost since. Or it is to see that the image is none of this log.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::Machine as _;
use quorate_core::node::{Body, Image, Node, Record, StoreRecord};
use quorate_core::store::Sealing;
use quorate_sim::{System as _, View};

use super::Mesh;
use super::checks::check_indexes;
use super::left::Sizes;
use super::probe::Probe;

/// So many records come between two images of a node: enough for something to reach back behind one.
const EVERY: u64 = 40;

/// The last image of each node, and what they wait for.
#[derive(Clone, Debug, Default)]
pub(super) struct Images {
    taken: BTreeMap<usize, (u64, Bytes)>,
    /// How long each log was when something of it was last forgotten. Until a later record is durable, a crash may
    /// bring that back, and hosts take no image.
    forgot: BTreeMap<usize, u64>,
}

impl Images {
    /// The log of `node`, which is so long, has forgotten something.
    pub(super) fn forgets(&mut self, node: usize, length: u64) {
        self.forgot.insert(node, length);
    }
}

/// What a start comes to.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    next: u64,
    reads: Hash,
    sizes: Sizes,
    tips: Vec<Tip>,
    sealing: Option<Sealing>,
    addresses: usize,
    parked: usize,
    rests_on: Hash,
}

impl Outcome {
    fn leave_out_what_is_read(&mut self) {
        (self.reads, self.sizes.writes) = (Hash::ZERO, 0);
        if let Some(sealing) = &mut self.sealing {
            (sealing.sealed, sealing.opening) = (0, 0);
        }
    }

    fn of(node: &Node) -> Option<Outcome> {
        let (store, status) = (node.store()?, node.status());
        Some(Outcome {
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
    /// Takes an image of `node` now and then.
    pub(super) fn take_image(&mut self, node: usize, view: &View<'_, Self>) {
        let Some(actor) = view.machine(node) else { return };
        let next = actor.node.next_record();
        let taken = self.images.taken.get(&node).map_or(0, |(taken, _)| *taken);
        if next.abs_diff(taken) < EVERY {
            return;
        }
        let settled = self.images.forgot.get(&node).is_none_or(|at| view.durable(node) > *at);
        if let Some(image) = actor.node.image().filter(|_| settled) {
            self.images.taken.insert(node, (next, drawn(&image)));
        }
    }

    /// Starts `node` once from its image and once without.
    pub(super) fn check_image(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some((_, image)) = self.images.taken.get(&node) else { return Ok(()) };
        let records = view.log(node).iter().filter_map(|(_, record)| match record {
            Record::Store(record) => Some((record.position, record.clone())),
            Record::Cluster(_) => None,
        });
        let records: BTreeMap<u64, StoreRecord> = records.collect();
        // What is damaged shows to whoever reads it, which is a start without an image.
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
        // Who has started from an image writes the next one.
        let next = again.image().map(|image| self.resumed(node, &drawn(&image), &records));
        let next = next.map(|next| next.ok_or(format!("node {node} refuses its newest image")));
        let mut whole = self.boot(node).node;
        records.into_values().for_each(|record| whole.restore(Record::Store(record)));
        let all: Vec<Node> = [whole, again].into_iter().chain(next.transpose()?).collect();
        // Who reads the whole log opens what is sealed later.
        let late = all.iter().any(Node::is_opening);
        let mut whole = None;
        for one in all {
            let mut outcome = Outcome::of(&one);
            outcome.iter_mut().filter(|_| late).for_each(Outcome::leave_out_what_is_read);
            let bearing = Probe::start(self, node, one, view).bearing();
            let it = (outcome, bearing.map_err(|wrong| format!("node {node} {wrong}"))?);
            match &whole {
                Some(whole) if it != *whole => {
                    return Err(format!(
                        "node {node} starts with {it:?} from an image, else {whole:?}"
                    ));
                }
                Some(_) => {}
                None => whole = Some(it),
            }
        }
        Ok(())
    }

    /// Another process of `node` that has read an image and the records since, if it takes that.
    fn resumed(
        &self,
        node: usize,
        image: &Bytes,
        records: &BTreeMap<u64, StoreRecord>,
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
    assert!(image.draw(&mut |page| {
        bytes.extend_from_slice(page);
        true
    }));
    bytes.into()
}
