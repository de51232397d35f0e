//! Streams of watches that are added, cancelled and read at any pace.
//!
//! Properties: a watch reports its changes once, in order and in whole revisions, and ends only if
//! they are no longer retained. Progress is reported on request, and never overtakes a change. A
//! stream that has an update is woken.

use bytes::Bytes;
use quorate_app_scenarios::fuzz::Mark;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::Registry;
use quorate_core::registry::kv::{Keys, Update, Watch, WatchError, Watches};
use quorate_sim::{Rng, ensure, require};

use super::model::{KeyChange, Model};
use super::workload::Client;

const STREAMS: u64 = 2;
const IN_ORDER: &str = "a watch reports each change once and in order";

#[derive(Default)]
struct Stream {
    /// Each watch begins at the next revision that it must report.
    watches: SortedMap<i64, Watch>,
    awaits_progress: bool,
    /// Whether it was read to its end, and has not been woken since.
    is_asleep: bool,
}

pub(super) struct Watchers {
    watches: Watches,
    /// The oldest revision of the registry that they read.
    oldest: u64,
    streams: [Stream; STREAMS as usize],
}

/// Returns a watch's changes up to a revision, and moves it past them.
fn take(watch: &mut Watch, model: &Model, until: u64) -> Vec<KeyChange> {
    let changes = model.changes(&watch.keys, watch.from.unwrap_or(0));
    let wanted = changes
        .filter(|it| it.0 <= until && if it.2.is_some() { watch.puts } else { watch.deletions });
    let wanted = wanted
        .map(|(at, key, item, old)| (at, key, item, old.filter(|_| watch.previous)))
        .collect();
    watch.from = watch.from.max(Some(until + 1));
    wanted
}

impl Watchers {
    pub(super) fn new(registry: &Registry) -> Watchers {
        let mut watches = Watches::default();
        watches.advance(registry);
        Watchers { watches, oldest: registry.oldest(), streams: Default::default() }
    }

    pub(super) fn act(
        &mut self,
        registry: &Registry,
        client: &mut Client,
        rng: &mut Rng,
    ) -> Result<(), String> {
        // At times the watches fall far behind the registry.
        if registry.index() % 64 < 44 && rng.one_in(2) {
            self.oldest = registry.oldest();
            let woken = self.watches.advance(registry);
            woken.into_iter().for_each(|number| self.streams[number as usize].is_asleep = false);
        }
        let number = rng.below(STREAMS);
        let id = rng.below(3) as i64;
        let stream = &mut self.streams[number as usize];
        match rng.below(40) {
            0 => {
                self.watches.close(number);
                *stream = Stream::default();
            }
            1..3 => {
                self.watches.remove(number, id);
                stream.watches.remove(&id);
            }
            3..7 => self.watches.report_idle(number),
            7..11 => {
                self.watches.request_progress(number);
                stream.awaits_progress = true;
            }
            11..21 => {
                let mut watch = Watch {
                    keys: if rng.one_in(3) {
                        Keys::prefix(client.any::<Bytes>(rng))
                    } else {
                        client.any(rng)
                    },
                    from: rng.one_in(2).then(|| (client.seen + 8).saturating_sub(rng.below(30))),
                    puts: !rng.one_in(6),
                    deletions: !rng.one_in(6),
                    previous: rng.one_in(2),
                    reports_progress: rng.one_in(2),
                };
                let result = self.watches.add(number, id, watch.clone());
                let expected = match *watch.from.get_or_insert(self.watches.revision() + 1) {
                    _ if stream.watches.contains_key(&id) => Err(WatchError::DuplicateId),
                    from if from < self.oldest => {
                        Err(WatchError::Compacted { oldest: self.oldest })
                    }
                    _ => Ok(()),
                };
                require("a watch can begin at any retained revision", &expected, &result)?;
                stream.watches.extend(result.ok().map(|()| (id, watch)));
            }
            _ => return Ok(()),
        }
        stream.is_asleep = false;
        Ok(())
    }

    pub(super) fn read(
        &mut self,
        model: &Model,
        rng: &mut Rng,
        mark: Mark<'_>,
    ) -> Result<(), String> {
        // The second stream's client is slow.
        let number = u64::from(rng.one_in(8));
        let stream = &mut self.streams[number as usize];
        for _ in 0..rng.below(5) {
            let update = if stream.is_asleep { None } else { self.watches.next(number) };
            match update {
                Some(update) => stream.check(update, model, mark)?,
                None => return stream.check_idle(model, self.watches.revision()),
            }
        }
        Ok(())
    }
}

impl Stream {
    fn check_idle(&mut self, model: &Model, revision: u64) -> Result<(), String> {
        self.is_asleep = true;
        for watch in self.watches.values_mut() {
            require(IN_ORDER, &take(watch, model, revision), &Vec::new())?;
        }
        let is_ahead = self.watches.values().any(|it| it.from > Some(revision + 1));
        ensure(
            is_ahead || !self.awaits_progress,
            "a request for progress is answered",
            revision,
            "no answer",
        )
    }

    fn check(&mut self, update: Update, model: &Model, mark: Mark<'_>) -> Result<(), String> {
        let ended = "a watch that has ended reports nothing";
        match update {
            Update::Events { watch, events } => {
                let Some(last) = events.last() else { return Ok(()) };
                mark("watch event");
                let expected =
                    take(self.watches.get_mut(&watch).ok_or(ended)?, model, last.revision);
                let actual =
                    events.into_iter().map(|it| (it.revision, it.key, it.item, it.previous));
                require(IN_ORDER, &expected, &actual.collect())
            }
            Update::Compacted { watch, oldest } => {
                mark("watch compacted");
                let next = self.watches.remove(&watch).ok_or(ended)?.from.unwrap_or(0);
                let promise = "a watch ends only if its next revision is compacted";
                ensure(
                    next < oldest,
                    promise,
                    format_args!("it continues at {next}"),
                    "it has ended",
                )
            }
            Update::Progress { watch: of, revision } => {
                mark("watch progress");
                self.awaits_progress &= of.is_some();
                for (_, watch) in
                    self.watches.iter_mut().filter(|(id, _)| of.is_none_or(|of| of == **id))
                {
                    require(
                        "progress never overtakes a change",
                        &take(watch, model, revision),
                        &Vec::new(),
                    )?;
                    require("progress never goes back", &watch.from, &Some(revision + 1))?;
                }
                Ok(())
            }
            other => Err(format!("the scenario must know every update: add {other:?}")),
        }
    }
}
