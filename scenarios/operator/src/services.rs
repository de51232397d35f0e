//! The services of `shop`, as the standby zone finds and calls them.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::apps::is_same_zone;
use crate::http;
use crate::plan::{HOSTS, Host, REMOTE};
use crate::report::{require, say};
use crate::world::{World, insist};

const PORT: u16 = 8080;
const SHARED: &str = "storefront";
/// Each of these names is listed by one zone only, as a service and as a subject. Neither is shared.
pub const UNSHARED: [&str; 2] = ["only-a", "only-b"];

/// Returns the settings of `shop` in the zone of `host`.
pub fn settings(host: Host) -> String {
    let own = UNSHARED[usize::from(host == REMOTE)];
    let offer = |service: &&str| format!("service.{service}.port = {PORT}\n");
    let offers: String = UNSHARED.iter().chain([&SHARED]).map(offer).collect();
    format!(
        "{offers}zones = {{ services = [\"{SHARED}\", \"{own}\"], events = [\"orders.>\", \"{own}\"] }}\n"
    )
}

/// The program's web server, which answers with the name of its host.
pub async fn serve(host: Host) {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await.expect("one program runs on a host");
    while let Ok((stream, _)) = listener.accept().await {
        let mut lines = BufReader::new(stream).lines();
        while lines.next_line().await.is_ok_and(|line| line.is_some_and(|it| !it.is_empty())) {}
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", HOSTS[host]);
        let _ = lines.get_mut().write_all(response.as_bytes()).await;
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
    let created = world.look(host, &format!("token create t{} --json", world.unique())).await;
    let token = http::bearer(created.document()["token"].as_str().ok_or(created.stderr)?);
    let call = async |service, header: &str| {
        http::request(host, &format!("GET /v1/call/{service}/"), &[&token, header]).await
    };
    for header in ["quorate-timeout: 5s", &format!("quorate-zone: {zone}"), "quorate-leader: shop"]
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
        let response = call(service, "quorate-timeout: 100ms").await;
        require!(Isolation, !response.is_ok(), "{name} calls `{service}`, which is not shared");
    }
    Ok(())
}
