//! One node at a time has the provider carry out the plan, until it succeeds.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::encode;
use quorate_apps::values::Id;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;

use super::ledger::Ledger;
use super::watch::Watch;
use super::{Duty, LEDGER_KEY, Records, Site, host_names};
use crate::Registry;
use crate::keys::{Condition, Keys};

/// The rounds after which a plan is repeated: those of about ten minutes.
const REPEAT_ROUNDS: u32 = 120;
/// The longest pause after a failure, in rounds.
const LONGEST_RETRY_ROUNDS: u32 = 12;
/// The failures after which another node tries. The cause may be this one's network or software.
const FAILURES_PER_TURN: u32 = 3;
const MAX_NOTES: usize = 32;
const MAX_TEXT_BYTES: usize = 600;

/// What one node remembers between its rounds.
#[derive(Debug, Default)]
pub struct Runner {
    connected_ms: u64,
    watch: Watch,
    /// The digest of the plan that this node has last attempted, and the rounds since.
    last: Option<(String, u32)>,
    /// An outcome that the ledger may lack.
    unrecorded: Option<Outcome>,
}

#[derive(Debug)]
struct Outcome {
    attempt: u64,
    digest: String,
    result: Result<Vec<String>, String>,
}

impl Runner {
    /// Counts the pulses, and publishes if this node is the runner and that is due. The next round follows
    /// [`INTERVAL_MS`](super::INTERVAL_MS) after this one has ended.
    pub async fn round<C: Connection>(&mut self, registry: &Registry<C>, site: &impl Site) {
        if self.try_round(registry, site).await.is_err() {
            self.watch.excuse();
        }
    }

    async fn try_round<C: Connection>(
        &mut self,
        registry: &Registry<C>,
        site: &impl Site,
    ) -> Result<(), ClusterError> {
        // Most clusters have no provider, and a local read costs them no traffic.
        if site.duty(Read::Local).await?.is_none() {
            return Ok(());
        }
        self.record(registry).await?;

        // In this order, the ledger is about no later connection than the one that is read.
        let (cluster, me) = (registry.cluster(), Id(registry.cluster().me()));
        let records = Records::load(cluster, Read::Linearizable).await?;
        let duty = site.duty(Read::Linearizable).await?;
        let Some(Duty { connected_ms, provider: Some((rules, provider)), .. }) = duty else {
            return Ok(());
        };
        if self.connected_ms != connected_ms {
            *self = Runner { connected_ms, ..Runner::default() };
        }
        self.watch.note(&records);

        let mut ledger = records.ledger.clone();
        if ledger.connected_ms != connected_ms {
            ledger.connect(connected_ms, rules);
        }
        if ledger.runner.is_some_and(|it| it != me && !self.watch.has_given_up(it)) {
            self.last = None;
            return Ok(());
        }
        ledger.runner = Some(me);
        self.watch.review(&mut ledger);

        let plan = ledger.plan(host_names(&registry.view().await?));
        let plan = plan.filter(|it| self.begin(&mut ledger, &it.digest()));
        if ledger != records.ledger {
            let unchanged = Condition::Revision(records.revision);
            cluster.put_key(LEDGER_KEY, encode(&ledger), unchanged).await?;
        }
        let Some(plan) = plan else { return Ok(()) };

        let result = site.publish(&provider, &plan).await;
        self.last = Some((plan.digest(), 1));
        self.unrecorded = Some(Outcome { attempt: ledger.attempt, digest: plan.digest(), result });
        self.record(registry).await
    }

    /// Returns whether an attempt is due, and if so enters it in the ledger.
    fn begin(&mut self, ledger: &mut Ledger, digest: &str) -> bool {
        let retry = 2_u32.saturating_pow(ledger.failures.saturating_sub(1));
        let pause = if ledger.is_settled { REPEAT_ROUNDS } else { retry.min(LONGEST_RETRY_ROUNDS) };
        if let Some((last, rounds)) = &mut self.last
            && last == digest
            && *rounds < pause
        {
            *rounds += 1;
            return false;
        }

        ledger.attempt += 1;
        ledger.is_settled = false;
        ledger.published.take_if(|it| it != digest);
        true
    }

    async fn record<C: Connection>(&mut self, registry: &Registry<C>) -> Result<(), ClusterError> {
        let Some(outcome) = &self.unrecorded else { return Ok(()) };
        let me = Id(registry.cluster().me());
        let successor = self.watch.successor(me);
        let enter = |ledger: &mut Ledger| outcome.enter(ledger, successor);
        registry.update(LEDGER_KEY, enter).await?;
        self.unrecorded = None;
        Ok(())
    }
}

impl Outcome {
    fn enter(&self, ledger: &mut Ledger, successor: Option<Id>) {
        if ledger.attempt != self.attempt {
            bug!(late_publication_is_ignored => return);
            // It may have undone a later attempt, or one that is still running.
            ledger.attempt += 1;
            ledger.is_settled = false;
            return;
        }

        let shorten = |text: &String| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].into();
        match &self.result {
            Ok(notes) => {
                ledger.published = Some(self.digest.clone());
                ledger.is_settled = true;
                ledger.failures = 0;
                ledger.error = None;
                ledger.notes = notes.iter().take(MAX_NOTES).map(shorten).collect();
            }
            Err(error) => {
                ledger.failures = ledger.failures.saturating_add(1);
                ledger.error = Some(shorten(error));
                if ledger.failures.is_multiple_of(FAILURES_PER_TURN) {
                    ledger.runner = successor.or(ledger.runner);
                }
            }
        }
    }
}
