//! `quorate app traffic`, which sums the samples of every ingress.

use std::collections::BTreeMap;
use std::io::{self, Write};

use quorate_app_host::instances::Instances;
use quorate_app_host::instances::traffic::{INTERVAL_MS, Sample};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::durations::BUCKET_ENDS_US;

use super::ingresses::{ask_ingresses, milliseconds, served_view};
use crate::app::{Apps, node_names};
use crate::date::now_ms;
use crate::declaration::prelude::*;
use crate::protocol::traffic::{TrafficDoc, TrafficSampleDoc};

/// The time after the end of an interval by which every ingress has its sample, in milliseconds.
const SAMPLE_DELAY_MS: u64 = 500;

pub(super) const DECLARATION: Declaration = declare::<Traffic>()
    .commands(&[sends::<Traffic>("app traffic", &["quorate app traffic shop"])])
    .routes(&[get("/v1/apps/{name}/traffic", "appTraffic", Permission::ReadAll)
        .summary("Get an application's request rate, errors and latency in the last ten minutes")
        .sends(|it| Ok(Traffic { name: it.segment()? }.into()))]);

/// Show the request rate, errors and latency through the ingress in the last ten minutes
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Traffic {
    /// The application's name
    pub name: Name,
}

impl Operation for Traffic {
    const FAMILY: Family = Family::App;
    const NAME: &str = "traffic";
    type Reply = TrafficDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<TrafficDoc>) -> Result<(), Failure> {
        let (apps, name) = (&Apps::new(context), &self.name);
        let view = served_view(apps, name).await?;
        let names = node_names(apps.handles).await?;
        let complete_ms = now_ms() - SAMPLE_DELAY_MS;
        let read = |instances: Instances, node| {
            let name = name.clone();
            async move { instances.traffic_samples(node, &name).await }
        };

        let mut sums = BTreeMap::<u64, Sample>::new();
        let mut total = Sample::default();
        let mut problems = Vec::new();
        for (node, answer) in ask_ingresses(apps, &view, None, read).await? {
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
        replies.send(doc).await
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

impl Document for TrafficDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "traffic");
}

impl Show for TrafficDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self.samples.last() {
            None => writeln!(out, "not measured yet")?,
            Some(last) => {
                writeln!(
                    out,
                    "last       requests  per second       4xx       5xx       p50       p95       p99"
                )?;
                writeln!(out, "{}", row(last, self.interval_ms))?;
                writeln!(
                    out,
                    "{}",
                    row(&self.total, self.interval_ms * self.samples.len() as u64)
                )?;
            }
        }
        self.problems.iter().try_for_each(|problem| out.print_note(problem))
    }
}

fn row(sample: &TrafficSampleDoc, span_ms: u64) -> String {
    let TrafficSampleDoc { requests, client_errors, server_errors, .. } = sample;
    let span = quorate_units::format_millis(span_ms);
    let tenths = requests * 10_000 / span_ms.max(1);
    let rate = format!("{}.{}", tenths / 10, tenths % 10);
    let latencies = [sample.p50_us, sample.p95_us, sample.p99_us];
    let [p50, p95, p99] = latencies.map(|it| it.map_or("-".to_owned(), milliseconds));
    format!(
        "{span:<8} {requests:>10} {rate:>11} {client_errors:>9} {server_errors:>9} {p50:>9} {p95:>9} {p99:>9}"
    )
}
