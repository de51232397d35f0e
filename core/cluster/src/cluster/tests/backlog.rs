//! Tests of writes that arrive faster than the snapshot files are written.

use core::mem::take;

use quorate_machine::sorted::SortedMap;

use super::*;
use crate::cluster::files::{FileName, PIECE_BYTES, SnapshotDisk};

const VALUE_BYTES: usize = registry::MAX_VALUE_BYTES;
const HISTORY_BYTES: u64 = 1 << 20;
/// More than a full log holds.
const MAX_PUTS: usize = (2 * COMPACT_BYTES + 8 * HISTORY_BYTES) as usize / VALUE_BYTES;

#[derive(Default)]
struct MemoryDisk(SortedMap<FileName, Vec<u8>>);

impl SnapshotDisk for MemoryDisk {
    fn list(&mut self) -> Vec<FileName> {
        self.0.keys().copied().collect()
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Option<()> {
        let file = self.0.entry(name).or_default();
        let range = offset as usize..offset as usize + bytes.len();
        file.resize(file.len().max(range.end), 0);
        file[range].copy_from_slice(bytes);
        Some(())
    }

    fn sync(&mut self, _: FileName) -> Option<()> {
        Some(())
    }

    fn read(&mut self, name: FileName, offset: u64, length: usize) -> Option<Vec<u8>> {
        Some(self.0.get(&name)?.get(offset as usize..)?.get(..length)?.to_vec())
    }

    fn remove(&mut self, name: FileName) {
        self.0.remove(&name);
    }
}

fn large_put() -> Request {
    Request::Change(registry::Command::Put {
        key: b("k"),
        value: vec![0; VALUE_BYTES].into(),
        lease: None,
        previous: None,
        fence: None,
    })
}

/// Returns a cluster with snapshot files and a short history. No file job runs by itself.
fn cluster_with_files(nodes: usize) -> Net {
    let mut net = Net::new(nodes, Config::default());
    for n in 0..nodes {
        net.hosts[n].cluster = Cluster::new(net.config).rising_on_request();
        net.hosts[n].cluster.attach_snapshot_disk(&mut MemoryDisk::default(), PIECE_BYTES);
        net.step(n, Input::Start);
    }
    // The new machines have not seen their links come up.
    for cut in [true, false] {
        (0..nodes).for_each(|n| net.isolate(n, cut));
    }
    net.create_cluster(nodes);
    (0..nodes).for_each(|n| upgrade::advertise(&mut net, n, 3));
    net.ask(0, 5_000, Request::Upgrade { level: 3 }).unwrap();
    let history_bytes = Some(HISTORY_BYTES);
    let quota = registry::kv::Command::SetQuota { bytes: None, history_bytes, history_ms: None };
    net.change(0, registry::Command::Kv(quota.into())).unwrap();
    net
}

/// Runs the file jobs that node `n` has requested so far.
fn run_file_jobs(net: &mut Net, n: usize, disk: &mut MemoryDisk) {
    for event in take(&mut net.hosts[n].events) {
        if let Event::FileJob(job) = event {
            net.step(n, Input::Command(job.run(disk)));
        }
    }
}

#[test]
fn writes_wait_for_a_slow_compaction_but_reads_and_renewals_do_not() {
    let mut net = cluster_with_files(1);
    let mut disk = MemoryDisk::default();
    let lease = net.lease(0, 60_000);
    let error = (0..MAX_PUTS).find_map(|_| net.ask(0, 500, large_put()).err());
    assert_eq!(error, Some(Error::Busy));
    assert!(net.hosts[0].cluster.is_log_full());
    assert!(net.get(0, "k", Read::Linearizable).unwrap().is_some());
    net.ask(0, 500, Request::KeepAlive { lease }).unwrap();

    let waiting = net.send(0, 5_000, large_put());
    // The first job writes the base, and the second the entries that have followed.
    for _ in 0..2 {
        net.run_ms(200);
        assert!(!net.hosts[0].answers.contains_key(&waiting));
        run_file_jobs(&mut net, 0, &mut disk);
    }
    net.run_ms(200);
    assert!(net.hosts[0].answers[&waiting].is_ok());
    let remaining = net.hosts[0].cluster.log().len();
    assert!(remaining < 16, "the manifest's record has repeated {remaining} entries");
}

#[test]
fn a_follower_does_not_blame_a_leader_whose_log_is_full() {
    let mut net = cluster_with_files(3);
    let mut disks: [MemoryDisk; 3] = Default::default();
    let leader = net.leader();
    let follower = net.follower();
    for _ in 0..MAX_PUTS {
        if net.ask(leader, 500, large_put()).is_err() {
            break;
        }
        for n in (0..3).filter(|n| *n != leader) {
            run_file_jobs(&mut net, n, &mut disks[n]);
        }
    }
    assert!(net.hosts[leader].cluster.is_log_full() && !net.hosts[follower].cluster.is_log_full());
    assert_eq!(net.ask(follower, 1_003, large_put()), Err(Error::Busy));
}

#[test]
fn a_follower_with_a_slow_compaction_lags_and_then_catches_up() {
    let mut net = cluster_with_files(3);
    let mut disks: [MemoryDisk; 3] = Default::default();
    let leader = net.leader();
    let slow = net.follower();
    for _ in 0..MAX_PUTS + 16 {
        net.ask(leader, 5_000, large_put()).unwrap();
        for n in (0..3).filter(|n| *n != slow) {
            run_file_jobs(&mut net, n, &mut disks[n]);
        }
    }
    net.run_ms(3_000);
    let held = net.hosts[slow].cluster.log().len();
    assert!(held < MAX_PUTS, "it holds {held} entries");
    assert_eq!(net.leader(), leader);

    for _ in 0..500 {
        (0..3).for_each(|n| run_file_jobs(&mut net, n, &mut disks[n]));
        net.run_ms(10);
    }
    net.assert_equal();
}
