//! Flags, settings, definitions and HTTP requests accept the same sizes and durations.

use std::fs;

use serde_json::Value as Json;

use crate::http::request;
use crate::process::{Done, TestNode, quorate};

/// Each duration with its milliseconds and its stored form.
const DURATIONS: [(&str, u64, &str); 3] =
    [("7d", 604_800_000, "168h"), ("1.5h", 5_400_000, "90m"), ("1h30m", 5_400_000, "90m")];
/// Each size with its bytes and its stored form as a memory limit.
const SIZES: [(&str, u64, &str); 3] =
    [("512MB", 512_000_000, "489M"), ("512M", 512 << 20, "512M"), ("1.5GiB", 3 << 29, "1536M")];

#[test]
fn every_form_is_accepted_everywhere() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["cluster", "init"]).ok();
    let definition = node.data.with_file_name("shop.toml");

    for ((duration, ms, stored_duration), (size, bytes, stored_size)) in
        DURATIONS.into_iter().zip(SIZES)
    {
        let flags = ["reg", "limits", "--json", "--history-age", duration, "--quota", size];
        let limits: Json = serde_json::from_str(&node.run(&flags).ok()).unwrap();
        assert_eq!(limits["history_limit_ms"], ms, "{limits}");
        assert_eq!(limits["quota_bytes"], bytes, "{limits}");

        let settings = format!("prune = '{duration}'\nlong_values = '{size}'\n");
        fs::write(node.data.join("quorate.toml"), settings).unwrap();
        let mut show = quorate(&node.data, &["config", "show", "--upload", size]);
        show.env("QUORATE_FLIGHT_RECORDER", size).env("QUORATE_MIRROR_GRACE", duration);
        Done::of(&show.output().unwrap()).ok();

        // No node has the label, so nothing starts.
        let text = format!(
            "name = 'shop'\nrun = ['true']\nplace.need = ['absent']\nlimits.memory = '{size}'\n\
             database.main = {{ path = 'main.db', copies = 1, keep = '{duration}' }}\n"
        );
        fs::write(&definition, text).unwrap();
        node.run(&["app", "apply", definition.to_str().unwrap()]).ok();
        let stored = node.run(&["reg", "get", ".quorate/app/shop"]).ok();
        assert!(stored.contains(&format!(r#""memory":"{stored_size}""#)), "{stored}");
        assert!(stored.contains(&format!(r#""keep":"{stored_duration}""#)), "{stored}");

        let path = format!("/v1/join-tokens?expires={duration}");
        let response = request(&node.http(), "POST", &path, &[], "");
        assert_eq!(response.status, 200, "{response:?}");
    }

    let limits = node.run(&["reg", "limits", "--timeout", "30"]).ok();
    assert!(limits.contains("1.5 GiB") && limits.contains("1 h 30 min"), "{limits}");
    for (flag, text) in [("--history-age", "0.5ms"), ("--quota", "1.5")] {
        let refused = node.run(&["reg", "limits", flag, text]);
        assert_eq!(refused.code, 2, "{refused:?}");
        assert!(refused.err.contains(&format!("`{text}` is not a valid")), "{refused:?}");
    }
}
