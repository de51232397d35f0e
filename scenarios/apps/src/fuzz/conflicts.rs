//! Settings that are valid alone, but conflict with another one or with the registry.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::admission;
use quorate_core::apps::record::{View, encode};
use quorate_sim::{Rng, ensure};
use serde_json::{Value, json};

use super::definitions::spelt_out;
use super::generators::{node, zone};

/// The settings of `shop`, with `?` for a value; one that is accepted; one that is not; and what the refusal names.
#[rustfmt::skip]
const CONFLICTS: [[&str; 4]; 22] = [
    [r#""name":"?","run":["./a"],"artifact":"<64:a>""#, "shop", "zoned", "not copied"],
    [r#""mode":"?""#, "pool", "poll", "poll"],
    [r#""mode":"pool","count":3,"update":{"strategy":"canary","canaries":?}"#, "2", "3", "`count`"],
    [r#""mode":"ring","partition_data":{"path":"?"}"#, "/a", "/a/..", "valid directory"],
    [r#""mode":"ring","partition_data":{"path":"?"}"#, "/a", "/carts", "`carts`"],
    [r#""name":"carts","mode":"ring","partition_data":{"path":"?"}"#, "/carts", "/a", "existing ring"],
    [r#""name":"?""#, "new", "removed", "still stopping"],
    [r#""name":"zoned","zones":{"on_partition":"?"}"#, "coordinated", "fail-safe", "witness"],
    [r#""run":[],"image":"a","ports":["80:80"],"network":"?""#, "own", "host", "`network`"],
    [r#""user":"9","confine":{"call":[<?,"a%">]}"#, "2", "257", "each list"],
    [r#""files":["/a"],"snapshots":{"to":"?"}"#, "/b", "/a/b", "inside `files`"],
    [r#""files":["/a"],"snapshots":{"to":"/b","passphrase_file":"?"}"#, "/c", "c", "absolute"],
    [r#""place":{"prefer":[<64,"a%">],"weights":{<64,"a%":?>}}"#, "1", "255", "add up"],
    [r#""files":["/a"],"exclude":["?"]"#, "*.tmp", "[ab].tmp", "only `*` is special"],
    [r#""files":["/a"],"exclude":["?"]"#, "/a/b/*", "/a/**", "only `*` is special"],
    [r#""files":["/a"],"exclude":["?"]"#, "b!", "!b", "cannot include"],
    [r#""files":["/a"],"exclude":["?"]"#, "/a/b*", "/a/*", "leaves nothing"],
    [r#""files":["/a"],"exclude":["?"]"#, "/a/b", "/ab/c", "not inside"],
    [r#""secrets":["A_FILE"],"secret_files":["?"]"#, "B", "A", "A_FILE"],
    [r#""http":{"host":"?.example.org","port":81}"#, "a", "*", "`certificate`"],
    [r#""http":{"host":"a.example.org","port":?}"#, "81", "80", "an ingress listens"],
    [r#""after":["?"]"#, "zoned", "carts", "`shop` waits for `carts` waits for `shop`"],
];

fn file(settings: &str) -> Value {
    let text = format!(r#"{{"name":"shop","run":["/opt/a"],{}}}"#, spelt_out(settings));
    serde_json::from_str(&text).expect("the table has valid JSON")
}

fn apply(view: &View, settings: &str) -> Result<(), String> {
    let mut definition: Definition =
        serde_json::from_slice(&encode(&file(settings))).map_err(|why| why.to_string())?;
    definition.add_archive();
    definition
        .check()
        .and_then(|()| admission::check(view, &definition))
        .map_err(|why| why.to_string())
}

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let witnessed = std::iter::repeat_with(|| zone(rng)).find(|it| it.third_site().is_some());
    let carts =
        file(r#""name":"carts","mode":"ring","partition_data":{"path":"/carts"},"after":["shop"]"#);
    let mut view = View::default();
    for (key, value) in [
        ("app/carts".to_owned(), json!({ "build": 1, "definition": carts })),
        (
            "app/zoned".to_owned(),
            json!({ "build": 1, "definition": file(r#""name":"zoned""#), "zone": witnessed }),
        ),
        (format!("app/removed/on/{}", node(1)), json!({})),
        (format!("node/{}/ingress", node(1)), json!({ "http": 80, "is_on_loopback": true })),
    ] {
        view.take(format!(".quorate/{key}").as_bytes(), Some(&encode(&value)));
    }
    let [settings, valid, invalid, cause] = rng.any(&CONFLICTS);
    apply(&view, &settings.replace('?', valid))
        .map_err(|why| format!("a valid definition is accepted: {settings}: {why}"))?;
    let refusal =
        apply(&view, &settings.replace('?', invalid)).err().unwrap_or("it is accepted".into());
    ensure(refusal.contains(cause), "a refusal names the conflict", cause, &refusal)
}
