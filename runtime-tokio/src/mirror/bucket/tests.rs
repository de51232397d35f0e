use std::collections::BTreeMap;

use quorate_machine::sorted::SortedMap;
use quorate_mirror::inventory::Item;

use super::*;

/// An object store in memory, which fails once it has deleted `deletions_left` objects.
#[derive(Debug, Default)]
struct Memory {
    objects: Mutex<SortedMap<String, Bytes>>,
    deletions_left: AtomicU64,
}

impl ObjectStore for Memory {
    fn location(&self) -> String {
        "memory".into()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Bytes>> {
        Box::pin(async move { Ok(self.objects.lock().unwrap().get(name).cloned()) })
    }

    fn put<'a>(&'a self, name: &'a str, object: Vec<u8>) -> Reply<'a, ()> {
        self.objects.lock().unwrap().insert(name.into(), object.into());
        Box::pin(async { Ok(()) })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            if self.deletions_left.fetch_sub(1, Ordering::Relaxed) == 0 {
                return Err(io::Error::other("the bucket is down"));
            }
            self.objects.lock().unwrap().remove(name);
            Ok(())
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        let (objects, prefix) = (self.objects.lock().unwrap(), format!("{directory}/"));
        let names = objects.keys().filter_map(|name| name.strip_prefix(&prefix));
        let names = names.filter(|name| !name.contains('/')).map(String::from).collect();
        Box::pin(async { Ok(names) })
    }
}

const STORE: Hash = Hash([9; 32]);
const OWN: Hash = Hash([1; 32]);
const SHARED: Hash = Hash([2; 32]);

/// Returns two mirrors of one bucket. The first lists both blobs, and the second only `SHARED`.
async fn two_mirrors(deletions_left: u64) -> (Arc<Memory>, [Arc<Bucket>; 2]) {
    let memory = Arc::new(Memory { deletions_left: deletions_left.into(), ..Memory::default() });
    let mirrors = [1, 2].map(|id| Bucket::new(memory.clone(), NodeId([id; 32])));
    for (mirror, listed) in mirrors.iter().zip([&[OWN, SHARED][..], &[SHARED]]) {
        let items: Vec<_> = listed
            .iter()
            .map(|&content| Item { content, bytes: 5, author: mirror.me, seq: 1 })
            .collect();
        mirror.put_inventory(&STORE, encode(&items)).await.unwrap();
    }
    for content in [OWN, SHARED] {
        memory.put(&format!("blobs/{STORE}/{content}-5"), Vec::new()).await.unwrap();
        memory.put(&format!("blocks/{STORE}/{content}/0"), Vec::new()).await.unwrap();
    }
    (memory, mirrors)
}

#[tokio::test]
async fn a_shared_blob_is_deleted_by_the_last_mirror_even_if_a_removal_is_interrupted() {
    for deletions in 0..5 {
        let (memory, [first, second]) = two_mirrors(deletions).await;
        if first.remove(&STORE).await.is_err() {
            first.remove(&STORE).await.unwrap();
        }
        assert_eq!(second.blobs(&STORE).await.unwrap(), BTreeMap::from([(SHARED, 5)]));
        assert!(memory.get(&format!("blocks/{STORE}/{SHARED}/0")).await.unwrap().is_some());
        memory.deletions_left.store(u64::MAX, Ordering::Relaxed);
        second.remove(&STORE).await.unwrap();
        assert_eq!(second.blobs(&STORE).await.unwrap(), BTreeMap::new());
    }
}

#[tokio::test]
async fn no_blob_is_deleted_while_another_inventory_is_damaged() {
    let (_, [first, second]) = two_mirrors(u64::MAX).await;
    second.put_inventory(&STORE, b"damaged".to_vec()).await.unwrap();
    first.remove(&STORE).await.unwrap();
    assert_eq!(second.blobs(&STORE).await.unwrap().len(), 2);
}
