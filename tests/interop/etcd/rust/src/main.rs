//! Uses every service of the server whose URL is the only argument.

use etcd_client::{
    Client, Compare, CompareOp, Error, EventType, GetOptions, LockOptions, PutOptions, Txn, TxnOp,
    WatchOptions,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut client = Client::connect(std::env::args().nth(1).as_slice(), None).await?;
    let mut watch = client.watch("a/", Some(WatchOptions::new().with_prefix())).await?;
    assert!(watch.message().await?.unwrap().created());

    let revision = client.put("a/1", "old", None).await?.header().unwrap().revision();
    let swap = Txn::new()
        .when([Compare::mod_revision("a/1", CompareOp::Equal, revision)])
        .and_then([TxnOp::put("a/1", "new", None)]);
    assert!(client.txn(swap.clone()).await?.succeeded());
    assert!(!client.txn(swap).await?.succeeded());
    let past = client.get("a/1", Some(GetOptions::new().with_revision(revision))).await?;
    assert_eq!(past.kvs()[0].value(), b"old");

    let lease = client.lease_grant(600, None).await?.id();
    client.put("a/2", "leased", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 600);
    let lock = client.lock("job", Some(LockOptions::new().with_lease(lease))).await?;
    client.unlock(lock.key()).await?;
    client.campaign("primary", "one", lease).await?;
    assert_eq!(client.leader("primary").await?.kv().unwrap().value(), b"one");
    client.lease_revoke(lease).await?;

    let mut seen = Vec::new();
    while seen.len() < 4 {
        seen.extend(watch.message().await?.unwrap().events().iter().map(|it| it.event_type()));
    }
    assert_eq!(seen, [EventType::Put, EventType::Put, EventType::Put, EventType::Delete]);
    assert_eq!(client.member_list().await?.members().len(), 3);
    assert_ne!(client.status().await?.leader(), 0);
    Ok(())
}
