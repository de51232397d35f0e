//! Serialization of the merged state in an [index snapshot](crate::image). The slot pages include
//! all replaced writes, since a later chain truncation may restore any of them.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::cow::{CowMap, CowVec};

use super::slots::{Slots, add_write, write};
use super::{Dag, Heads, SlotName, Write};
use crate::image::{Sink, Source};

impl Dag {
    pub(crate) fn write_image(&self, out: &mut Sink<'_>) {
        let slots = &self.slots;
        bug!(images_leave_out_the_past => let slots = &self.without_past());
        out.number(slots.len() as u64);
        out.number(slots.pages().count() as u64);
        for page in slots.pages() {
            if !out.is_open() {
                return;
            }
            out.counted(page);
        }
        out.number(slots.far().len() as u64);
        for (name, writes) in slots.far() {
            let mut past = Vec::new();
            writes.iter().for_each(|write| add_write(&mut past, write));
            out.counted(name.as_bytes());
            out.counted(&past);
        }
        out.number(self.undecided.len() as u64);
        self.undecided.keys().for_each(|name| out.counted(name.as_bytes()));
        out.number(self.referring.len() as u64);
        self.referring.keys().for_each(|name| out.counted(name.as_bytes()));
    }

    /// Deserializes the merged state. `from` is a reader over `image`.
    pub(crate) fn from_image(image: &Bytes, from: &mut Source<'_>) -> Option<Dag> {
        let slots = usize::try_from(from.number()?).ok()?;
        let pages = (0..from.count()?).map(|_| from.counted().map(|page| image.slice_ref(page)));
        let pages: Vec<Bytes> = pages.collect::<Option<_>>()?;
        let mut far = CowMap::new();
        for _ in 0..from.count()? {
            let (name, mut past) = (SlotName::encoded(from.counted()?), from.part()?);
            let mut writes = CowVec::<Write>::new();
            while !past.is_at_end() {
                writes.push(write(&mut past)?);
            }
            far.insert(name, writes);
        }
        let mut names = || {
            let mut names = CowMap::new();
            for _ in 0..from.count()? {
                names.insert(SlotName::encoded(from.counted()?), ());
            }
            Some(names)
        };
        let (undecided, referring) = (names()?, names()?);
        bug!(images_forget_references => let referring = CowMap::new());
        Some(Dag { slots: Slots::of_pages(pages, slots, far)?, undecided, referring })
    }

    /// Returns a copy of the slots without their replaced writes.
    fn without_past(&self) -> Slots {
        let mut slots = Slots::default();
        for (name, heads) in self.slots.iter() {
            let heads = Heads::from(heads.to_vec());
            slots.change(&SlotName::encoded(&name), |slot| slot.heads = heads);
        }
        slots
    }
}
