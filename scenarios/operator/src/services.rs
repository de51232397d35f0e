//! The services of `shop`, as the standby zone finds and calls them.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::addresses::SHOP_PORT;
use crate::plan::{HOSTS, Host, REMOTE, is_same_zone};
use crate::report::{require, say};
use crate::world::{World, insist};
use crate::{http, ingress};

/// It is longer than the program takes to stop, so that only draining saves a request.
const RESPONSE_TIME: Duration = Duration::from_millis(400);
const SHARED: &str = "storefront";
/// Each of these names is listed by one zone only, as a service and as a subject. Neither is shared.
pub const UNSHARED: [&str; 2] = ["only-a", "only-b"];

/// Returns the settings of `shop` in the zone of `host`.
pub fn settings(host: Host) -> String {
    let own = UNSHARED[usize::from(host == REMOTE)];
    let offer = |service: &&str| format!("service.{service}.port = {SHOP_PORT}\n");
    let offers: String = UNSHARED.iter().chain([&SHARED]).map(offer).collect();
    format!(
        "{offers}zones = {{ services = [\"{SHARED}\", \"{own}\"], events = [\"orders.>\", \"{own}\"] }}\n"
    )
}

/// The program's web server, which answers with the name of its host.
pub async fn serve(world: Rc<World>, host: Host) {
    let listener =
        TcpListener::bind(("0.0.0.0", SHOP_PORT)).await.expect("one program runs on a host");
    while let Ok((stream, _)) = listener.accept().await {
        let world = Rc::clone(&world);
        spawn_local(async move {
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", HOSTS[host]);
            let mut lines = BufReader::new(stream).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                ingress::on_line(&world, &line);
                if line.is_empty() {
                    sleep(RESPONSE_TIME).await;
                    let _ = lines.get_mut().write_all(response.as_bytes()).await;
                }
            }
        });
    }
}

/// Checks every host of the standby zone, in a healthy system.
pub async fn verify(world: &World) {
    say("# the standby zone finds and calls shop");
    for host in &world.hosts {
        insist(async || check(world, *host).await).await;
    }
}

async fn check(world: &World, host: Host) -> Result<(), String> {
    let primary = *world.shop.borrow().running.keys().next().ok_or("shop does not run")?;
    if is_same_zone(host, primary) {
        return Ok(());
    }
    let (name, id) = (HOSTS[host], world.id(primary));
    let find = async |service| world.look(host, &format!("service find {service} --json")).await;
    let found = find(SHARED).await.documents();
    let tag = match &found[..] {
        [instance] if instance["node"] == *id => instance["tags"][0].as_str(),
        _ => None,
    };
    let zone = tag.and_then(|tag| tag.strip_prefix("zone-"));
    let zone =
        zone.ok_or_else(|| format!("shop runs on {}, but {name} finds {found:?}", HOSTS[primary]))?;
    let token = http::log_in(world, host).await?;
    let call = async |service, header: &str| {
        http::request(host, &format!("GET /v1/call/{service}/"), &[&token, header]).await
    };
    for header in
        ["quorate-backoff: 10ms..1s", &format!("quorate-zone: {zone}"), "quorate-leader: shop"]
    {
        let response = call(SHARED, header).await;
        if response.body != HOSTS[primary] {
            return Err(format!("a call on {name} with `{header}` gets {response:?}"));
        }
    }
    for service in UNSHARED {
        let found = find(service).await.documents();
        if !found.is_empty() {
            return Err(format!("{name} finds `{service}`, which is not shared: {found:?}"));
        }
        let response = call(service, "quorate-timeout: 500ms").await;
        require!(Isolation, !response.is_ok(), "{name} calls `{service}`, which is not shared");
    }
    Ok(())
}
