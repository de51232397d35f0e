//! `quorate app traffic` and `quorate app logs --access`, which combine the records of every ingress.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_app_host::instances::traffic::{INTERVAL_MS, Sample};
use quorate_app_host::instances::{Instances, Refusal};
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::durations::BUCKET_ENDS_US;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Apps, missing, node_names};
use crate::date::now_ms;
use crate::protocol::Failure;
use crate::protocol::app::AppAnswer;
use crate::protocol::traffic::{AccessDoc, TrafficDoc, TrafficSampleDoc};

/// Interval between polls for new entries while following a log.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of entries that one poll fetches from one node.
const MAX_FOLLOWED: u64 = 20_000;
/// The time after the end of an interval by which every ingress has its sample, in milliseconds.
const SAMPLE_DELAY_MS: u64 = 500;

/// How far a follower has read one node's log.
#[derive(Clone, Default)]
struct Position {
    /// Whether the node has ever answered.
    has_begun: bool,
    last_entry: Option<String>,
    /// Whether the user has been told that it does not answer.
    is_noted: bool,
}

impl Apps<'_> {
    pub(super) async fn traffic(&self, name: &Name) -> Result<(), Failure> {
        let view = self.served_view(name).await?;
        let names = node_names(self.handles).await?;
        let complete_ms = now_ms() - SAMPLE_DELAY_MS;
        let read = |instances: Instances, node| {
            let name = name.clone();
            async move { instances.traffic_samples(node, &name).await }
        };
        let mut sums = BTreeMap::<u64, Sample>::new();
        let mut total = Sample::default();
        let mut problems = Vec::new();
        for (node, answer) in self.ask_ingresses(&view, None, read).await? {
            problems.extend(answer.as_ref().err().map(|why| {
                format!("the requests through {} are not included: {why}", names.node(node))
            }));
            for sample in answer.iter().flatten().filter(|it| it.at_ms <= complete_ms) {
                add(sums.entry(sample.at_ms).or_default(), sample);
                add(&mut total, sample);
            }
        }
        let samples = sums.values().map(describe).collect();
        let doc =
            TrafficDoc { interval_ms: INTERVAL_MS, samples, total: describe(&total), problems };
        self.send(AppAnswer::Traffic(doc)).await
    }

    /// Sends the last `lines` entries, and with `follow` the new ones until the client disconnects.
    pub(super) async fn access_log(
        &self,
        name: &Name,
        lines: u64,
        requested: Option<NodeId>,
        follow: bool,
    ) -> Result<(), Failure> {
        let view = self.served_view(name).await?;
        if view
            .app(name)
            .and_then(|it| it.definition.http.as_ref())
            .is_some_and(|it| !it.access_log)
        {
            let why =
                format!("`{name}` has no access log: remove `access_log = false` from its `http`");
            return Err(Failure::refused(why));
        }
        let mut positions = BTreeMap::new();
        // Even without a line to show, one is needed as the position to follow from.
        let entries = self.poll_logs(&view, name, requested, lines.max(1), &mut positions).await?;
        let surplus = entries.len().saturating_sub(usize::try_from(lines).unwrap_or(usize::MAX));
        self.send_entries(entries.into_iter().skip(surplus)).await?;
        if !follow {
            return Ok(());
        }
        loop {
            tokio::select! {
                () = self.replies.closed() => return Ok(()),
                () = sleep(FOLLOW_INTERVAL) => {}
            }
            let current = self.registry.heard().await;
            let view = current.as_ref().unwrap_or(&view);
            let entries =
                self.poll_logs(view, name, requested, lines.max(1), &mut positions).await?;
            self.send_entries(entries.into_iter()).await?;
        }
    }

    /// Returns each node's new entries, or its last `first_count` the first time, in the order of time.
    async fn poll_logs(
        &self,
        view: &View,
        name: &Name,
        requested: Option<NodeId>,
        first_count: u64,
        positions: &mut BTreeMap<NodeId, Position>,
    ) -> Result<Vec<(NodeId, AccessDoc)>, Failure> {
        let read = |instances: Instances, node| {
            let name = name.clone();
            let position = positions.get(&node).cloned().unwrap_or_default();
            let count = if position.has_begun { MAX_FOLLOWED } else { first_count };
            async move { instances.access_log(node, &name, count, position.last_entry).await }
        };
        let answers = self.ask_ingresses(view, requested, read).await?;
        let mut entries = Vec::new();
        for (node, answer) in answers {
            let position = positions.entry(node).or_default();
            let was_noted = std::mem::replace(&mut position.is_noted, answer.is_err());
            let tail = match answer {
                Ok(tail) => tail,
                Err(_) if was_noted => continue,
                Err(why) => {
                    self.send_gap(node, &why.to_string()).await?;
                    continue;
                }
            };
            if position.last_entry.is_some() && !tail.is_continuation {
                self.send_gap(node, "they came faster than they could be followed").await?;
            }
            // A damaged line is skipped.
            let parsed =
                tail.lines.iter().filter_map(|it| serde_json::from_str::<AccessDoc>(it).ok());
            entries.extend(parsed.map(|entry| (node, entry)));
            let earlier = position.last_entry.take().filter(|_| tail.is_continuation);
            position.last_entry = tail.lines.last().cloned().or(earlier);
            position.has_begun = true;
        }
        entries.sort_by_key(|(_, entry)| entry.time_ms);
        Ok(entries)
    }

    async fn send_entries(
        &self,
        entries: impl Iterator<Item = (NodeId, AccessDoc)>,
    ) -> Result<(), Failure> {
        for (node, entry) in entries {
            self.send(AppAnswer::Access { node: node.to_string(), entry: Box::new(entry) }).await?;
        }
        Ok(())
    }

    async fn send_gap(&self, node: NodeId, why: &str) -> Result<(), Failure> {
        let name = node_names(self.handles).await?.node(node);
        let note = format!("requests through {name} are missing: {why}");
        self.send(AppAnswer::AccessGap { node: node.to_string(), note }).await
    }

    /// Returns a view in which `name` is served over HTTP. It needs no quorum, because neither does the ingress.
    async fn served_view(&self, name: &Name) -> Result<View, Failure> {
        let view = match self.registry.heard().await {
            Ok(view) if view.app(name).is_some() => view,
            _ => self.view().await?,
        };
        if view.app(name).ok_or_else(|| missing(name))?.definition.http.is_none() {
            let why =
                format!("`{name}` gets no requests through the ingress: give it an `http.host`");
            return Err(Failure::refused(why));
        }
        Ok(view)
    }

    /// Asks the ingress of `requested`, or else all of them at once.
    async fn ask_ingresses<T: Send + 'static, F>(
        &self,
        view: &View,
        requested: Option<NodeId>,
        read: impl Fn(Instances, NodeId) -> F,
    ) -> Result<BTreeMap<NodeId, Result<T, Refusal>>, Failure>
    where
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let mut all = JoinSet::new();
        for &node in view.deployments().ingress.keys() {
            if requested.is_some_and(|it| it != node) {
                continue;
            }
            let answer = read(self.instances()?.clone(), node);
            all.spawn(task::boxed(async move { (node, answer.await) }));
        }
        let answers: BTreeMap<_, _> = all.join_all().await.into_iter().collect();
        if answers.is_empty() {
            let which = if requested.is_some() { "that node has no" } else { "no node has an" };
            return Err(Failure::refused(format!("{which} ingress: start it with `--ingress`")));
        }
        Ok(answers)
    }
}

fn add(sum: &mut Sample, sample: &Sample) {
    sum.at_ms = sum.at_ms.max(sample.at_ms);
    sum.responses.iter_mut().zip(sample.responses).for_each(|(sum, count)| *sum += count);
    sum.within.iter_mut().zip(sample.within).for_each(|(sum, count)| *sum += count);
}

fn describe(sample: &Sample) -> TrafficSampleDoc {
    let requests = sample.responses.iter().sum();
    let percentile = |percent| percentile_us(&sample.within, requests, percent);
    TrafficSampleDoc {
        at_ms: sample.at_ms,
        requests,
        client_errors: sample.responses[3],
        server_errors: sample.responses[4],
        p50_us: percentile(50),
        p95_us: percentile(95),
        p99_us: percentile(99),
    }
}

/// Interpolates within a bucket of the cumulative counts `within`, as Prometheus does. Beyond the last
/// bucket, the result is its bound.
fn percentile_us(within: &[u64], count: u64, percent: u64) -> Option<u64> {
    // Ranks are in hundredths, so that a single request has a median too.
    let rank = Some(count * percent).filter(|it| *it > 0)?;
    let mut start = (0, 0);
    for (end_us, count) in BUCKET_ENDS_US.into_iter().zip(within) {
        let (start_us, start_rank) = start;
        let end_rank = count * 100;
        if end_rank >= rank {
            return Some(
                start_us + (end_us - start_us) * (rank - start_rank) / (end_rank - start_rank),
            );
        }
        start = (end_us, end_rank);
    }
    Some(start.0)
}
