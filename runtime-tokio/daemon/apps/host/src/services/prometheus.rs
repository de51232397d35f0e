//! Service discovery for Prometheus, which either requests the target list (`http_sd`) or watches a
//! file that contains it (`file_sd`). Unhealthy instances are included, because they need
//! monitoring most.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::service::Instance;
use quorate_core::apps::service::catalog::{Catalog, Filter, Found};
use serde_json::{Map, Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use crate::services::{Known, replace};

/// Delay before a failed write of the file is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the instances that match `filter` as Prometheus targets, with labels that start with
/// `__meta_quorate_`.
#[must_use]
pub fn targets(catalog: &Catalog, filter: &Filter) -> Value {
    catalog.find(filter).map(target).collect()
}

fn target(Found { service, id, instance }: Found<'_>) -> Value {
    let Instance { node, app, address, service: offers, state, .. } = instance;
    let mut labels = Map::new();
    let mut label = |name: &str, value: &str| {
        // If two names map to the same label, the first one wins.
        labels.entry(format!("__meta_quorate_{name}")).or_insert_with(|| value.into());
    };
    label("service", service.as_str());
    label("id", id);
    label("node", &node.to_string());
    label("app", app.as_ref().map_or("", |app| app.as_str()));
    label("state", state.as_str());
    // With a comma at both ends, any tag can be matched as `,tag,`.
    let tags: String = offers.tags.iter().map(|tag| format!(",{tag}")).collect();
    label("tags", &if tags.is_empty() { tags } else { format!("{tags},") });
    for (name, value) in &offers.meta {
        let letter = |char: char| if char.is_ascii_alphanumeric() { char } else { '_' };
        label(&format!("meta_{}", name.chars().map(letter).collect::<String>()), value);
    }
    json!({ "targets": [host_and_port(address, offers.port)], "labels": labels })
}

/// Formats an address and a port as in a URL, with brackets around an IPv6 address.
#[must_use]
pub fn host_and_port(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

/// Keeps a `file_sd` file up to date. The file is left unchanged while this node has no catalogue.
pub async fn keep_file(path: PathBuf, mut catalog_rx: Known) {
    let (path, mut written) = (Arc::new(path), None);
    loop {
        let all = |catalog: &Catalog| targets(catalog, &Filter::default()).to_string();
        let text = catalog_rx.borrow_and_update().as_ref().map(all);
        if let Some(text) = text.filter(|text| written.as_ref() != Some(text)) {
            let (to, contents) = (Arc::clone(&path), text.clone());
            // Write on a blocking thread, so that a hung disk blocks nothing else.
            match spawn_blocking(move || replace(&to, &contents)).await {
                Ok(Ok(())) => written = Some(text),
                Ok(Err(error)) => {
                    warn!(file = %path.display(), %error, "cannot write the Prometheus targets file");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(_) => return,
            }
        }
        if catalog_rx.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::record::encode;
    use quorate_core::apps::service::key;

    use super::*;

    #[test]
    fn user_text_is_preserved_in_labels() {
        let instance = json!({
            "node": "07".repeat(32), "address": "2001:db8::7", "state": "warning",
            "service": { "port": 80, "tags": ["a\"b\n", "{{c}}"], "meta": { "a.b": "ü\\", "a-b": "2" } },
        });
        let key = key(&"web".parse().unwrap(), "one");
        let catalog = Catalog::load(1, [(key.into_bytes(), encode(&instance))]);
        let groups = targets(&catalog, &Filter::default());
        assert_eq!(groups[0]["targets"], json!(["[2001:db8::7]:80"]));
        let labels = &groups[0]["labels"];
        assert_eq!(labels["__meta_quorate_tags"], ",a\"b\n,{{c}},");
        // Both names map to the same label, and `-` sorts before `.`.
        assert_eq!(labels["__meta_quorate_meta_a_b"], "2");
        assert_eq!(
            (&labels["__meta_quorate_state"], &labels["__meta_quorate_app"]),
            (&json!("warning"), &json!(""))
        );
        assert_eq!(host_and_port("db.example", 7), "db.example:7");
    }
}
