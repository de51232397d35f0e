//! The parts of a deploy that depend on outside services: certificates, images and requests.

use quorate_core::apps::definition::ingress::Delivery;
use quorate_core::apps::definition::ingress::certificate::{CLAIM_MS, Certificate, is_current};
use quorate_core::apps::image::{Presence, Source, reference, source};
use quorate_sim::{Rng, ensure};

use super::generators::node;
use super::{Mark, check_equal};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const VALIDITY_MS: u64 = 6 * 24 * HOUR_MS;

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    check_image(rng)?;
    check_delivery(rng)?;
    let mut certificate = Certificate::default();
    let mut now_ms = 1_000 * HOUR_MS;
    // The guide's bounds on the time of the next order.
    let mut window = now_ms..=now_ms;
    let mut failures: Vec<u64> = Vec::new();
    let success_percent = rng.any(&[5, 70]);
    for _ in 0..30 {
        let earliest_ms = *window.start();
        let is_early = earliest_ms > now_ms && certificate.is_due(earliest_ms - 1);
        ensure(!is_early, "an order waits for its time", earliest_ms, "it is due earlier")?;
        now_ms = certificate.next_order_ms.clamp(earliest_ms, *window.end());
        ensure(certificate.is_due(now_ms), "a certificate is ordered in time", now_ms, "later")?;
        certificate.claim(node(1), now_ms);
        certificate.retry_now();
        certificate.expire_claim(|it| it != node(1), now_ms);
        let is_alone = certificate.is_claimed() && !certificate.is_due(now_ms + CLAIM_MS - 1);
        ensure(is_alone, "one node orders a certificate", "one order", "a second is due")?;
        if rng.one_in(8) {
            certificate.expire_claim(|it| it == node(1), now_ms);
            window = now_ms + 1..=now_ms + MINUTE_MS;
        } else if rng.below(100) < success_percent {
            certificate
                .validity_ms
                .filter(|it| is_current(*it, now_ms))
                .inspect(|_| mark("renewed"));
            certificate.on_issued((now_ms, now_ms + VALIDITY_MS), now_ms);
            certificate.directory = Some("staging".into());
            certificate.retry_now();
            let (directory, wait_ms) = rng.any(&[("staging", VALIDITY_MS / 2), ("other", 0)]);
            certificate.require_directory(directory);
            window = now_ms + wait_ms..=now_ms + wait_ms;
            failures.clear();
        } else {
            failures.retain(|at_ms| at_ms + HOUR_MS > now_ms);
            failures.push(now_ms);
            ensure(failures.len() <= 5, "few orders fail in an hour", "at most 5", failures.len())?;
            let asked_ms = rng.any(&[0, 0, 0, 9 * HOUR_MS]);
            certificate.on_failed("refused".into(), now_ms);
            certificate.postpone(asked_ms, now_ms);
            window = now_ms + asked_ms.max(2 * MINUTE_MS)..=now_ms + asked_ms.max(4 * HOUR_MS);
            if rng.one_in(8) {
                certificate.retry_now();
                window = now_ms..=now_ms;
                failures.clear();
            }
        }
    }
    Ok(())
}

fn check_delivery(rng: &mut Rng) -> Result<(), String> {
    let method = rng.any(&["GET", "HEAD", "PUT", "POST", "DELETE"]);
    let has_body = rng.one_in(3);
    let mut delivery = Delivery::new(method, has_body);
    let idle_ms = delivery.max_idle_ms(rng.one_in(2));
    let repeats = (0..99).take_while(|_| delivery.on_lost()).count();
    let allowed = if has_body || !["GET", "HEAD"].contains(&method) { 0..1 } else { 1..10 };
    ensure(
        allowed.contains(&repeats),
        "only a safe request is repeated, a few times",
        format!("{allowed:?}"),
        repeats,
    )?;
    ensure(
        repeats > 0 || idle_ms < 1_000,
        "any other request gets a fresh connection",
        "under 1 s",
        idle_ms,
    )?;
    check_equal("a repeat gets a new connection", delivery.max_idle_ms(true), 0)
}

fn check_image(rng: &mut Rng) -> Result<(), String> {
    let repository = rng.any(&["shop", "registry:5000/shop"]);
    let versions = [("", ":latest"), (":7", ":7"), (":7@sha256:1", "@sha256:1")];
    let (written, pulled) = rng.any(&versions);
    let image = format!("{repository}{written}");
    check_equal(
        "an engine gets one tag or digest",
        reference(&image),
        [repository, pulled].concat(),
    )?;
    let kinds = [Presence::Missing, Presence::Built, Presence::Pulled("sha256:2".into())];
    let found = [(); 2].map(|()| rng.any(&kinds));
    let [is_missing, is_built, is_pulled] = kinds.map(|kind| found.contains(&kind));
    let was_pinned = rng.one_in(2);
    let current = format!("{}@sha256:2", if was_pinned { &image } else { "other" });
    let (promise, expected) = match () {
        () if written.contains('@') => ("a digest is used as written", Source::Definition),
        () if is_built => ("a local build is never replaced", Source::Nowhere),
        () if was_pinned || !is_pulled => ("an apply follows the tag", Source::Registry),
        () if is_missing => ("all nodes get the same image", Source::Node("sha256:2")),
        () => ("an image on every node is not pinned", Source::Nowhere),
    };
    check_equal(promise, source(&image, Some(&current), &found), expected)
}
