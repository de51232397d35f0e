//! Events and the partition policy between zones. The manual's example covers calls and discovery.

use std::fs::{self, File};

use super::commands::alone;
use super::{Shop, WORK, is_running};
use crate::process::{TestNode, founder, quorate};

fn linked(shop: &Shop, settings: &str) -> [TestNode; 2] {
    let [east, west] = [alone(), alone()];
    east.run(&["app", "apply", &shop.file(WORK, &format!("ttl = '1m'\n{settings}"))]).ok();
    west.run(&["zone", "follow", east.run(&["zone", "invite", "shop"]).ok().trim()]).ok();
    [east, west]
}

#[tokio::test]
async fn shared_events_cross_zones_once_with_their_source() {
    let shop = Shop::new();
    let ([east, west], member) = (linked(&shop, "zones.events = ['orders.>']"), founder());
    east.admit(&member);
    let log = shop.notes().with_extension("events");
    let mut listen = quorate(&west.data, &["event", "listen", "--app", "shop"]);
    let mut listener = listen.stdout(File::create(&log).unwrap()).spawn().unwrap();
    let count = |subject| fs::read_to_string(&log).unwrap().matches(subject).count();
    let publish =
        |node: &TestNode, subject, app| node.run(&["event", "publish", subject, "--app", app]).ok();
    let arrives = |subject| !publish(&member, subject, "shop").is_empty() && count(subject) > 0;
    west.until_shop("events arrive", |_| arrives("orders.first")).await;
    publish(&west, "orders.local", "shop");
    publish(&member, "orders.remote", "shop");
    publish(&member, "orders.other", "billing");
    publish(&member, "private", "shop");
    west.until_shop("all have arrived", |_| arrives("orders.last")).await;
    assert_eq!(
        ["orders.local", "orders.remote", "orders.other", "private"].map(count),
        [1, 1, 0, 0]
    );
    listener.kill().and_then(|()| listener.wait()).unwrap();
}

#[tokio::test]
async fn a_fail_safe_primary_stops_without_its_standby_until_the_operator_overrides() {
    let shop = Shop::new();
    let [mut east, mut west] = linked(&shop, "zones.on_partition = 'fail-safe'");
    let says = |node: &TestNode, text| node.run(&["zone", "status"]).out.contains(text);
    east.until_shop("the policy is in effect", |_| {
        says(&west, "fail-safe:") && !shop.runs().is_empty()
    })
    .await;
    west.kill();
    let runs = || shop.runs().iter().any(|run| is_running(run.2));
    east.until_shop("it stops", |_| !runs() && says(&east, "renewing its lease")).await;
    east.until_shop("it needs attention", |shop| shop["state"] == "waiting").await;
    east.run(&["zone", "promote", "shop", "--yes"]).ok();
    east.until_shop("it runs alone", |_| runs() && says(&east, "suspended")).await;
    west.start();
    east.until_shop("the policy is in effect again", |_| says(&east, "fail-safe:")).await;
    west.until_shop("the standby is current", |_| says(&west, "behind") && says(&west, "epoch 2"))
        .await;
    east.kill();
    west.run(&["zone", "promote", "shop", "--yes"]).ok();
    west.until_shop("it has failed over", |_| shop.runs().iter().any(|run| run.0 == west.id)).await;
}
