//! The directories of a ring's partitions. Each owner writes to its directory, and transfers are slow,
//! fail, or finish after their node has lost the partition.
//!
//! Property: a program finds its predecessor's last write. With `discard_after` it may find an empty
//! directory instead, but never an older state.

use quorate_core::apps::definition::partition_data::{
    DirectoryId, PartitionData, Progress, Source,
};
use quorate_core::apps::record::{Key, View as Records};
use quorate_core::apps::ring::registry::RingKey;
use quorate_core::apps::ring::{Partition, RingInput};
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{HostCx, ms};

use super::{Apps, Command, Name};

#[derive(Clone, Debug, Default)]
pub(super) struct Directories {
    pub(super) settings: Option<PartitionData>,
    /// The last write in each directory of each node, or 0.
    contents: SortedMap<(usize, DirectoryId), u64>,
    /// The directory that each node's program would use for a partition.
    links: SortedMap<(usize, Partition), DirectoryId>,
    last_writes: SortedMap<Partition, u64>,
}

impl Apps {
    pub(super) fn prepare_directory(
        &mut self,
        (app, run): (Name, u64),
        directory: DirectoryId,
        source: Source,
        cx: &mut HostCx<'_, Self>,
    ) {
        let (node, view, all) = (cx.node(), cx.view(), &mut self.rings.directories);
        let contents = match source {
            Source::Empty => Some(&0),
            Source::Local => all.contents.get(&(node, directory)),
            Source::Remote(from) => {
                let other = view.index(from.node.0).filter(|it| view.running(*it));
                other.and_then(|other| all.contents.get(&(other, from.directory)))
            }
        };
        let is_healed = view.healed().is_some();
        let progress = match contents.copied() {
            None => Progress::Unavailable("unreachable".into()),
            Some(_) if !is_healed && cx.rng().below(10) == 0 => {
                Progress::Failed("disk full".into())
            }
            Some(contents) => {
                all.contents.entry((node, directory)).or_insert(contents);
                all.links.insert((node, directory.partition), directory);
                Progress::Done
            }
        };
        let delay_us =
            1 + (cx.rng().below(ms(if is_healed { 20 } else { 4_000 })) >> cx.rng().below(10));
        cx.command_after(
            delay_us,
            Command::Ring { app, news: RingInput::Prepared { run, directory, progress } },
        );
    }

    /// Simulates a program that reads and writes the directory of a partition that it has gained.
    pub(super) fn use_directory(
        &mut self,
        app: &Name,
        partition: Partition,
        cx: &mut HostCx<'_, Self>,
    ) {
        let is_member =
            self.seat(cx.node(), app).is_some_and(|(lease, _)| self.registry.is_lease_valid(lease));
        let (node, all) = (cx.node(), &mut self.rings.directories);
        let Some(settings) = all.settings.as_ref().filter(|_| is_member) else { return };
        let (key, mut records) =
            (Key::Ring(app.clone(), RingKey::Data(partition)).text(), Records::default());
        records.take(key.as_bytes(), self.registry.get(&key).as_deref());
        for current in records.ring(app).iter().flat_map(|it| it.locations().values()) {
            all.contents.retain(|(_, it), _| {
                it.partition != partition || it.disposal(current.directory).is_none()
            });
        }
        let last = all.last_writes.entry(partition).or_default();
        match all.links.get(&(node, partition)).and_then(|it| all.contents.get_mut(&(node, *it))) {
            Some(found) if found == last || *found == 0 && settings.discard_after.is_some() => {
                cx.mark(if found == last { "partition data kept" } else { "partition data discarded" });
                *last += 1;
                *found = *last;
            }
            found => cx.fail(format!(
                "a partition's directory must have its last write: expected {last} in {partition}, found {found:?}"
            )),
        }
    }
}
