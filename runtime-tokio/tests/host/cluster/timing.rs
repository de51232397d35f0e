//! Timeouts that follow the election timeout.

use quorate_runtime_tokio::node::cluster::TimingBounds;

use super::*;

#[tokio::test]
async fn an_adaptive_request_waits_longer_when_elections_take_longer() {
    const ELECTION_US: u64 = TimingBounds::MIN_US + 250_000;
    let mut members = cluster(2).await;
    members[1].stop().await;
    let client = members[0].cluster().with_adaptive_timeout(Duration::ZERO);
    client.set_timing_bounds(TimingBounds::new(ELECTION_US, ELECTION_US).unwrap()).await.unwrap();
    hung(async {
        while client.condition().await.unwrap().election_timeout_us != ELECTION_US {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    let began = Instant::now();
    hung(client.put("key", "value", WriteOptions::default())).await.unwrap_err();
    assert!(began.elapsed() >= Duration::from_millis(450), "{:?}", began.elapsed());
}
