//! Tests the node library: transactions, snapshots, watches, and two nodes over loopback.

use std::time::Duration;

use crate::support::{HUNG, hung};
use bytes::Bytes;
use quorate_core::machine::NodeId;
use quorate_core::store::{Change, WriteError};
use quorate_core::watch::{MAX_PENDING, Pattern, WINDOW};
use quorate_runtime_tokio::disk::journal::{Journal, Memory};
use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::host::Settings;
use quorate_runtime_tokio::node::data_dir::{DataDir, OldJournal};
use quorate_runtime_tokio::node::read::{Keys, Value, VersionChange};
use quorate_runtime_tokio::node::watch::Update;
use quorate_runtime_tokio::node::{Node, NodeError, Options, RunningNode};

/// Starts a node with in-memory storage.
async fn node(seed: u8, options: Options) -> (Node, RunningNode) {
    Node::start(data(seed), options).await.unwrap()
}

fn data(seed: u8) -> DataDir {
    let storage = Storage::with_backend(redb::backends::InMemoryBackend::new()).unwrap();
    let journal = Journal::with_disk(Memory::default()).unwrap();
    DataDir {
        blob_store: None,
        seed: [seed; 32],
        storage,
        journal,
        suspect: false,
        old_journal: OldJournal::default(),
    }
}

fn put(key: &'static str, value: &'static str) -> Change {
    Change::Put { key: key.into(), value: value.into() }
}

fn text(value: &str) -> Value {
    Value::Register(value.to_owned().into())
}

#[tokio::test]
async fn a_transaction_is_one_entry_and_its_last_write_to_a_key_wins() {
    let (node, running) = node(1, Options::offline()).await;
    let add = |delta| Change::Add { key: "n".into(), delta };
    let changes = vec![put("a", "first"), add(2), put("b", "b"), put("a", "second"), add(5)];
    node.write(changes).await.unwrap();
    assert_eq!(node.get(b"a").await.unwrap().unwrap().value, text("second"));
    assert_eq!(node.get(b"n").await.unwrap().unwrap().value, Value::Counter(7));
    assert_eq!(node.status().await.unwrap().node.held, 1);
    // The write is atomic: the second change is refused, so the first has no effect.
    let refused = node.write(vec![put("c", "c"), Change::Delete { key: "none".into() }]).await;
    assert!(matches!(refused, Err(NodeError::Write(WriteError::NotFound { .. }))), "{refused:?}");
    assert_eq!(node.get(b"c").await.unwrap(), None);
    running.stop().await.unwrap();
    assert!(matches!(node.put(b"late", b"").await, Err(NodeError::Stopped)));
}

#[tokio::test]
async fn a_snapshot_stays_as_it_was_and_is_read_page_by_page() {
    let (node, _running) = node(1, Options::offline()).await;
    let puts = (0..700).map(|n| {
        let node = node.clone();
        async move { node.put(format!("k{n:03}").as_bytes(), b"old").await.unwrap() }
    });
    let mut tasks = tokio::task::JoinSet::new();
    puts.for_each(|put| drop(tasks.spawn(put)));
    tasks.join_all().await;
    let snapshot = node.snapshot().await.unwrap();
    node.put(b"k000", b"new").await.unwrap();
    node.delete(b"k350").await.unwrap();
    let keys =
        Keys { prefix: b"k".to_vec(), from: Some(b"k000".to_vec()), to: Some(b"k600".to_vec()) };
    let (mut found, mut after) = (Vec::new(), None::<Vec<u8>>);
    loop {
        let page = snapshot.page(&keys, after.as_deref()).await.unwrap();
        let Some(last) = page.last() else { break };
        after = Some(last.key.clone());
        found.extend(page);
    }
    assert_eq!(found.len(), 600);
    assert!(found.is_sorted_by(|a, b| a.key < b.key));
    assert!(found.iter().all(|item| item.value == text("old")));
    let history = node.snapshot().await.unwrap().history(b"k000", 10).await.unwrap();
    let changes: Vec<_> = history.into_iter().map(|version| version.change).collect();
    assert_eq!(changes, [VersionChange::Put("old".into()), VersionChange::Put("new".into())]);
}

#[tokio::test]
async fn a_slow_watcher_gets_lagged_and_restarts() {
    let (node, _running) = node(1, Options::offline()).await;
    let mut watcher = node.watch(Pattern::Prefix("n".into())).await.unwrap();
    assert_eq!(watcher.next().await.unwrap(), Update::Live);
    let writes = WINDOW + MAX_PENDING + 300;
    let add = |delta| Change::Add { key: "n".into(), delta };
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..writes {
        let (node, change) = (node.clone(), add(1));
        tasks.spawn(async move { node.write(vec![change]).await.unwrap() });
    }
    tasks.join_all().await;
    let (mut seen, mut lagged) = (0, false);
    let last = loop {
        match watcher.next().await.unwrap() {
            Update::Changed { item: Some(item), .. } => {
                assert!(!lagged, "no change should arrive between Lagged and the new listing");
                seen += 1;
                assert_eq!(
                    item.value,
                    Value::Counter(seen),
                    "no change should be missing before the watcher lags"
                );
            }
            Update::Lagged => lagged = true,
            Update::Now(item) => break item.value,
            other => panic!("{other:?}"),
        }
    };
    // The unacknowledged `Live` update also occupies a slot of the window.
    assert!(lagged && seen >= WINDOW as i64 - 1, "{seen}");
    assert_eq!(last, Value::Counter(writes as i64));
    assert_eq!(watcher.next().await.unwrap(), Update::Live);
    node.write(vec![add(1)]).await.unwrap();
    assert!(matches!(watcher.next().await.unwrap(), Update::Changed { .. }));
}

#[tokio::test]
async fn two_nodes_join_write_and_sync() {
    let (ada, _one) = node(1, Options::listening("127.0.0.1:0")).await;
    let (ben, _two) = node(2, Options::listening("127.0.0.1:0")).await;
    let ticket = ada.invite(ben.id()).await.unwrap();
    assert_eq!(ada.invite(ben.id()).await.unwrap().founding, ticket.founding, "asked again");
    ben.join(ticket.clone()).await.unwrap();
    let mut watcher = ben.watch(Pattern::Key("k".into())).await.unwrap();
    ada.put(b"k", b"v").await.unwrap();
    let arrived = async {
        loop {
            if let Update::Changed { item: Some(item), .. } = watcher.next().await.unwrap() {
                return item.value;
            }
        }
    };
    assert_eq!(hung(arrived).await, text("v"));
    let synced = ben.sync(None, HUNG).await.unwrap();
    assert!(synced.iter().all(|one| one.in_sync) && synced.len() == 1, "{synced:?}");
    assert_eq!(ada.digest().await.unwrap(), ben.digest().await.unwrap());
    assert_eq!(ben.find(&ada.id().to_string()[..8]).await.unwrap(), [ada.id()]);
    let again = ben.join(ticket).await;
    assert!(matches!(again, Err(NodeError::Join(_))), "{again:?}");
}

#[tokio::test]
async fn the_address_of_an_offline_removed_member_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let open = || DataDir { storage: Storage::open(dir.path()).unwrap(), ..data(3) };
    let listening = || Options::listening("127.0.0.1:0");
    let (ada, _one) = node(1, listening()).await;
    let (ben, two) = node(2, listening()).await;
    let (carl, three) = Node::start(open(), listening()).await.unwrap();
    ben.join(ada.invite(ben.id()).await.unwrap()).await.unwrap();
    until(&ada, |met| met.contains(&ben.id())).await;
    // The ticket lists Ben as a contact, and so does Carl's first record.
    carl.join(ada.invite(carl.id()).await.unwrap()).await.unwrap();
    until(&ada, |met| met.contains(&carl.id())).await;
    two.stop().await.unwrap();
    ada.remove(ben.id()).await.unwrap();
    until(&ada, |met| !met.contains(&ben.id())).await;
    until(&carl, |met| !met.contains(&ben.id())).await;
    three.stop().await.unwrap();
    let (carl, _three) = Node::start(open(), Options::offline()).await.unwrap();
    until(&carl, |met| met.contains(&ada.id()) && !met.contains(&ben.id())).await;
}

/// Waits until the peers whose addresses `node` knows satisfy `wanted`.
async fn until(node: &Node, wanted: impl Fn(&[NodeId]) -> bool) {
    let waiting = async {
        loop {
            let (peers, _) = node.peers().await.unwrap();
            let met: Vec<NodeId> =
                peers.iter().filter(|peer| peer.address.is_some()).map(|peer| peer.node).collect();
            if wanted(&met) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    hung(waiting).await;
}

#[tokio::test]
async fn a_ticket_needs_an_address() {
    let (node, _running) = node(1, Options::offline()).await;
    let refused = node.invite(NodeId([9; 32])).await;
    assert!(matches!(refused, Err(NodeError::NoAddress)), "{refused:?}");
}

/// Fills a store up to the memory limit of a small machine. It accepts writes again after pruning.
#[tokio::test]
async fn a_full_store_refuses_what_adds_to_it_until_it_is_smaller() {
    let settings = Settings { memory_bytes: Some(200_000), ..Settings::default() };
    let (node, running) = node(1, Options { settings, ..Options::offline() }).await;
    let key = |n: usize| Bytes::from(format!("{n:0>200}"));
    let put = |n: usize| Change::Put { key: key(n), value: "v".into() };
    let refused = hung(async {
        for n in 0.. {
            match node.write((16 * n..16 * (n + 1)).map(put).collect()).await {
                // The index size is measured once per second.
                Ok(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                Err(error) => return (n, error),
            }
        }
        unreachable!("the memory limit must be reached eventually")
    });
    let (batches, error) = refused.await;
    assert!(matches!(error, NodeError::Full { .. }), "{error}");
    assert!(batches > 0 && error.to_string().contains("prune"), "{batches}: {error}");
    assert!(matches!(node.write_refusal().await.unwrap(), Some(NodeError::Full { .. })));
    assert!(node.get(&key(0)).await.unwrap().is_some(), "reads should still work");
    let keys: Vec<Change> = (0..16 * batches).map(|n| Change::Delete { key: key(n) }).collect();
    for some in keys.chunks(512) {
        node.write(some.to_vec()).await.unwrap();
    }
    node.prune(None, true).await.unwrap();
    hung(async {
        while node.put(b"again", b"v").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    running.stop().await.unwrap();
}

/// Holds a key as a hardware module would.
struct Module(ed25519_dalek::SigningKey);

impl quorate_core::identity::Signer for Module {
    fn public_key(&self) -> [u8; 32] {
        self.0.verifying_key().to_bytes()
    }

    fn sign(&self, message: &[u8]) -> [u8; 64] {
        ed25519_dalek::Signer::sign(&self.0, message).to_bytes()
    }
}

#[tokio::test]
async fn a_node_with_an_external_signer_syncs_and_rotates_without_a_secret_on_disk() {
    let key = |seed: u8| {
        let module = Module(ed25519_dalek::SigningKey::from_bytes(&[seed; 32]));
        quorate_core::identity::Identity::from_signer(std::sync::Arc::new(module)).unwrap()
    };
    let home = tempfile::tempdir().unwrap();
    let data = DataDir::open_with_keys(home.path(), key(7)).unwrap();
    let (ada, ada_runs) = Node::start(data, Options::listening("127.0.0.1:0")).await.unwrap();
    let (ben, ben_runs) = node(2, Options::listening("127.0.0.1:0")).await;
    ben.join(ada.invite(ben.id()).await.unwrap()).await.unwrap();
    let mut changes = ben.watch(Pattern::Prefix("k".into())).await.unwrap();
    let rotated = key(7).rotate(key(8), quorate_core::machine::WallTime(0)).unwrap();
    for (name, identity) in [(b"k1", key(7)), (b"k2", rotated.clone())] {
        ada.use_keys(identity).await.unwrap();
        ada.put(name, b"v").await.unwrap();
        while ben.get(name).await.unwrap().is_none() {
            tokio::time::timeout(HUNG, changes.next()).await.unwrap().unwrap();
        }
    }
    assert_eq!(ada.current_key().await.unwrap(), Some(key(8).id()));
    ada_runs.stop().await.unwrap();
    ben_runs.stop().await.unwrap();
    drop(ada);

    let file = std::fs::read(home.path().join("identity.key")).unwrap();
    assert!(!file.windows(32).any(|window| window == [7; 32] || window == [8; 32]));
    assert!(DataDir::open(home.path(), false).unwrap_err().to_string().contains("external signer"));
    assert!(DataDir::open_with_keys(home.path(), key(9)).is_err());
    DataDir::open_with_keys(home.path(), rotated).unwrap();
}
