//! Tests the library's guarantees for elections, locks and the registry, on clusters of complete
//! nodes over loopback.

use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{HUNG, hung};
use quorate_core::cluster::Config;
use quorate_core::machine::NodeId;
use quorate_core::store::WriteError;
use quorate_runtime_tokio::disk::journal::{Directory, Journal};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, ClusterWatch, Compare, Error, Happened, List, MemberRole, Op, Read,
    Refusal, Relation, RestoreError, Role, Subject, SuspensionState, Target, Txn, WatchUpdate,
    WriteOptions, first_revision_after_restore,
};
use quorate_runtime_tokio::node::data_dir::{DataDir, JOURNAL_DIR, trust_journal, trust_log};
use quorate_runtime_tokio::node::leadership::{Campaign, Loss};
use quorate_runtime_tokio::node::lifecycle::{Application, Result as HookResult, Timeouts};
use quorate_runtime_tokio::node::{Node, NodeError, Options, RunningNode};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

mod damage;
mod timing;

/// Polling interval when waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A TTL long enough that no lease expires in these tests. Expiry is tested under simulated time.
const TTL: Duration = HUNG;

struct Member {
    node: Node,
    running: Option<RunningNode>,
    dir: TempDir,
    addr: String,
}

impl Member {
    async fn new() -> Member {
        let dir = tempfile::tempdir().unwrap();
        let (node, running) = start(dir.path(), "127.0.0.1:0").await;
        let addr = node.listens().unwrap().to_owned();
        Member { node, running: Some(running), dir, addr }
    }

    fn cluster(&self) -> Cluster {
        self.node.cluster().with_timeout(HUNG)
    }

    fn id(&self) -> NodeId {
        self.node.id()
    }

    async fn stop(&mut self) {
        self.running.take().unwrap().stop().await.unwrap();
    }

    /// Restarts the node with the same data directory and address.
    async fn restart(&mut self) {
        let (node, running) = start(self.dir.path(), &self.addr).await;
        (self.node, self.running) = (node, Some(running));
    }
}

async fn start(dir: &Path, addr: &str) -> (Node, RunningNode) {
    let data = DataDir::open(dir, true).unwrap();
    Node::start(data, Options::listening(addr)).await.unwrap()
}

/// Starts a mesh of `n` nodes, all of which are voters in a cluster that the first one creates.
async fn cluster(n: usize) -> Vec<Member> {
    let mut members = vec![Member::new().await];
    for _ in 1..n {
        let newcomer = Member::new().await;
        let ticket = members[0].node.invite(newcomer.id()).await.unwrap();
        newcomer.node.join(ticket).await.unwrap();
        members.push(newcomer);
    }
    members[0].cluster().init().await.unwrap();
    for member in &members[1..] {
        hung(members[0].cluster().add(member.id(), MemberRole::Voter)).await.unwrap();
    }
    members
}

/// Waits until the cluster has a leader, and returns its index.
async fn leader(members: &[Member]) -> usize {
    hung(async {
        loop {
            for (n, member) in members.iter().enumerate() {
                let up = member.running.is_some();
                if up && member.cluster().status().await.unwrap().role == Role::Leader {
                    return n;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await
}

fn refused<T: std::fmt::Debug>(result: Result<T, ClusterError>) -> Refusal {
    match result {
        Err(ClusterError::Refused(Error::Refused(refusal))) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

fn previous(revision: u64) -> WriteOptions {
    WriteOptions { previous: Some(revision), ..WriteOptions::default() }
}

/// Returns the revision and value of the next put that the watch reports.
async fn next_put(watch: &mut ClusterWatch) -> (u64, String) {
    loop {
        match hung(watch.next()).await.unwrap() {
            WatchUpdate::Changed { revision, changes } => {
                let [Happened::Put(item)] = &changes[..] else { panic!("{changes:?}") };
                return (revision, String::from_utf8_lossy(&item.value).into_owned());
            }
            WatchUpdate::Began { .. } => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn any_node_answers_for_the_registry() {
    let members = cluster(3).await;
    let [a, b, c] = [0, 1, 2].map(|n| members[n].cluster());
    let first = hung(b.put("k", "1", WriteOptions::default())).await.unwrap();
    assert_eq!(first.version, 1);
    for cluster in [&a, &b, &c] {
        for read in [Read::Linearizable, Read::ByLease] {
            let (revision, item) = hung(cluster.get("k", read)).await.unwrap();
            let item = item.unwrap();
            assert_eq!((&item.value[..], item.mod_revision), (&b"1"[..], first.revision));
            assert!(revision >= first.revision);
        }
    }
    let second = hung(c.put("k", "2", previous(first.revision))).await.unwrap();
    let stale = refused(hung(a.put("k", "3", previous(first.revision))).await);
    assert_eq!(stale, Refusal::StaleRevision { current: second.revision });
    assert!(refused(hung(a.put("k", "3", previous(0))).await) == stale, "the key already exists");

    let is = |value: &'static str| Compare {
        key: "k".into(),
        subject: Subject::Value(value.into()),
        relation: Relation::Equal,
    };
    let put = |key: &'static str| Op::Put { key: key.into(), value: "x".into(), lease: None };
    let txn = Txn { compare: vec![is("2")], then: vec![put("l"), put("m")], ..Txn::default() };
    assert!(hung(b.txn(txn.clone())).await.unwrap().held);
    let done = hung(b.txn(Txn { compare: vec![is("1")], ..txn })).await.unwrap();
    assert!(!done.held && done.outcomes.is_empty());
    let page =
        hung(c.list(List { limit: 2, ..List::default() }, Read::Linearizable)).await.unwrap();
    let keys: Vec<_> = page.items.iter().map(|item| item.key.clone()).collect();
    assert_eq!((keys, page.more), (vec!["k".into(), "l".into()], true));
    assert!(hung(a.delete("k", previous(second.revision))).await.unwrap().existed);
    assert!(!hung(a.delete("k", WriteOptions::default())).await.unwrap().existed);
}

#[tokio::test]
async fn a_watch_continues_across_a_failover() {
    let mut members = cluster(3).await;
    let leads = leader(&members).await;
    let (watcher, writer) = ((leads + 1) % 3, (leads + 2) % 3);
    let mut watch = members[watcher].cluster().watch(Target::Key("k".into()), None).await.unwrap();
    assert!(matches!(hung(watch.next()).await.unwrap(), WatchUpdate::Began { .. }));
    let writer = members[writer].cluster();
    let mut written = Vec::new();
    for n in 0..10 {
        if n == 5 {
            members[leads].stop().await;
        }
        let value = n.to_string();
        let done = hung(writer.put("k", value.clone(), WriteOptions::default())).await.unwrap();
        written.push((done.revision, value));
    }
    for put in &written {
        assert_eq!(
            &next_put(&mut watch).await,
            put,
            "changes should arrive in order, without gaps or duplicates"
        );
    }
    assert_ne!(leader(&members).await, leads);
    let revision = written[3].0;
    let target = Target::Key("k".into());
    let mut again = members[watcher].cluster().watch(target, Some(revision)).await.unwrap();
    for put in &written[3..] {
        assert_eq!(
            &next_put(&mut again).await,
            put,
            "a watch should resume from a revision before the failover"
        );
    }
}

#[tokio::test]
async fn a_lock_is_handed_on_with_a_greater_token() {
    let members = cluster(3).await;
    let [a, b, _] = [0, 1, 2].map(|n| members[n].cluster());
    let first = hung(a.lock("l", TTL, HUNG)).await.unwrap();
    assert_eq!(first.check(), Ok(()));
    let fenced = |fence| WriteOptions { fence: Some(fence), ..WriteOptions::default() };
    hung(b.put("k", "first", fenced(first.fence()))).await.unwrap();
    let in_vain = hung(b.lock("l", TTL, Duration::from_millis(50))).await;
    assert!(matches!(in_vain, Err(ClusterError::TimedOut)), "{in_vain:?}");
    // A candidate that timed out leaves the queue, on a busy machine only after the call has returned.
    let is_queued =
        async || !a.name("l", Read::Linearizable).await.unwrap().unwrap().queue.is_empty();
    hung(async {
        while is_queued().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;

    let waiting = tokio::spawn({
        let b = b.clone();
        async move { b.lock("l", TTL, HUNG).await }
    });
    hung(async {
        while hung(a.name("l", Read::Linearizable)).await.unwrap().unwrap().queue.is_empty() {}
    })
    .await;
    let (old, token) = (first.fence(), first.token());
    hung(first.release()).await.unwrap();
    let second = hung(waiting).await.unwrap().unwrap();
    assert!(second.token() > token);
    let stale = refused(hung(a.put("k", "late", fenced(old))).await);
    assert_eq!(stale, Refusal::StaleToken { current: Some(second.token()) });
    hung(a.put("k", "second", fenced(second.fence()))).await.unwrap();
}

#[tokio::test]
async fn a_holder_that_is_asked_to_steps_down_and_is_followed() {
    let members = cluster(3).await;
    let [a, b, c] = [0, 1, 2].map(|n| members[n].cluster());
    let guard = hung(a.campaign(Campaign::new("n")).await.unwrap().wait_for_leadership(HUNG));
    let guard = guard.await.unwrap();
    let strong = Campaign { priority: 9, ..Campaign::new("n") };
    let (strong, weak) = (b.campaign(strong).await.unwrap(), c.campaign(Campaign::new("n")).await);
    let weak = weak.unwrap();
    assert!(!strong.is_held() && !weak.is_held());
    let mut observer = b.observe("n");
    assert_eq!(hung(observer.next()).await.unwrap().unwrap().token, guard.token());
    let stepping = tokio::spawn({
        let (b, to) = (b.clone(), members[2].id());
        async move { b.step_down("n", Some(to), HUNG).await }
    });
    assert_eq!(hung(guard.lost()).await, Loss::SteppedDown);
    let token = guard.token();
    hung(guard.release()).await.unwrap();
    let done = hung(stepping).await.unwrap().unwrap();
    let next = done.next.unwrap();
    assert_eq!(
        (done.token, next.node),
        (token, members[2].id()),
        "the lock should go to the requested node"
    );
    let weak = hung(weak.wait_for_leadership(HUNG)).await.unwrap();
    assert_eq!(weak.token(), next.token);
    loop {
        let holder = hung(observer.next()).await.unwrap();
        if holder.is_some_and(|holder| holder.token == next.token) {
            break;
        }
    }
    let waited = hung(a.wait_for_leader("n", HUNG)).await.unwrap();
    assert_eq!(waited.token, next.token);
    // On a busy machine the first read may time out instead of the wait.
    let result = hung(a.wait_for_leader("other", Duration::from_millis(50))).await;
    assert!(matches!(
        result,
        Err(ClusterError::TimedOut | ClusterError::Refused(Error::Unavailable(_)))
    ));
}

/// The deadline of a holder that is asked to step down counts from that request, even if it had not
/// yet noticed that it holds the lock.
#[tokio::test]
async fn a_holder_asked_to_step_down_gains_no_time_by_renewing() {
    let members = cluster(1).await;
    let cluster = members[0].cluster();
    let alive = Campaign { heartbeat: Some(HUNG), ttl: HUNG, ..Campaign::new("n") };
    let candidacy = hung(cluster.campaign(alive)).await.unwrap();
    assert!(candidacy.is_held());
    loop {
        match hung(cluster.step_down("n", None, Duration::from_millis(50))).await {
            Err(ClusterError::TimedOut) => break,
            // With a busy disk, the request may not have been committed yet.
            Err(ClusterError::Refused(Error::Unknown(_) | Error::Unavailable(_))) => {}
            other => panic!("{other:?}"),
        }
    }
    let requested_at = Instant::now();
    let guard = hung(candidacy.wait_for_leadership(HUNG)).await.unwrap();
    assert!(guard.valid_until() < requested_at + HUNG * 9 / 10);
    assert_eq!(hung(guard.lost()).await, Loss::SteppedDown);
}

/// A witness cannot watch the registry, but its clients can still wait for locks and observe them.
#[tokio::test]
async fn clients_of_a_witness_can_wait_for_locks() {
    let mut members = cluster(1).await;
    let witness = Member::new().await;
    let ticket = members[0].node.invite(witness.id()).await.unwrap();
    witness.node.join(ticket).await.unwrap();
    hung(members[0].cluster().add(witness.id(), MemberRole::Witness)).await.unwrap();
    members.push(witness);
    let [ada, witness] = [0, 1].map(|n| members[n].cluster());
    let guard = hung(ada.lock("l", TTL, HUNG)).await.unwrap();
    let seen = hung(witness.wait_for_leader("l", HUNG)).await.unwrap();
    assert_eq!(seen.token, guard.token());
    let waiting = hung(witness.campaign(Campaign::new("l"))).await.unwrap();
    let waiting = tokio::spawn(waiting.wait_for_leadership(HUNG));
    let before = ada.status().await.unwrap().commit;
    for _ in 0..100 {
        hung(witness.get("k", Read::Linearizable)).await.unwrap();
    }
    let written = ada.status().await.unwrap().commit - before;
    assert!(written < 50, "waiting wrote {written} entries in the time of a hundred reads");
    let token = guard.token();
    hung(guard.release()).await.unwrap();
    assert!(hung(waiting).await.unwrap().unwrap().token() > token);
}

/// Copies the directory `from` to `to` file by file, as a backup tool does.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let destination = to.join(path.file_name().unwrap());
        match path.is_dir() {
            true => copy(&path, &destination),
            false => drop(std::fs::copy(&path, &destination).unwrap()),
        }
    }
}

/// Waits until the node's reason for not participating in the cluster equals `awaited`. `None`
/// means that it participates.
async fn wait_for_participation(member: &Member, awaited: Option<SuspensionState>) {
    hung(async {
        while member.cluster().status().await.unwrap().stands_aside != awaited {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_restored_voter_does_not_participate_until_it_is_added_again() {
    let mut members = cluster(3).await;
    let backup = tempfile::tempdir().unwrap();
    members[2].stop().await;
    copy(members[2].dir.path(), backup.path());
    members[2].restart().await;
    hung(members[2].cluster().put("k", "forgotten", WriteOptions::default())).await.unwrap();
    members[2].stop().await;
    std::fs::remove_dir_all(members[2].dir.path()).unwrap();
    copy(backup.path(), members[2].dir.path());

    members[2].restart().await;
    wait_for_participation(&members[2], Some(SuspensionState::Member)).await;
    let suspended = members[2].cluster();
    for answer in [
        hung(suspended.put("k", "old", WriteOptions::default())).await.map(drop),
        hung(suspended.get("k", Read::Local)).await.map(drop),
        hung(suspended.init()).await.map(drop),
    ] {
        assert!(matches!(answer, Err(ClusterError::Refused(Error::OldCopy))), "{answer:?}");
    }
    let (one, id) = (members[0].cluster(), members[2].id());
    hung(one.put("k", "kept", WriteOptions::default())).await.unwrap();
    let status = suspended.status().await.unwrap();
    assert_eq!(
        (status.applied, status.leader),
        (0, None),
        "the restored node should neither vote nor follow"
    );

    // Confirming that the store is complete does not make the journal trusted.
    hung(members[2].node.writable()).await.unwrap();
    members[2].stop().await;
    trust_log(members[2].dir.path()).unwrap();
    members[2].restart().await;
    wait_for_participation(&members[2], Some(SuspensionState::Member)).await;

    hung(one.remove(id)).await.unwrap();
    wait_for_participation(&members[2], Some(SuspensionState::Removed)).await;
    hung(one.add(id, MemberRole::Voter)).await.unwrap();
    wait_for_participation(&members[2], None).await;
    let get = members[2].cluster();
    let (_, item) = hung(get.get("k", Read::Linearizable)).await.unwrap();
    assert_eq!(item.unwrap().value, "kept");
    members[2].stop().await;
    members[2].restart().await;
    assert_eq!(members[2].cluster().status().await.unwrap().stands_aside, None);
    // The node votes again: it forms a quorum with one other member.
    members[1].stop().await;
    hung(members[2].cluster().put("k", "new", WriteOptions::default())).await.unwrap();
}

#[tokio::test]
async fn a_restarted_member_knows_its_clusters_id() {
    let mut members = cluster(1).await;
    let before = members[0].cluster().life().await.unwrap().borrow().cluster;
    members[0].stop().await;
    members[0].restart().await;
    let after = members[0].cluster().life().await.unwrap().borrow().cluster;
    assert!(before.is_some());
    assert_eq!(after, before);
}

#[tokio::test]
async fn a_journal_that_is_put_back_with_its_seal_is_not_trusted() {
    let mut members = cluster(3).await;
    let backup = tempfile::tempdir().unwrap();
    hung(members[2].cluster().put("k", "old", WriteOptions::default())).await.unwrap();
    members[2].stop().await;
    let path = members[2].dir.path().to_owned();
    copy(&path, backup.path());
    members[2].restart().await;
    hung(members[2].cluster().put("k", "new", WriteOptions::default())).await.unwrap();
    members[2].stop().await;
    copy(&backup.path().join("journal"), &path.join("journal"));
    std::fs::copy(backup.path().join("journal.seal"), path.join("journal.seal")).unwrap();
    assert!(DataDir::open(&path, false).unwrap().old_journal.is_noted());
}

/// A rollback of a whole disk image is undetectable locally, so the node votes until a peer returns
/// one of its lost entries.
#[tokio::test]
async fn a_voter_stops_voting_when_a_rollback_is_detected() {
    let mut members = cluster(3).await;
    let backup = tempfile::tempdir().unwrap();
    members[2].stop().await;
    copy(members[2].dir.path(), backup.path());
    members[2].restart().await;
    hung(async {
        // The node may not have received its own invitation yet.
        while let Err(error) = members[2].node.put(b"k", b"forgotten").await {
            assert!(matches!(error, NodeError::Write(WriteError::NotAMember)), "{error}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        while members[0].node.get(b"k").await.unwrap().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    members[2].stop().await;
    let path = members[2].dir.path().to_owned();
    std::fs::remove_dir_all(&path).unwrap();
    copy(backup.path(), &path);
    trust_log(&path).unwrap();
    trust_journal(&path).unwrap();
    assert!(!DataDir::open(&path, false).unwrap().old_journal.is_noted());

    members[2].restart().await;
    wait_for_participation(&members[2], Some(SuspensionState::Member)).await;
    hung(members[0].cluster().put("k", "kept", WriteOptions::default())).await.unwrap();
    // The record log is now complete again, so only the marker file records the rollback.
    hung(members[2].node.writable()).await.unwrap();
    members[2].stop().await;
    trust_log(&path).unwrap();
    members[2].restart().await;
    wait_for_participation(&members[2], Some(SuspensionState::Member)).await;
}

/// Starts a node with small journal segments and frequent snapshots.
async fn start_compacting(dir: &Path) -> (Node, RunningNode) {
    let mut data = DataDir::open(dir, true).unwrap();
    let disk = Directory::new(&dir.join(JOURNAL_DIR));
    data.journal = Journal::with_segments(disk, 32 << 10).unwrap();
    let config = Config { compact_entries: 64, keep_entries: 16, ..Config::default() };
    let options = Options { cluster: config, ..Options::listening("127.0.0.1:0") };
    Node::start(data, options).await.unwrap()
}

fn segments(dir: &Path) -> Vec<OsString> {
    let names = std::fs::read_dir(dir.join(JOURNAL_DIR)).unwrap();
    let mut names: Vec<OsString> = names.map(|entry| entry.unwrap().file_name()).collect();
    names.retain(|name| name.as_encoded_bytes().ends_with(b".journal"));
    names.sort();
    names
}

#[tokio::test]
async fn only_records_covered_by_a_snapshot_are_trimmed() {
    const KEYS: usize = 8;
    let dir = tempfile::tempdir().unwrap();
    let (node, running) = start_compacting(dir.path()).await;
    let cluster = node.cluster();
    cluster.init().await.unwrap();
    let first = segments(dir.path());
    let mut last = 0;
    for n in 0..1_000 {
        let value = vec![n as u8; 1_000];
        let put = cluster.put(format!("k{}", n % KEYS), value, WriteOptions::default());
        last = hung(put).await.unwrap().revision;
    }
    let status = cluster.status().await.unwrap();
    assert!(status.counters.compactions >= 10, "{}", status.counters.compactions);
    let retained = segments(dir.path());
    assert_eq!(first.len(), 1);
    assert!(!retained.contains(&first[0]), "{retained:?}");
    // A snapshot's history is larger than a segment, so each snapshot gets its own segment.
    assert!(
        retained.len() <= 4,
        "only the last snapshot and later records should remain: {retained:?}"
    );
    running.stop().await.unwrap();

    let (node, running) = start_compacting(dir.path()).await;
    let cluster = node.cluster().with_timeout(HUNG);
    for n in 1_000 - KEYS..1_000 {
        let get = cluster.get(format!("k{}", n % KEYS), Read::Linearizable);
        let (revision, item) = hung(get).await.unwrap();
        assert!(revision >= last);
        assert_eq!(item.map(|item| item.value), Some(vec![n as u8; 1_000].into()));
    }
    let written = hung(cluster.put("k", "after", WriteOptions::default())).await.unwrap();
    assert!(written.revision > last);
    running.stop().await.unwrap();
}

#[tokio::test]
async fn a_node_without_a_cluster_returns_no_cluster() {
    let member = Member::new().await;
    let answer = hung(member.cluster().get("k", Read::Local)).await;
    assert!(matches!(answer, Err(ClusterError::Refused(Error::NoCluster))), "{answer:?}");
    let id = hung(member.cluster().init()).await.unwrap();
    assert_eq!(member.cluster().status().await.unwrap().cluster, Some(id));
    let again = hung(member.cluster().init()).await;
    assert!(matches!(again, Err(ClusterError::Refused(Error::InCluster(found))) if found == id));
}

/// An application that records the hook calls that it receives.
struct RecordingApp {
    lines: mpsc::UnboundedSender<String>,
    refuses: Arc<Mutex<bool>>,
}

impl RecordingApp {
    fn new() -> (RecordingApp, mpsc::UnboundedReceiver<String>) {
        let (lines, read) = mpsc::unbounded_channel();
        (RecordingApp { lines, refuses: Arc::default() }, read)
    }
}

impl Application for RecordingApp {
    async fn became_active(&self, _: u64) -> HookResult {
        if *self.refuses.lock().unwrap() {
            return Err("not now".into());
        }
        self.lines.send("active".into()).unwrap();
        Ok(())
    }
    async fn became_passive(&self, _: u64) -> HookResult {
        self.lines.send("passive".into()).unwrap();
        Ok(())
    }
    fn halt(&self, _: u64) {
        self.lines.send("halted".into()).unwrap();
    }
}

#[tokio::test]
async fn an_application_is_active_on_one_node() {
    let members = cluster(3).await;
    let campaign = || Campaign { ttl: TTL, ..Campaign::new("app") };
    let run = |cluster: Cluster, diary: RecordingApp, stop: CancellationToken| {
        tokio::spawn(
            async move { cluster.run(campaign(), Timeouts::default(), &diary, stop).await },
        )
    };
    let (stop, other_stop) = (CancellationToken::new(), CancellationToken::new());
    let (diary, mut lines) = RecordingApp::new();
    let refuses = Arc::clone(&diary.refuses);
    let one = run(members[0].cluster(), diary, stop.clone());
    assert_eq!(hung(lines.recv()).await.unwrap(), "active");
    let (diary, mut other_lines) = RecordingApp::new();
    let other = run(members[1].cluster(), diary, other_stop.clone());
    hung(async {
        let cluster = members[2].cluster();
        while cluster.name("app", Read::Linearizable).await.unwrap().unwrap().queue.is_empty() {}
    })
    .await;
    // Make the first application fail if it is activated again.
    *refuses.lock().unwrap() = true;
    hung(members[2].cluster().step_down("app", None, HUNG)).await.unwrap();
    assert_eq!(hung(lines.recv()).await.unwrap(), "passive");
    assert_eq!(hung(other_lines.recv()).await.unwrap(), "active");
    other_stop.cancel();
    assert_eq!(hung(other_lines.recv()).await.unwrap(), "passive");
    hung(other).await.unwrap().unwrap();
    // An application that fails to become active is made passive, and releases the lock.
    assert_eq!(hung(lines.recv()).await.unwrap(), "passive");
    stop.cancel();
    hung(one).await.unwrap().unwrap();
    let view = hung(members[2].cluster().name("app", Read::Linearizable)).await.unwrap();
    assert!(view.is_none(), "the lock should have no holder and no candidates: {view:?}");
}

#[tokio::test]
async fn a_snapshot_of_a_follower_founds_a_cluster_that_continues_above_it() {
    let members = cluster(2).await;
    let leads = leader(&members).await;
    let (leader, follower) = (members[leads].cluster(), members[1 - leads].cluster());
    let lease = Some(leader.grant(TTL).await.unwrap());
    leader.put("leased", "v", WriteOptions { lease, ..WriteOptions::default() }).await.unwrap();
    let written = leader.put("kept", "v", WriteOptions::default()).await.unwrap();
    let snapshot = follower.snapshot().await.unwrap();
    leader.put("later", "v", WriteOptions::default()).await.unwrap();
    let items: Vec<_> = snapshot.items().collect();
    assert_eq!(
        items.iter().map(|item| &item.key[..]).collect::<Vec<_>>(),
        [&b"kept"[..], b"leased"]
    );

    let mut fresh = Member::new().await;
    let now = quorate_core::machine::WallTime(1_800_000_000_000);
    let first = first_revision_after_restore(snapshot.revision(), now, now).unwrap();
    let too_low = fresh.cluster().restore(items.clone(), written.revision - 1).await;
    assert!(matches!(too_low, Err(RestoreError::Invalid(_))), "{too_low:?}");
    hung(fresh.cluster().restore(items.clone(), first)).await.unwrap();
    fresh.stop().await;
    fresh.restart().await;

    let restored = fresh.cluster();
    assert_eq!(restored.local_snapshot().await.unwrap().items().collect::<Vec<_>>(), items[..1]);
    let swapped = restored.put("kept", "w", previous(written.revision)).await.unwrap();
    assert!(swapped.revision > first && swapped.version == 2, "{swapped:?}");
    let mut watch =
        restored.watch(Target::Key("kept".into()), Some(written.revision + 1)).await.unwrap();
    assert_eq!(hung(watch.next()).await.unwrap(), WatchUpdate::Compacted { oldest: first + 1 });
}
