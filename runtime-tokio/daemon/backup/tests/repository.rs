//! Tests of a repository's guarantees: a backup is either read back completely or rejected, and no
//! operation damages an earlier backup.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_backup::{
    Committed, Contents, Error, Increment, Location, Manifest, Origin, Passphrase, Repository,
    Retention, Writer,
};

fn noise(seed: u8, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut noise);
    noise
}

fn origin() -> Origin {
    Origin { mesh: "mesh".into(), node: "node".into(), created_ms: 0, scheduled: false }
}

fn secret(text: &str) -> Passphrase {
    Passphrase::new(text.as_bytes()).unwrap()
}

fn keep(count: usize) -> Retention {
    Retention::Count(NonZeroUsize::new(count).unwrap())
}

async fn start(location: &Location, passphrase: Option<Passphrase>, data: &[u8]) -> Writer {
    let mut writer = Writer::create(location, passphrase, false).await.unwrap();
    for piece in data.chunks(100_000) {
        writer.write(piece).await.unwrap();
    }
    writer.finish_part(Contents::Registry { revision: 1 }, 0).await.unwrap();
    writer
}

async fn back_up(location: &Location, data: &[u8]) -> Committed {
    start(location, None, data).await.commit(origin(), Vec::new(), Vec::new()).await.unwrap()
}

/// Returns the data of every backup, oldest first.
async fn read_all(
    location: &Location,
    passphrase: Option<Passphrase>,
) -> Result<Vec<Vec<u8>>, Error> {
    let (repository, mut all) = (Repository::open(location, passphrase).await?, Vec::new());
    for id in repository.ids().await? {
        let manifest = repository.verifier().verify(&id, |_, _| {}).await?;
        let (mut reader, mut data) = (repository.read(&manifest.parts[0]), Vec::new());
        while let Some(chunk) = reader.next().await? {
            data.extend_from_slice(&chunk);
        }
        all.push(data);
    }
    Ok(all)
}

fn files(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[tokio::test]
async fn a_repeated_backup_stores_only_what_changed() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    let first = noise(1, 12 << 20);
    let second = [&first[..5 << 20], b"inserted", &first[5 << 20..]].concat();
    assert!(back_up(&location, &first).await.stored_bytes > 12 << 20);
    assert!(back_up(&location, &first).await.stored_bytes < 8 << 10);
    assert!(back_up(&location, &second).await.stored_bytes < 4 << 20);
    assert!(read_all(&location, None).await.unwrap() == [first.clone(), first, second]);
}

#[tokio::test]
async fn any_changed_byte_or_length_of_a_backup_file_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("one.backup");
    let location = Location::parse(path.as_os_str()).unwrap();
    back_up(&location, &noise(1, 100)).await;
    assert_eq!(read_all(&location, None).await.unwrap(), [noise(1, 100)]);
    let whole = fs::read(&path).unwrap();
    let flipped = (0..whole.len()).map(|at| {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        bytes
    });
    let cut = (0..whole.len()).map(|length| whole[..length].to_vec());
    for (case, bytes) in flipped.chain(cut).chain([[&whole[..], b"\n"].concat()]).enumerate() {
        fs::write(&path, bytes).unwrap();
        let read = read_all(&location, None).await;
        assert!(
            matches!(read, Err(Error::Damaged(_) | Error::Refused(_))),
            "case {case}: {read:?}"
        );
    }
}

#[tokio::test]
async fn an_interrupted_or_incomplete_backup_leaves_the_earlier_one() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["folder", "file.backup"] {
        let location = Location::parse(directory.path().join(name).as_os_str()).unwrap();
        back_up(&location, b"earlier").await;
        drop(start(&location, None, &noise(2, 1 << 20)).await);
        assert_eq!(read_all(&location, None).await.unwrap(), [b"earlier"]);
        let incomplete = start(&location, None, b"later").await.commit(
            origin(),
            vec!["a store".into()],
            Vec::new(),
        );
        incomplete.await.unwrap();
        assert_eq!(read_all(&location, None).await.unwrap()[0], b"earlier");
    }
    assert_eq!(files(directory.path()).len(), 3, "the folder, the file and the incomplete file");
    assert!(files(&directory.path().join("folder/locks")).is_empty());
    let other = directory.path().join("thesis.txt");
    fs::write(&other, "not a backup").unwrap();
    assert!(matches!(
        Writer::create(&Location::File(other), None, false).await,
        Err(Error::Refused(_))
    ));
}

#[tokio::test]
async fn a_damaged_chunk_is_found_and_not_reused() {
    let directory = tempfile::tempdir().unwrap();
    let (location, data) = (Location::Folder(directory.path().into()), noise(3, 1 << 20));
    back_up(&location, &data).await;
    let chunk = files(&directory.path().join("chunks")).remove(0);
    let mut bytes = fs::read(&chunk).unwrap();
    bytes[100] ^= 1;
    fs::write(&chunk, bytes).unwrap();
    assert!(matches!(read_all(&location, None).await, Err(Error::Damaged(_))));
    back_up(&location, &data).await;
    assert!(read_all(&location, None).await.unwrap() == [data.clone(), data]);
    fs::remove_file(chunk).unwrap();
    assert!(matches!(read_all(&location, None).await, Err(Error::Damaged(_))));
}

#[tokio::test]
async fn an_encrypted_backup_needs_its_passphrase() {
    let directory = tempfile::tempdir().unwrap();
    let (location, data) = (Location::Folder(directory.path().into()), noise(4, 1_000));
    start(&location, Some(secret("right")), &data)
        .await
        .commit(origin(), Vec::new(), Vec::new())
        .await
        .unwrap();
    for file in ["chunks", "backups"].iter().flat_map(|name| files(&directory.path().join(name))) {
        let stored = fs::read(file).unwrap();
        assert!(!stored.windows(8).any(|window| window == &data[..8] || window == b"revision"));
    }
    // The passphrase as a Windows editor would save it.
    assert_eq!(read_all(&location, Some(secret("\u{feff}right\r\n"))).await.unwrap(), [data]);
    for wrong in [None, Some(secret("wrong"))] {
        assert!(matches!(Writer::create(&location, wrong, false).await, Err(Error::Passphrase(_))));
    }
}

#[tokio::test]
async fn retention_frees_space_but_never_under_a_running_backup() {
    let directory = tempfile::tempdir().unwrap();
    let (location, chunks) =
        (Location::Folder(directory.path().into()), directory.path().join("chunks"));
    back_up(&location, b"old").await;
    let running = start(&location, None, b"old").await;
    let latest = back_up(&location, b"new").await;
    let collected = latest.repository.retain(keep(1), &latest.manifest).await.unwrap();
    assert!(collected.deleted.len() == 1 && collected.postponed.is_some(), "{collected:?}");
    assert!(!collected.is_blocked);
    let latest = running.commit(origin(), Vec::new(), Vec::new()).await.unwrap();
    assert_eq!(read_all(&location, None).await.unwrap(), [b"new", b"old"]);
    let collected = latest.repository.retain(keep(1), &latest.manifest).await.unwrap();
    assert!(collected.deleted.is_empty(), "a slow backup does not displace newer data");
    fs::write(chunks.join("README"), "not ours").unwrap();
    let latest = back_up(&location, b"old").await;
    latest.repository.retain(keep(1), &latest.manifest).await.unwrap();
    assert_eq!(read_all(&location, None).await.unwrap(), [b"old"]);
    assert_eq!(files(&chunks).len(), 2);
}

/// Leaves what a prune does that is paused just before it deletes the chunk with this hash.
fn condemn(folder: &Path, hash: &str) {
    fs::write(folder.join("locks/collect-2-0badf00d"), "").unwrap();
    fs::write(folder.join(format!("locks/condemned-0badf00d-{}", &hash[..14])), "").unwrap();
}

#[tokio::test]
async fn a_backup_avoids_condemned_chunks_without_waiting_and_still_deduplicates() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    let data = noise(5, 50_001);
    let first = back_up(&location, &data).await.manifest;
    let hash = &first.parts[0].chunks[0];
    fs::remove_file(directory.path().join("backups").join(&first.id)).unwrap();
    condemn(directory.path(), hash);
    assert!(back_up(&location, &data).await.stored_bytes > 50_000);
    assert!(back_up(&location, &data).await.stored_bytes < 1_000);
    fs::remove_file(directory.path().join("chunks").join(hash)).unwrap();
    assert!(read_all(&location, None).await.unwrap() == [data.clone(), data]);
}

#[tokio::test]
async fn a_backup_fails_if_its_chunk_is_condemned_meanwhile() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    back_up(&location, b"earlier").await;
    let paused = start(&location, None, b"later").await;
    condemn(directory.path(), &blake3::hash(b"later").to_hex());
    let committed = paused.commit(origin(), Vec::new(), Vec::new()).await;
    assert!(matches!(committed, Err(Error::Storage(_))));
    assert_eq!(read_all(&location, None).await.unwrap(), [b"earlier"]);
}

#[tokio::test]
async fn a_chunk_that_cannot_be_split_is_never_deleted() {
    for passphrase in [None, Some(secret("right"))] {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::Folder(directory.path().into());
        let mut writer = start(&location, passphrase, b"1").await;
        writer.write(b"12").await.unwrap();
        writer.finish_part(Contents::Audit, 0).await.unwrap();
        let made = writer.commit(origin(), Vec::new(), Vec::new()).await.unwrap();
        let chunks = directory.path().join("chunks");
        let single = chunks.join(&made.manifest.parts[0].chunks[0]);
        made.repository.delete(vec![made.manifest.id]).await.unwrap();
        assert_eq!(files(&chunks), [single]);
        assert!(files(&directory.path().join("locks")).is_empty());
    }
}

#[tokio::test]
async fn a_backup_without_its_chunks_displaces_no_whole_one() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    back_up(&location, b"whole").await;
    let broken = back_up(&location, b"broken").await;
    let chunk = directory.path().join("chunks").join(&broken.manifest.parts[0].chunks[0]);
    fs::remove_file(chunk).unwrap();
    assert!(broken.repository.retain(keep(1), &broken.manifest).await.unwrap().deleted.is_empty());
    let third = back_up(&location, b"third").await;
    assert!(third.repository.retain(keep(2), &third.manifest).await.unwrap().deleted.is_empty());
    let fourth = back_up(&location, b"fourth").await;
    fourth.repository.retain(keep(2), &fourth.manifest).await.unwrap();
    assert_eq!(read_all(&location, None).await.unwrap(), [&b"third"[..], b"fourth"]);
}

#[tokio::test]
async fn a_paused_backup_does_not_publish_the_unfinished_file_of_another() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::File(directory.path().join("one.backup"));
    back_up(&location, b"earlier").await;
    let paused = start(&location, None, b"paused").await;
    // The second backup does this itself on a file system without locks.
    fs::remove_file(directory.path().join("one.backup.partial")).unwrap();
    let second = start(&location, None, b"second").await;
    assert!(paused.commit(origin(), Vec::new(), Vec::new()).await.is_err());
    assert_eq!(read_all(&location, None).await.unwrap(), [b"earlier"]);
    second.commit(origin(), Vec::new(), Vec::new()).await.unwrap();
    assert_eq!(read_all(&location, None).await.unwrap(), [b"second"]);
}

#[tokio::test]
async fn a_damaged_manifest_blocks_cleanup_until_it_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    let id = back_up(&location, b"old").await.manifest.id;
    fs::write(directory.path().join("backups").join(&id), "").unwrap();
    let latest = back_up(&location, b"new").await;
    let collected = latest.repository.retain(keep(1), &latest.manifest).await.unwrap();
    assert!(collected.is_blocked && collected.postponed.unwrap().contains(&id));
    assert!(latest.repository.delete(vec![id]).await.unwrap().freed_bytes > 0);
}

#[tokio::test]
async fn a_backup_that_is_deleted_while_it_is_read_is_not_called_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    let old = back_up(&location, b"old").await;
    let mut reader = old.repository.read(&old.manifest.parts[0]);
    let latest = back_up(&location, b"new").await;
    latest.repository.retain(keep(1), &latest.manifest).await.unwrap();
    assert!(matches!(reader.next().await, Err(Error::NotFound(_))));
}

#[tokio::test]
async fn of_two_first_backups_with_different_passphrases_only_one_succeeds() {
    for other in [Some(secret("other")), None] {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::Folder(directory.path().into());
        let first = start(&location, Some(secret("first")), b"first").await;
        let second = start(&location, other, b"second").await;
        first.commit(origin(), Vec::new(), Vec::new()).await.unwrap();
        let second = second.commit(origin(), Vec::new(), Vec::new()).await;
        assert!(matches!(second, Err(Error::Passphrase(_))));
        assert_eq!(read_all(&location, Some(secret("first"))).await.unwrap(), [b"first"]);
    }
}

#[tokio::test]
async fn a_part_is_taken_over_only_while_it_is_whole() {
    let folder = tempfile::tempdir().unwrap();
    let location = Location::Folder(folder.path().to_owned());
    let artifact = || Contents::Artifact { app: "shop".into(), digest: "1".into() };
    let begin = async |full| Writer::create(&location, None, full).await.unwrap();
    let data = noise(1, 1_000_000);
    let mut first = begin(false).await;
    assert!(first.reuse_part(artifact()).is_err());
    first.write(&data).await.unwrap();
    first.finish_part(artifact(), 0).await.unwrap();
    let first = first.commit(origin(), Vec::new(), Vec::new()).await.unwrap();

    let mut second = begin(false).await;
    assert_eq!(second.reusable(|_| true).await, [artifact()]);
    second.reuse_part(artifact()).unwrap();
    let second = second.commit(origin(), Vec::new(), Vec::new()).await.unwrap();
    second.repository.delete(vec![first.manifest.id]).await.unwrap();
    assert!(read_all(&location, None).await.unwrap() == [data]);
    assert_eq!(begin(true).await.reusable(|_| true).await, []);

    let chunk = folder.path().join("chunks").join(&second.manifest.parts[0].chunks[0]);
    fs::write(chunk, "damaged").unwrap();
    assert_eq!(begin(false).await.reusable(|_| true).await, []);
}

#[test]
fn only_complete_backups_of_the_same_series_push_out_complete_ones() {
    let backup = |id: u64, mesh: &str, complete: bool| Manifest {
        id: id.to_string(),
        origin: Origin { mesh: mesh.into(), created_ms: id * 1_000, ..origin() },
        parts: Vec::new(),
        missing: if complete { Vec::new() } else { vec!["a store".into()] },
        notes: Vec::new(),
        apps: Vec::new(),
    };
    let expired = |retention: Retention, all: &[Manifest]| -> Vec<String> {
        retention.expired(all, all.last().unwrap()).iter().map(|old| old.id.clone()).collect()
    };
    let all = [
        (1, "lost", true),
        (2, "new", true),
        (3, "new", true),
        (4, "new", false),
        (5, "new", false),
    ];
    let all = all.map(|(id, mesh, complete)| backup(id, mesh, complete));
    assert_eq!(expired(keep(1), &all), ["4", "2"]);
    assert!(expired(keep(2), &all).is_empty());
    let mut left_cluster = [1, 2, 3].map(|id| backup(id, "mesh", true));
    let contents = Contents::Registry { revision: 1 };
    left_cluster[0].parts.push(quorate_backup::Part {
        contents,
        keys: 0,
        bytes: 0,
        chunks: Vec::new(),
    });
    assert_eq!(expired(keep(1), &left_cluster), ["2"]);
    let clock_jumped = [1, 2, 3, 4, 1_000_000].map(|id| backup(id, "mesh", true));
    assert_eq!(expired(Retention::Age(Duration::from_secs(60)), &clock_jumped), ["2", "1"]);
}

#[tokio::test]
async fn the_writer_of_increments_notices_any_lost_or_damaged_part() {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::Folder(directory.path().into());
    let id = back_up(&location, b"pages").await.manifest.id;
    let writer = Repository::open(&location, None).await.unwrap().append_to(&id).await.unwrap();
    for number in 1..=3 {
        writer.put(number, &Increment { at_ms: number, changes: Vec::new() }).await.unwrap();
    }
    let parts = ["chunks", "increments"].map(|it| files(&directory.path().join(it))).concat();
    assert_eq!(parts.len(), 4);
    for part in parts {
        assert!(writer.exists(3).await.unwrap());
        let intact = fs::read(&part).unwrap();
        let mut flipped = intact.clone();
        *flipped.last_mut().unwrap() ^= 1;
        fs::write(&part, flipped).unwrap();
        assert!(!writer.exists(3).await.unwrap(), "{part:?}");
        fs::remove_file(&part).unwrap();
        assert!(!writer.exists(3).await.unwrap(), "{part:?}");
        fs::write(&part, intact).unwrap();
    }
}
