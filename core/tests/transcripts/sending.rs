//! Sending entries: small batches are pushed immediately, and large ones are transferred in pages
//! with flow control.

use bytes::Bytes;
use quorate_core::gossip::{Gossip, MAX_NEWS, MAX_NEWS_BYTES, News, Plan};
use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::store::{Change, Founding, Store};
use quorate_core::transfer::{
    FIRST_PAGE_BYTES, LEAST_BYTES_PER_MS, Message, Range, STALL_MS, Transfer, WINDOW,
};

const PEER: NodeId = NodeId([9; 32]);

#[test]
fn small_batches_are_pushed_and_large_ones_are_left_to_sync() {
    let [a, b, c] = [1, 2, 3].map(|n| NodeId([n; 32]));
    let mut spread = Gossip::default();
    [a, b, c].into_iter().for_each(|peer| spread.open(peer));
    spread.close(&c);
    let entries = |count: usize, bytes: usize| vec![Bytes::from(vec![0; bytes]); count];
    for (count, bytes, is_pushed) in [
        (1, 1, true),
        (MAX_NEWS, 1, true),
        (MAX_NEWS + 1, 1, false),
        (2, MAX_NEWS_BYTES / 2, true),
        (2, MAX_NEWS_BYTES / 2 + 1, false),
        (1, MAX_NEWS_BYTES + 1, true),
    ] {
        let news = entries(count, bytes);
        let plan = if is_pushed { Plan::Push(vec![b], News(news.clone())) } else { Plan::Sync };
        assert_eq!(spread.plan(news, a), plan, "{count} of {bytes} bytes");
    }
    assert_eq!(spread.plan(vec![], a), Plan::Nothing);
    spread.close(&b);
    assert_eq!(
        spread.plan(entries(1, 1), a),
        Plan::Nothing,
        "an entry is not pushed to its sender"
    );
}

/// Returns a store whose founder has written `entries` entries, each of which fills a page.
fn store(entries: u64) -> Store {
    let identity = Identity::from_seed([1; 32]);
    let founding = Founding { founder: identity.id(), nonce: [0; 16] };
    let mut store = Store::new(identity.id(), founding, verify, 0);
    let (key, value) = (Bytes::from_static(b"key"), Bytes::from(vec![0; FIRST_PAGE_BYTES]));
    for wall in 1..=entries {
        let put = Change::Put { key: key.clone(), value: value.clone() };
        store
            .write(&identity, &[put], WallTime(wall), &mut Vec::new())
            .expect("the founder may write");
    }
    store
}

/// Sends all pages that the peer's window allows. Returns each page's serial number, and whether it
/// is marked as the last.
fn sent(transfer: &mut Transfer, store: &Store, now: Time) -> Vec<(u64, bool)> {
    let mut pages = Vec::new();
    while let Some(page) = transfer.next_page(store.chains()) {
        let bodies = page.positions.iter().map(|_| Bytes::from_static(&[0; 4_000])).collect();
        match transfer.page(page.peer, page.serial, bodies, now) {
            Some(Message::Page { serial, last, .. }) => pages.push((serial, last)),
            other => panic!("{other:?}"),
        }
        transfer.check();
    }
    pages
}

#[test]
fn a_transfer_respects_the_window_and_sends_each_entry_once() {
    let store = store(WINDOW as u64 + 2);
    let author = store.founding().founder;
    let all = Range { author, from: 1, to: 99 };
    let mut transfer = Transfer::default();
    transfer.serve(PEER, all, store.chains());
    assert_eq!(transfer.backlog(&PEER), 0, "nothing is queued for a peer that is not open");
    transfer.open(PEER);
    transfer.serve(PEER, Range { from: 0, ..all }, store.chains());
    transfer.serve(PEER, Range { from: WINDOW as u64 + 3, ..all }, store.chains());
    assert_eq!(transfer.backlog(&PEER), 0, "nothing is queued for a range outside the chain");
    transfer.serve(PEER, all, store.chains());
    assert_eq!(transfer.backlog(&PEER), 1);
    let now = Time::ZERO;
    assert_eq!(sent(&mut transfer, &store, now), [1, 2, 3, 4].map(|serial| (serial, false)));
    transfer.acknowledged(PEER, 2, now);
    transfer.acknowledged(PEER, 2, now);
    assert_eq!(sent(&mut transfer, &store, now), [(5, false)]);
    transfer.acknowledged(PEER, 1, now);
    assert_eq!(sent(&mut transfer, &store, now), [(6, true)]);
    // A sync that started before all pages had arrived causes no resend. A request for lost entries
    // does.
    [3, 4].into_iter().for_each(|serial| transfer.acknowledged(PEER, serial, now));
    transfer.serve(PEER, all, store.chains());
    assert_eq!(sent(&mut transfer, &store, now), []);
    transfer.serve_again(PEER, Range { from: 2, to: 2, ..all }, store.chains());
    assert_eq!(sent(&mut transfer, &store, now), [(7, true)]);
    [5, 6, 7].into_iter().for_each(|serial| transfer.acknowledged(PEER, serial, now));
    transfer.serve(PEER, Range { to: 1, ..all }, store.chains());
    assert_eq!(
        sent(&mut transfer, &store, now),
        [(8, true)],
        "the range is resent once no page is in flight"
    );
}

#[test]
fn a_page_is_given_up_when_even_a_slow_link_would_have_brought_it() {
    let store = store(1);
    let all = Range { author: store.founding().founder, from: 1, to: 1 };
    let mut transfer = Transfer::default();
    transfer.open(PEER);
    transfer.serve(PEER, all, store.chains());
    let now = Time::ZERO.after_ms(7);
    assert_eq!(sent(&mut transfer, &store, now), [(1, true)]);
    let due = now.after_ms(STALL_MS + 4_000 / LEAST_BYTES_PER_MS);
    assert_eq!(transfer.deadline(), Some(due));
    assert_eq!(transfer.give_up(Time(due.0 - 1)), []);
    assert_eq!(transfer.give_up(due), [PEER]);
    assert_eq!((transfer.stalled(), transfer.deadline()), (1, None));
    transfer.serve(PEER, all, store.chains());
    assert_eq!(
        sent(&mut transfer, &store, now),
        [(2, true)],
        "a stalled transfer can be restarted"
    );
    transfer.close(PEER);
    assert_eq!((transfer.deadline(), transfer.backlog(&PEER)), (None, 0));
}
