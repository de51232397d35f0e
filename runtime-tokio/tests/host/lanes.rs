//! Tests hosts with both a journal and a record log: which effects wait for which, and the order of
//! replay.

use crate::support::{Command, Event, Gate, Node, hung, listening, memory, persist};
use quorate_runtime_tokio::disk::journal::{Journal, SEGMENT_BYTES};
use quorate_runtime_tokio::disk::storage::{Storage, StorageError};
use quorate_runtime_tokio::host::{HostError, Settings};
use quorate_runtime_tokio::net::frame::Lane;

fn emit(text: &str) -> Command {
    Command::Emit(text.into())
}

fn emitted(text: &str) -> Event {
    Event::Told(text.into())
}

async fn emitted_so_far(node: &Node) -> Vec<String> {
    let seen = node.handle.with_delegate(|delegate, _| delegate.seen.clone()).await.unwrap();
    let text = |event| if let Event::Told(text) = event { Some(text) } else { None };
    seen.into_iter().filter_map(text).collect()
}

#[tokio::test]
async fn each_lane_is_replayed_in_order_starting_with_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let open =
        || (Storage::open(dir.path()).unwrap(), Journal::open(&dir.path().join("j")).unwrap());
    let (storage, journal) = open();
    let node = Node::with_journal(1, storage, Some(journal), Settings::default()).await.unwrap();
    let order = ["journal 0", "a", "journal 1", "b", "c", "journal 2"];
    node.command(Command::Many(order.map(persist).into())).await;
    node.handle.query(|_, _| ()).await.unwrap();
    let metrics = node.handle.metrics().await.unwrap();
    assert_eq!((metrics.records, metrics.journaled), (3, 3));
    node.running.stop().await.unwrap();

    let (storage, journal) = open();
    let node = Node::with_journal(1, storage, Some(journal), Settings::default()).await.unwrap();
    let records = node.handle.query(|toy, _| toy.records.clone()).await.unwrap();
    assert_eq!(records, ["a", "b", "c", "journal 0", "journal 1", "journal 2"]);
    node.command(persist("journal 3")).await;
    let positions = node.handle.query(|_, delegate| delegate.positions.clone()).await.unwrap();
    let expected = [
        (Lane::Store, 0, "a"),
        (Lane::Store, 1, "b"),
        (Lane::Store, 2, "c"),
        (Lane::Journal, 0, "journal 0"),
        (Lane::Journal, 1, "journal 1"),
        (Lane::Journal, 2, "journal 2"),
        (Lane::Journal, 3, "journal 3"),
    ];
    assert_eq!(positions, expected.map(|(lane, at, text)| (lane, at, text.to_owned())));
}

#[tokio::test]
async fn the_record_log_does_not_delay_journal_effects() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Gate::new();
    let journal = Journal::open(dir.path()).unwrap();
    let mut a = Node::with_journal(1, gate.storage(), Some(journal), listening()).await.unwrap();
    let mut b = Node::start(2, memory(), Settings::default()).await;
    b.dial(a.addr(), Some(a.id)).await;
    a.until(Event::Up(b.id)).await;
    b.until(Event::Up(a.id)).await;

    let shut = gate.shut();
    a.command(Command::Many(vec![
        persist("entry"),
        Command::Send(b.id, "after the entry".into()),
        emit("after the entry"),
        persist("journal: vote"),
        Command::Send(b.id, "journal: after the vote".into()),
        emit("journal: after the vote"),
    ]))
    .await;
    a.until(emitted("journal: after the vote")).await;
    assert_eq!(b.event().await, Event::Received(a.id, "journal: after the vote".into()));
    assert_eq!(emitted_so_far(&a).await, ["journal: after the vote"]);
    let metrics = a.handle.metrics().await.unwrap();
    assert_eq!(
        (metrics.groups, metrics.held),
        (1, 2),
        "a message and an event should be waiting for the record log"
    );

    drop(shut);
    assert_eq!(b.event().await, Event::Received(a.id, "after the entry".into()));
    a.until(emitted("after the entry")).await;
}

#[tokio::test]
async fn store_lane_effects_wait_for_both_lanes() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Gate::new();
    let journal = gate.journal(dir.path());
    let mut node =
        Node::with_journal(1, memory(), Some(journal), Settings::default()).await.unwrap();
    let shut = gate.shut();
    let commands =
        [persist("entry"), emit("both"), persist("journal: vote"), emit("journal: vote")];
    node.command(Command::Many(commands.into())).await;
    // This event depends only on the record log entry, which becomes durable.
    node.until(emitted("both")).await;
    let commands = vec![emit("now both"), emit("journal: in order")];
    node.command(Command::Many(commands)).await;
    node.until_counted(|metrics| metrics.steps == 3 && metrics.commits == 1).await;
    assert_eq!(
        emitted_so_far(&node).await,
        ["both"],
        "the other events should wait for the journal"
    );
    drop(shut);
    node.handle.query(|_, _| ()).await.unwrap();
    let all = ["both", "journal: vote", "journal: in order", "now both"];
    assert_eq!(emitted_so_far(&node).await, all);
}

#[tokio::test]
async fn the_journal_is_trimmed_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let journal = Journal::open(dir.path()).unwrap();
    let node = Node::with_journal(1, memory(), Some(journal), Settings::default()).await.unwrap();
    let large = "x".repeat(SEGMENT_BYTES as usize);
    for n in 0..3 {
        node.command(persist(format!("journal {n} {large}"))).await;
        node.handle.query(|_, _| ()).await.unwrap();
    }
    let files = || std::fs::read_dir(dir.path()).unwrap().count();
    assert_eq!(files(), 3);
    node.handle.with_delegate(|_, actions| actions.trim(2)).await.unwrap();
    node.command(persist("journal: after")).await;
    node.handle.query(|_, _| ()).await.unwrap();
    node.running.stop().await.unwrap();
    assert_eq!(files(), 2);
    let journal = Journal::open(dir.path()).unwrap();
    let positions: Vec<_> = journal.records().map(|found| found.unwrap().0).collect();
    assert_eq!(positions, [2, 3]);
}

#[tokio::test]
async fn a_full_journal_stops_the_host_and_answers_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Gate::new();
    let journal = gate.journal(dir.path());
    let mut node =
        Node::with_journal(1, memory(), Some(journal), Settings::default()).await.unwrap();
    gate.fill();
    let commands = vec![persist("journal: too much"), emit("journal: not to be told")];
    node.command(Command::Many(commands)).await;
    let stopped = hung(node.running.stopped()).await;
    assert!(matches!(stopped, Err(HostError::Storage(StorageError::DiskFull(_)))), "{stopped:?}");
    assert_eq!(node.event().await, Event::Started(0));
    assert!(node.handle.is_closed());
}

#[tokio::test]
async fn a_damaged_journal_keeps_a_node_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(dir.path()).unwrap();
    for position in 0..3 {
        journal.append(&[(position, format!("journal: vote {position}").into())]).unwrap();
    }
    drop(journal);
    let file = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(6).position(|six| six == b"vote 1").unwrap();
    bytes[at] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let refused = Journal::open(dir.path()).unwrap_err();
    assert!(matches!(refused, StorageError::Journal { position: 1, .. }), "{refused}");
    let name = file.display().to_string();
    assert!(refused.to_string().contains(&name), "{refused}");
}
