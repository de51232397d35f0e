//! The Watch service. A stream is served only while its client reads, and holds one response at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_runtime_tokio::node::cluster::{Read, kv};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::backend::Subscription;
use crate::call::{Call, MAX_REQUEST_BYTES, interrupted};
use crate::kv::{key_value, keys};
use crate::proto::{DELETE, Event, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::reply::{Format, List, Reply, STREAMED};

/// Interval at which a token is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The name of a watch in the audit log.
pub(crate) const OPERATION: &str = "watchRegistryRange";

/// A larger response is encoded as the client reads it, since one revision may exceed the memory budget.
/// Others stay whole, because some JSON clients take each HTTP chunk for a message.
const WHOLE_BYTES: usize = 4 << 20;
const EVENTS: List = List(11, "events");

/// The id in a response that is about no single watch.
const NO_WATCH: i64 = -1;

struct WatchStream {
    call: Call,
    subscription: Subscription,
    /// Whether the client may send more requests.
    is_open: bool,
    next_id: i64,
    progress_at: Instant,
    check_at: Instant,
    /// The watches whose large revisions may be split.
    fragmented: SortedSet<i64>,
    /// The watches that begin at a compaction, with its revision. As in etcd, their first events have
    /// no previous values, which are compacted.
    at_compaction: SortedMap<i64, u64>,
    /// The responses to one request or update.
    queue: VecDeque<WatchResponse>,
}

pub(crate) async fn watch(call: Call) -> Result<Reply, Status> {
    call.backend.read(Read::Local).await?;
    let subscription = call.backend.subscribe();
    let progress_at = Instant::now() + call.backend.options.progress_interval;
    let (fragmented, queue) = Default::default();
    let state = WatchStream {
        call,
        subscription,
        is_open: true,
        next_id: 0,
        progress_at,
        check_at: Instant::now() + CHECK_INTERVAL,
        fragmented,
        at_compaction: SortedMap::new(),
        queue,
    };
    let responses = stream::try_unfold(state, |mut state| async move {
        let response = state.next().await?;
        state.call.access.revalidate(&state.call.backend).await?;
        Ok::<_, Status>(Some((encode(state.call.format, response)?, state)))
    });
    Ok(Reply::Chunks(responses.try_flatten().boxed()))
}

/// Answers a client that has no valid login. As in etcd, its watch is cancelled with the reason.
/// The stream then ends with that error, so that such a client holds nothing.
pub(crate) async fn refuse(mut call: Call, why: Status) -> Result<Reply, Status> {
    if !matches!(call.request().await, Ok(WatchRequest { create_request: Some(_), .. })) {
        return Err(why);
    }
    let cancelled = WatchResponse {
        header: Some(call.backend.local_header()),
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: Refusal::Status(why.clone()).to_string(),
        ..WatchResponse::default()
    };
    Ok(Reply::Chunks(stream::iter([Ok(call.format.streamed(&cancelled)), Err(why)]).boxed()))
}

/// Returns an error as the reason of a cancellation.
/// Why a watch is not created. Clients match these texts of etcd's.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("rpc error: code = {:?} desc = {}", .0.code(), .0.message())]
    Status(#[from] Status),
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
}

fn encode(
    format: Format,
    mut response: WatchResponse,
) -> Result<BoxStream<'static, Result<Bytes, Status>>, Status> {
    if response.encoded_len() <= WHOLE_BYTES {
        return Ok(stream::iter([Ok(format.streamed(&response))]).boxed());
    }
    let events = std::mem::take(&mut response.events).into_iter();
    Ok(stream::iter(format.in_chunks(&response, EVENTS, events, STREAMED)?.map(Ok)).boxed())
}

fn watched(request: &WatchCreateRequest) -> kv::Keys {
    // Copies do not keep the request's buffer alive.
    let key = Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
    keys(&key, &Bytes::copy_from_slice(&request.range_end))
}

fn event(kv::KeyEvent { revision, key, item, previous, .. }: kv::KeyEvent) -> Event {
    let kind = if item.is_some() { 0 } else { DELETE };
    let kv = item.map_or_else(
        || KeyValue { key, mod_revision: revision.cast_signed(), ..KeyValue::default() },
        key_value,
    );
    Event { kind, kv: Some(kv), prev_kv: previous.map(key_value) }
}

impl WatchStream {
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.queue.pop_front() {
                return Ok(response);
            }
            let backend = Arc::clone(&self.call.backend);
            tokio::select! {
                status = interrupted(&backend, self.call.requires_leader) => return Err(status),
                request = self.call.requests.next(), if self.is_open => match request? {
                    Some(request) => self.on_request(request).await,
                    None => self.is_open = false,
                },
                update = self.subscription.next() => self.on_update(update?),
                () = sleep_until(self.progress_at.min(self.check_at)) => self.on_timer().await?,
            }
        }
    }

    async fn on_timer(&mut self) -> Result<(), Status> {
        let now = Instant::now();
        if self.check_at <= now {
            self.check_at = now + CHECK_INTERVAL;
            self.call.access.revalidate(&self.call.backend).await?;
        }
        if self.progress_at <= now {
            self.progress_at = now + self.call.backend.options.progress_interval;
            self.subscription.with(kv::Watches::report_idle);
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse {
            header: Some(self.call.backend.header(revision)),
            watch_id,
            ..WatchResponse::default()
        }
    }

    async fn on_request(&mut self, request: WatchRequest) {
        if let Some(create) = request.create_request {
            let watched = watched(&create);
            if self.call.access.reads(&watched).is_err() {
                self.call.access.refresh(&self.call.backend).await;
            }
            if self.call.access.reads(&watched).is_err() {
                self.call.access.audit_denial(&self.call.backend, OPERATION).await;
            }
            if let Err(refusal) = self.create(&create, watched) {
                let response =
                    self.response(NO_WATCH, self.subscription.with(|it, _| it.revision()));
                self.queue.push_back(WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason: refusal.to_string(),
                    ..response
                });
            }
        } else if let Some(cancel) = request.cancel_request {
            let removed = self
                .subscription
                .with(|it, stream| it.remove(stream, cancel.watch_id).then(|| it.revision()));
            self.fragmented.remove(&cancel.watch_id);
            self.at_compaction.remove(&cancel.watch_id);
            let response = removed.map(|revision| WatchResponse {
                canceled: true,
                ..self.response(cancel.watch_id, revision)
            });
            self.queue.extend(response);
        } else if request.progress_request.is_some() {
            self.subscription.with(kv::Watches::request_progress);
        }
    }

    fn create(&mut self, request: &WatchCreateRequest, keys: kv::Keys) -> Result<(), Refusal> {
        let watch = kv::Watch {
            keys,
            from: (request.start_revision != 0)
                .then(|| request.start_revision.max(0).cast_unsigned()),
            puts: !request.filters.contains(&0),
            deletions: !request.filters.contains(&1),
            previous: request.prev_kv,
            reports_progress: request.progress_notify,
        };
        self.call.access.reads(&watch.keys)?;
        if matches!(&watch.keys, kv::Keys::Range { start, end: Some(end) } if start >= end) {
            return Err(Refusal::EmptyRange);
        }
        let follows_compacted = |from: &u64| {
            let before =
                kv::Select { revision: from.checked_sub(1), ..kv::Select::new(watch.keys.clone()) };
            let read = self.call.backend.replica.current().map(|it| it.registry().select(before));
            matches!(read, Some(Err(kv::Error::Compacted { .. })))
        };
        let compaction = watch.from.filter(follows_compacted);
        let (id, revision, added) = self.subscription.with(|watches, stream| {
            let mut id = request.watch_id;
            if id == 0 {
                id = (self.next_id..).find(|id| !watches.contains(stream, *id)).unwrap_or_default();
                self.next_id = id + 1;
            }
            (id, watches.revision(), watches.add(stream, id, watch))
        });
        let created = WatchResponse { created: true, ..self.response(id, revision) };
        match added {
            Ok(()) => {
                self.fragmented.extend(request.fragment.then_some(id));
                self.at_compaction.extend(compaction.map(|revision| (id, revision)));
                self.queue.push_back(created);
            }
            Err(kv::WatchError::Compacted { oldest }) => {
                self.queue.push_back(created);
                self.on_update(kv::Update::Compacted { watch: id, oldest });
            }
            Err(kv::WatchError::DuplicateId) => return Err(Refusal::DuplicateId),
            Err(_) => return Err(crate::errors::too_many_requests().into()),
        }
        Ok(())
    }

    fn on_update(&mut self, update: kv::Update) {
        match update {
            kv::Update::Events { watch, mut events } => {
                let compaction = self.at_compaction.remove(&watch);
                for event in events.iter_mut().take_while(|it| Some(it.revision) == compaction) {
                    event.previous = None;
                }
                // Some clients resume after the header's revision, so it must not be ahead of the events.
                let empty = self.response(watch, events.last().map_or(0, |last| last.revision));
                let max_bytes =
                    if self.fragmented.contains(&watch) { MAX_REQUEST_BYTES } else { usize::MAX };
                let (mut response, mut bytes) = (empty.clone(), 0);
                for event in events.into_iter().map(event) {
                    bytes += event.encoded_len();
                    if bytes > max_bytes && !response.events.is_empty() {
                        let full = std::mem::replace(&mut response, empty.clone());
                        self.queue.push_back(WatchResponse { fragment: true, ..full });
                        bytes = event.encoded_len();
                    }
                    response.events.push(event);
                }
                self.queue.push_back(response);
            }
            kv::Update::Compacted { watch, oldest } => {
                self.fragmented.remove(&watch);
                self.at_compaction.remove(&watch);
                let compact_revision = oldest.cast_signed();
                self.queue.push_back(WatchResponse {
                    canceled: true,
                    compact_revision,
                    ..self.response(watch, 0)
                });
            }
            kv::Update::Progress { watch, revision } => {
                self.queue.push_back(self.response(watch.unwrap_or(NO_WATCH), revision));
            }
            _ => {}
        }
    }
}
