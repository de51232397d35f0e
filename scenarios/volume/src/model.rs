//! What the programs have written: a tree of states, in which each write leads to a child.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_volume::{BLOCK_BYTES, checksum};

pub(crate) const SECTOR_BYTES: u64 = 512;
const SECTORS: u64 = BLOCK_BYTES as u64 / SECTOR_BYTES;

/// The contents of a volume: for each sector that is not zeros, the number that fills it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents(BTreeMap<u32, [u32; SECTORS as usize]>);

impl Contents {
    pub(crate) fn blocks(&self) -> impl Iterator<Item = u32> {
        self.0.keys().copied()
    }

    pub(crate) fn block(&self, block: u32) -> Vec<u8> {
        self.read(sectors_of(block))
    }

    pub(crate) fn read(&self, sectors: Range<u64>) -> Vec<u8> {
        let stamp = |sector: u64| {
            let stamps = self.0.get(&((sector / SECTORS) as u32));
            stamps.map_or(0, |stamps| stamps[(sector % SECTORS) as usize])
        };
        sectors.map(|sector| filled(stamp(sector), 1)).collect::<Vec<_>>().concat()
    }

    fn sum(&self, block: u32) -> u64 {
        checksum(block, &self.block(block))
    }
}

pub(crate) fn sectors_of(block: u32) -> Range<u64> {
    u64::from(block) * SECTORS..(u64::from(block) + 1) * SECTORS
}

/// Returns the data of this many sectors that are filled with `stamp`.
pub(crate) fn filled(stamp: u32, sectors: u64) -> Vec<u8> {
    stamp.to_le_bytes().repeat((sectors * SECTOR_BYTES / 4) as usize)
}

/// An index into [`Model::states`]. A state's is higher than its parent's.
pub(crate) type StateId = usize;

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    parent: StateId,
    pub(crate) contents: Contents,
    /// Identifies the contents, as the checksum of a replica's position does.
    root: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) states: Vec<State>,
    /// The latest state that a flush has acknowledged.
    pub(crate) flushed: StateId,
}

impl Default for Model {
    fn default() -> Model {
        Model { states: vec![State::default()], flushed: 0 }
    }
}

impl Model {
    /// Returns the state after filling `sectors` with `stamp`.
    pub(crate) fn write(&mut self, parent: StateId, sectors: Range<u64>, stamp: u32) -> StateId {
        let State { contents: before, root, .. } = &self.states[parent];
        let mut state = State { parent, contents: before.clone(), root: *root };
        let blocks = (sectors.start / SECTORS) as u32..sectors.end.div_ceil(SECTORS) as u32;
        for block in blocks.filter(|block| stamp != 0 || before.0.contains_key(block)) {
            let stamps = state.contents.0.entry(block).or_default();
            for sector in sectors_of(block).filter(|sector| sectors.contains(sector)) {
                stamps[(sector % SECTORS) as usize] = stamp;
            }
            if *stamps == [0; SECTORS as usize] {
                state.contents.0.remove(&block);
            }
            state.root = state.root.wrapping_sub(before.sum(block));
            state.root = state.root.wrapping_add(state.contents.sum(block));
        }
        self.states.push(state);
        self.states.len() - 1
    }

    /// Returns the state after filling whole blocks with their stamps at once. It is known by `root`.
    pub(crate) fn transact(
        &mut self,
        parent: StateId,
        blocks: &BTreeMap<u32, u32>,
        root: u64,
    ) -> StateId {
        let mut contents = self.states[parent].contents.clone();
        contents.0.extend(blocks.iter().map(|(block, stamp)| (*block, [*stamp; SECTORS as usize])));
        contents.0.retain(|_, stamps| *stamps != [0; SECTORS as usize]);
        self.states.push(State { parent, contents, root });
        self.states.len() - 1
    }

    /// Allows the contents of `earlier` to follow `parent`.
    pub(crate) fn restore(&mut self, parent: StateId, earlier: StateId) {
        self.states.push(State { parent, ..self.states[earlier].clone() });
    }

    /// Returns whether `state` is `ancestor`, or has come from it.
    pub(crate) fn includes(&self, mut state: StateId, ancestor: StateId) -> bool {
        while state > ancestor {
            state = self.states[state].parent;
        }
        state == ancestor
    }

    /// Returns whether a write that `state` does not include has replaced its contents of `block`. The
    /// replicas that had that write have lost their copy of the block.
    pub(crate) fn was_overwritten_in_vain(&self, state: StateId, block: u32) -> bool {
        let has_it = |id: StateId| {
            self.states[id].contents.0.get(&block) == self.states[state].contents.0.get(&block)
        };
        let mut abandoned = (0..self.states.len()).filter(|id| !self.includes(state, *id));
        abandoned.any(|id| has_it(self.states[id].parent) && !has_it(id))
    }

    /// Returns the latest state with this root that includes `ancestor`.
    pub(crate) fn find(&self, root: u64, ancestor: StateId) -> Option<StateId> {
        let mut later = (ancestor..self.states.len()).rev();
        later.find(|id| self.states[*id].root == root && self.includes(*id, ancestor))
    }
}
