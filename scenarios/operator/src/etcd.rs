//! An etcd client on a node's host. It uses the JSON gateway, as Patroni does.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::addresses::ETCD;
use crate::http;
use crate::plan::{HOSTS, Host};
use crate::report::say;
use crate::world::World;

/// Returns whether the next request goes through the etcd listener.
pub fn is_next(world: &World) -> bool {
    world.features.etcd && madsim::rand::random()
}

/// Returns the response if the call has succeeded.
pub async fn call(host: Host, method: &str, body: Value) -> Option<Value> {
    say(format_args!("{}$ curl {ETCD}/v3/{method} -d '{body}'", HOSTS[host]));
    let response = http::request(host, &format!("POST /v3/{method} {body}"), &[]).await;
    if !response.is_ok() {
        say(format_args!(
            "    {} answers with {}: {}",
            HOSTS[host], response.status, response.body
        ));
    }
    Some(response.document()).filter(|it| response.is_ok() && it["header"].is_object())
}

pub fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

pub fn key(name: &str) -> Value {
    json!({ "key": encode(name) })
}
