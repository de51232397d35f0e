//! Routes requests to secondary stores. A path under `/v1/stores/NAME` is served by that store
//! exactly as `/v1/stores/main` is by the main store, and `/stores/NAME` is its console. Each
//! store has its own access tokens, which are not valid for any other store.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use axum::Router;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use percent_encoding::percent_decode_str;
use quorate_app_host::Apps;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::stores::declared::Declared;
use quorate_runtime_tokio::node::stores::{FIRST, Opened, Stores};
use tracing::{Span, info_span};

use super::ApiState;
use super::problem::Problem;
use super::router::router;
use quorate_control::handles::{NodeHandles, Provers};
use quorate_control::owner::Owner;
use quorate_control::protocol::{Code, Failure};

const ALL: &str = "/v1/stores/";
/// The path prefix of the secondary stores' consoles.
const PAGES: &str = "/stores/";

/// The routers of the secondary stores, created on first use.
#[derive(Debug, Default)]
pub(super) struct StoreRouters {
    stores: Option<Stores>,
    apps: Option<Apps>,
    owner: Option<Owner>,
    provers: Provers,
    routers: Mutex<BTreeMap<PathBuf, (Node, Router)>>,
}

impl StoreRouters {
    pub(super) fn new(handles: &NodeHandles) -> StoreRouters {
        StoreRouters {
            stores: handles.stores.clone(),
            apps: handles.apps.clone(),
            owner: handles.owner.clone(),
            provers: handles.provers.clone(),
            routers: Mutex::default(),
        }
    }

    /// Returns the router of the secondary store that `uri` addresses, with the URI rewritten for
    /// it, or `None` if `uri` addresses no secondary store. Fails if the store is unknown, archived
    /// or not open yet.
    pub(super) async fn route(&self, uri: &Uri) -> Result<Option<(Router, Uri, Span)>, Problem> {
        let path = uri.path_and_query().map_or_default(PathAndQuery::as_str);
        let (Some((name, inner_path)), Some(stores)) = (in_store(path), &self.stores) else {
            return Ok(None);
        };
        let name = &*percent_decode_str(name).decode_utf8_lossy();
        if name == FIRST {
            return Ok(None);
        }
        let opened = stores.opened().borrow().get(name).cloned();
        let Some(opened) = opened else {
            let declared = stores.list().await.unwrap_or_default();
            // An archived store has a `~` suffix appended to its name.
            let before = |store: &&Declared| {
                let first = store.name.split_once('~').map(|(first, _)| first);
                store.name == name || (store.archived && first == Some(name))
            };
            return Err(match declared.iter().find(before) {
                Some(store) if store.archived => archived(&store.name),
                Some(_) => not_yet(name),
                None => unknown(name),
            });
        };
        let span = info_span!("store", store = name);
        Ok(self.router_for(uri, opened, name, &inner_path).map(|(router, uri)| (router, uri, span)))
    }

    fn router_for(
        &self,
        uri: &Uri,
        opened: Opened,
        name: &str,
        inner_path: &str,
    ) -> Option<(Router, Uri)> {
        let first = self.stores.as_ref().and_then(|stores| stores.get(FIRST));
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(inner_path.parse::<PathAndQuery>().ok()?);
        let mut routers = self.routers.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the routers of stores that have been closed.
        routers.retain(|_, (node, _)| !node.has_stopped());
        let Opened { node, data } = opened;
        let (_, router) = routers.entry(data.clone()).or_insert_with(|| {
            let handles =
                NodeHandles::further(node.clone(), data, first).with_provers(&self.provers);
            (node, router(ApiState::of(handles, name, self.apps.clone(), self.owner.clone())))
        });
        Some((router.clone(), Uri::from_parts(parts).ok()?))
    }
}

/// Returns the name of the store that a path addresses, and the equivalent path for the main store.
fn in_store(uri: &str) -> Option<(&str, String)> {
    if let Some(rest) = uri.strip_prefix(ALL) {
        let (name, rest) = rest.split_once('/')?;
        return Some((name, format!("{ALL}{FIRST}/{rest}")));
    }
    let rest = uri.strip_prefix(PAGES)?;
    let (name, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let path = rest.split('?').next().unwrap_or_default();
    let is_page =
        !name.is_empty() && matches!(path, "" | "/" | "/console/session" | "/console/status");
    is_page
        .then(|| (name, if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") }))
}

fn unknown(name: &str) -> Problem {
    let failure = Failure::not_found(format!("there is no store `{name}`"));
    // This detail lets clients distinguish a missing store from a missing key.
    failure.with("missing", "store").into()
}

fn archived(name: &str) -> Problem {
    let message = format!(
        "the store `{name}` is archived: read it with `quorate --store {name} list` on a node's machine"
    );
    Problem::new(StatusCode::GONE, Code::NotFound, message)
}

fn not_yet(name: &str) -> Problem {
    let message = format!("the store `{name}` is not open on this node yet: try again in a moment");
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, Code::Unreachable, message)
        .with(header::RETRY_AFTER, HeaderValue::from_static("1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_a_store() {
        let first =
            |path: &str| in_store(path).map(|(name, inner_path)| format!("{name} {inner_path}"));
        for (path, inner_path) in [
            ("/v1/stores/late/keys/a?b=c", "late /v1/stores/main/keys/a?b=c"),
            ("/stores/late", "late /"),
            ("/stores/late?prefix=a/b", "late /?prefix=a/b"),
            ("/stores/late/console/status", "late /console/status"),
        ] {
            assert_eq!(first(path).as_deref(), Some(inner_path), "{path}");
        }
        for path in ["/v1/stores", "/v1/stores/late", "/stores/", "/stores/late/metrics", "/"] {
            assert_eq!(first(path), None, "{path}");
        }
    }
}
