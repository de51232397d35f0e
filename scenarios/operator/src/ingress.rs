//! Visitors of `shop`, who reach it through the ingress of any host.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::addresses::{SHOP_NAME, SHOP_PORT};
use crate::cluster::Change;
use crate::http::{self, Response};
use crate::plan::{HOSTS, Host, is_same_zone};
use crate::report::require;
use crate::world::{Output, World, insist};

const VISIT_INTERVAL: Duration = Duration::from_secs(2);
/// A command may return this long before the program stops.
const RESTART_TIME: Duration = Duration::from_secs(1);

pub fn settings() -> String {
    format!(
        "http = {{ port = {SHOP_PORT}, host = \"{SHOP_NAME}\", https = false, hold = \"15s\" }}\n"
    )
}

/// Notes a line of a request that has reached the program.
pub fn on_line(world: &World, line: &str) {
    if let Some(request) = line.strip_suffix(" HTTP/1.1").filter(|it| it.starts_with("POST")) {
        let is_new = world.shop.borrow_mut().requests.insert(request.to_owned());
        require!(Delivery, is_new, "`{request}` must not reach the program twice, or after a 503");
    }
}

async fn post(world: &World, host: Host) -> Response {
    let request = format!("POST /shop/{}", world.unique());
    let response = http::request(host, &request, &[]).await;
    let is_true = response.status != 503 || world.shop.borrow_mut().requests.insert(request);
    require!(Delivery, is_true, "a request with status 503 must not have reached the program");
    response
}

pub async fn visit(world: Rc<World>, host: Host) {
    loop {
        sleep(VISIT_INTERVAL).await;
        post(&world, host).await;
    }
}

/// Types a command that must fail no request.
pub async fn under_load(world: &World, change: &Change<'_>, host: Host, line: &str) -> Output {
    let faults = world.notes.borrow().faults_before;
    let was_serving = world.faults() == faults && post(world, host).await.is_ok();
    let until = Cell::new(None);
    let is_over = || until.get().is_some_and(|it| it < Instant::now());
    let load = async {
        while was_serving && change.is_undisturbed() && !is_over() {
            let response = post(world, host).await;
            let is_served = response.is_ok() || !change.is_undisturbed();
            require!(Effect, is_served, "`{line}` must fail no request: one got {response:?}");
        }
    };
    let command = async {
        let output = change.run(host, line).await;
        until.set(Some(Instant::now() + RESTART_TIME));
        output
    };
    tokio::join!(command, load).0
}

/// Checks every host of the primary zone, in a healthy system.
pub async fn verify(world: &World) {
    let primary = world.primary().await;
    for host in world.hosts.iter().filter(|host| is_same_zone(**host, primary)) {
        insist(async || match post(world, *host).await {
            response if response.is_ok() => Ok(()),
            other => Err(format!("the ingress of {} must reach shop: {other:?}", HOSTS[*host])),
        })
        .await;
    }
}
