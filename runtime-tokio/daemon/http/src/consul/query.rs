//! Consul's query parameters: filters, blocking queries and consistency modes.
//!
//! **Blocking.** Each response carries the revision of its content in `X-Consul-Index`. A client
//! that sends it back as `index` receives a response when there is a later revision, or after
//! `wait`.
//!
//! **Consistency.** A node answers from its local replica of the catalog, even without a leader,
//! and reports how stale that may be in `X-Consul-KnownLeader` and `X-Consul-LastContact`. With
//! `consistent`, the catalog is read through a quorum.

use std::time::Duration;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quorate_core::apps::service::catalog::{Catalog, Filter, Found};
use quorate_core::apps::service::{SERVICES, State as Health};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::node::cluster::{Cluster, List};
use quorate_runtime_tokio::task;
use serde_json::Value as Document;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::filter;
use crate::ApiState;
use crate::extract::QueryParams;
use crate::half_close::Waiting;
use crate::problem::Problem;
use crate::services::Pairs;
use quorate_control::cluster::page;
use quorate_control::protocol::cluster::ReadDoc;
use quorate_control::protocol::{Code, Failure};
use quorate_control::service::known;
use quorate_units::parse_go_duration;

/// The name of the only datacenter.
pub(super) const DATACENTER: &str = "quorate";
/// Consul's default name, which unchanged configurations use.
const DATACENTER_ALIAS: &str = "dc1";
const DEFAULT_WAIT: Duration = Duration::from_secs(5 * 60);
const MAX_WAIT: Duration = Duration::from_secs(10 * 60);
/// Number of instances per page of a consistent read.
const PAGE: u32 = 1_000;

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");

/// The time since which this node has had no leader, or `None` while it has one.
#[derive(Clone, Debug)]
pub(super) struct Leaderless(watch::Receiver<Option<Instant>>);

impl Leaderless {
    /// Tracks the cluster's leader until the node or the listener stops.
    pub(super) fn follow(cluster: Cluster) -> Leaderless {
        let (tx, rx) = watch::channel(Some(Instant::now()));
        drop(task::spawn(async move {
            let Ok(mut life) = cluster.life().await else { return };
            drop(cluster);
            loop {
                let has_leader = life.borrow_and_update().has_leader();
                tx.send_modify(|since| {
                    *since = (!has_leader).then(|| since.unwrap_or_else(Instant::now));
                });
                tokio::select! {
                    changed = life.changed() => if changed.is_err() { return },
                    () = tx.closed() => return,
                }
            }
        }));
        Leaderless(rx)
    }
}

/// The query parameters of a Consul request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parameters {
    /// The revision that the client has seen.
    index: u64,
    wait: Duration,
    consistent: bool,
    tags: Vec<String>,
    /// The conditions of the parameter `filter`.
    pub(super) filter: Filter,
    /// Whether to return only instances whose health check passes.
    passing: bool,
    /// Whether the request filters by node metadata. Nodes have none here, so nothing matches.
    pub(super) by_node_meta: bool,
}

impl Parameters {
    fn read(query: Pairs) -> Result<Parameters, Problem> {
        let mut read = Parameters { wait: DEFAULT_WAIT, ..Parameters::default() };
        for (name, value) in query {
            match &name[..] {
                "passing" => {
                    read.passing = !matches!(&value.to_lowercase()[..], "false" | "f" | "0");
                }
                "consistent" => read.consistent = true,
                _ if value.is_empty() => {}
                "index" => {
                    let invalid =
                        |_| Problem::usage("`index` must be a number from `X-Consul-Index`");
                    read.index = value.parse().map_err(invalid)?;
                }
                "wait" => {
                    let invalid = |error| Problem::usage(format!("`wait`: {error}"));
                    let wait = parse_go_duration(&value).map_err(invalid)?;
                    read.wait = if wait.is_zero() { DEFAULT_WAIT } else { wait.min(MAX_WAIT) };
                }
                "tag" => read.tags.push(value),
                "node-meta" => read.by_node_meta = true,
                "dc" if ![DATACENTER, DATACENTER_ALIAS].contains(&&value.to_lowercase()[..]) => {
                    let message = format!("No path to datacenter: the only one is `{DATACENTER}`");
                    let status = StatusCode::INTERNAL_SERVER_ERROR;
                    return Err(Problem::new(status, Code::NotFound, message));
                }
                "filter" => filter::add(&mut read.filter, &value)?,
                _ => {}
            }
        }
        Ok(read)
    }

    /// Whether an instance passes the filters. Consul compares tags without regard to case.
    pub(super) fn accepts(&self, found: &Found<'_>) -> bool {
        let has = |wanted: &String| {
            found
                .instance
                .service
                .tags
                .iter()
                .any(|tag| tag.to_lowercase() == wanted.to_lowercase())
        };
        !self.by_node_meta
            && self.tags.iter().all(has)
            && self.filter.takes(found.instance)
            && (!self.passing || found.instance.state == Health::Passing)
    }
}

/// A request for a part of the catalog.
#[derive(Debug)]
pub(super) struct Query {
    pub(super) api: ApiState,
    pub(super) parameters: Parameters,
    waiting: Waiting,
    leaderless: Leaderless,
}

impl FromRequestParts<ApiState> for Query {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &ApiState) -> Result<Query, Problem> {
        let QueryParams(query) = QueryParams::<Pairs>::from_request_parts(parts, state).await?;
        Ok(Query {
            api: state.clone(),
            parameters: Parameters::read(query)?,
            waiting: parts.extensions.get().cloned().expect("the listener adds it"),
            leaderless: parts.extensions.get().cloned().expect("the router adds it"),
        })
    }
}

impl Query {
    /// Responds with `render` of the catalog once `service`, or any service, has changed since the client's index.
    pub(super) async fn respond(
        &self,
        service: Option<&Name>,
        render: impl Fn(&Catalog) -> Document,
    ) -> Result<Response, Problem> {
        let Parameters { index: seen, wait, consistent, .. } = self.parameters;
        let mut catalog_rx = known(&self.api.handles).await?;
        let until = Instant::now() + wait;
        let (index, mut document) = loop {
            let state = catalog_rx.borrow_and_update().as_ref().map(|catalog| {
                let index = catalog.changed(service).max(1);
                (index > seen || Instant::now() >= until).then(|| (index, render(catalog)))
            });
            match state {
                Some(Some(response)) => break response,
                Some(None) => self.waiting.set(true),
                None => {
                    let message = "this node is no longer in a cluster";
                    return Err(Failure::unreachable(message).into());
                }
            }
            if let Ok(Err(_)) = timeout_at(until, catalog_rx.changed()).await {
                return Err(Failure::unreachable("this node is stopping").into());
            }
        };
        if consistent {
            // The index may lag behind this, which costs the client one more request at most.
            document = render(&self.linearizable().await?);
        }
        let since = (*self.leaderless.0.borrow()).filter(|_| !consistent);
        let stale_ms = since.map_or(0, |since| since.elapsed().as_millis().max(1) as u64);
        let headers = [
            (INDEX, HeaderValue::from(index)),
            (
                KNOWN_LEADER,
                HeaderValue::from_static(if since.is_none() { "true" } else { "false" }),
            ),
            (LAST_CONTACT, HeaderValue::from(stale_ms)),
        ];
        Ok((headers, Json(document)).into_response())
    }

    /// Reads the catalog with linearizable reads.
    async fn linearizable(&self) -> Result<Catalog, Failure> {
        let mut list = List { prefix: SERVICES.into(), limit: PAGE, ..List::default() };
        let mut catalog = Catalog::default();
        loop {
            let page = page(&self.api.handles, list.clone(), ReadDoc::Linearizable).await?;
            for item in &page.items {
                catalog.take(item.mod_revision, &item.key, Some(&item.value));
            }
            if !page.more {
                return Ok(catalog);
            }
            list.after = page.items.last().map(|item| item.key.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Parameters, Problem> {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        Parameters::read(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn the_parameters_of_common_clients_are_understood() {
        // As Prometheus sends them.
        let parameters = read("dc=quorate&index=12&stale=&wait=120000ms&tag=a&tag=b").unwrap();
        let tags = vec!["a".to_owned(), "b".to_owned()];
        let wait = Duration::from_secs(120);
        assert_eq!(parameters, Parameters { index: 12, wait, tags, ..Parameters::default() });
        assert!(read("passing=1").unwrap().passing && read("passing=").unwrap().passing);
        assert!(read("consistent=").unwrap().consistent);
        assert_eq!(read("index=&wait=&tag=&filter=&dc=dc1").unwrap(), read("").unwrap());
        for (wait, seconds) in
            [("24h", 600), ("1m30s", 90), ("1.5m", 90), ("5m0s", 300), ("0", 300)]
        {
            assert_eq!(read(&format!("wait={wait}")).unwrap().wait.as_secs(), seconds, "{wait}");
        }
        for bad in ["dc=dc2", "index=-1", "wait=long", "wait=5", "filter=Service.Port==80"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
