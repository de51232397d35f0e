use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;

use super::frame::ECHO;
use super::*;

/// Both ends of a connection, and the bytes in flight between them.
struct TestConnection {
    ends: [Mux; 2],
    /// The bytes in flight to each end.
    way: [VecDeque<u8>; 2],
}

impl TestConnection {
    fn new() -> TestConnection {
        TestConnection { ends: [Mux::new(true), Mux::new(false)], way: Default::default() }
    }

    /// Gathers a batch from one end if none is in flight, then delivers at most `most` bytes to the
    /// other end.
    fn carry(&mut self, from: usize, most: usize) -> usize {
        let to = 1 - from;
        if self.way[to].is_empty() {
            let mut batch = Vec::new();
            self.ends[from].gather(&mut batch);
            self.way[to].extend(batch);
        }
        let count = most.min(self.way[to].len());
        let bytes: Vec<u8> = self.way[to].drain(..count).collect();
        self.ends[to].receive(&bytes).unwrap();
        count
    }

    /// Exchanges data until neither end has anything to send.
    fn run_until_idle(&mut self) {
        while self.carry(0, usize::MAX) + self.carry(1, usize::MAX) > 0 {}
    }

    fn opened(&mut self, end: usize) -> Vec<StreamId> {
        let opened = |change| if let Change::Opened(id) = change { Some(id) } else { None };
        self.ends[end].changes().into_iter().filter_map(opened).collect()
    }
}

fn read_all(mux: &mut Mux, id: StreamId) -> Vec<u8> {
    let (mut all, mut some) = (Vec::new(), [0; 10_000]);
    while let Read::Bytes(count) = mux.read(id, &mut some) {
        all.extend_from_slice(&some[..count]);
    }
    all
}

/// A deterministic pseudorandom number generator.
struct TestRng(u64);

impl TestRng {
    fn below(&mut self, most: usize) -> usize {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (self.0 >> 33) as usize % most
    }
}

#[test]
fn written_data_is_read_in_order() {
    for seed in 0..30 {
        let (mut chance, mut line) = (TestRng(seed), TestConnection::new());
        // Bytes written and bytes read, by writing end and stream.
        let mut streams: SortedMap<(usize, StreamId), (usize, usize)> = SortedMap::new();
        let byte =
            |id: StreamId, offset: usize| (offset as u32).wrapping_mul(31).wrapping_add(id) as u8;
        for _ in 0..1_000 {
            let (end, pick) = (chance.below(2), chance.below(1_000));
            let existing = streams.keys().nth(pick % streams.len().max(1)).copied();
            match (chance.below(12), existing) {
                (0, _) if streams.len() < 40 => {
                    let id = line.ends[end].open().unwrap();
                    streams.extend([((0, id), (0, 0)), ((1, id), (0, 0))]);
                }
                (1..=4, Some((from, id))) => {
                    let (written, _) = streams[&(from, id)];
                    let bytes: Vec<u8> =
                        (0..chance.below(30_000)).map(|n| byte(id, written + n)).collect();
                    let class = Class::ALL[chance.below(3)];
                    // The write fails if this end has not received the stream's open frame yet.
                    let taken = line.ends[from].write(id, class, &bytes).unwrap_or(0);
                    streams.get_mut(&(from, id)).unwrap().0 += taken;
                }
                (5..=7, Some((from, id))) => {
                    let mut some = vec![0; 1 + chance.below(50_000)];
                    if let Read::Bytes(count) = line.ends[1 - from].read(id, &mut some) {
                        let read = &mut streams.get_mut(&(from, id)).unwrap().1;
                        assert!(
                            some[..count]
                                .iter()
                                .enumerate()
                                .all(|(n, found)| *found == byte(id, *read + n))
                        );
                        *read += count;
                    }
                }
                _ => drop(line.carry(end, 1 + pick * 20)),
            }
        }
        for _ in 0..50 {
            line.run_until_idle();
            for ((from, id), (_, read)) in &mut streams {
                *read += read_all(&mut line.ends[1 - from], *id).len();
            }
        }
        assert!(
            streams.values().all(|(written, read)| written == read),
            "seed {seed}: {streams:?}"
        );
        // Releasing all streams leaves no state behind.
        for (end, id) in streams.keys() {
            if chance.below(2) == 0 {
                line.ends[*end].end(*id);
            }
            line.ends[*end].leave(*id);
            if chance.below(2) == 0 {
                line.run_until_idle();
            }
        }
        line.run_until_idle();
        assert_eq!([line.ends[0].streams(), line.ends[1].streams()], [0, 0], "seed {seed}");
        let left = |end: &Mux| end.granted_bytes + end.unread_bytes;
        assert_eq!(left(&line.ends[0]) + left(&line.ends[1]), 0);
    }
}

#[test]
fn an_unread_stream_blocks_only_itself() {
    let mut line = TestConnection::new();
    let (unread, other) = (line.ends[0].open().unwrap(), line.ends[0].open().unwrap());
    let (mut written, mut read) = (0, 0);
    for _ in 0..500 {
        written += line.ends[0].write(unread, Class::Control, &[7; 8_000]).unwrap();
        line.ends[0].write(other, Class::Bulk, &[8; 8_000]).unwrap();
        line.run_until_idle();
        read += read_all(&mut line.ends[1], other).len();
    }
    assert_eq!(written, FIRST_BYTES as usize + WAITING_BYTES);
    assert!(read > 3_000_000, "{read}");
}

#[test]
fn windows_grow_within_the_connection_limit() {
    let mut line = TestConnection::new();
    let ids: Vec<StreamId> = (0..60).map(|_| line.ends[0].open().unwrap()).collect();
    let fill = |line: &mut TestConnection, id| {
        line.run_until_idle();
        while line.ends[0].write(id, Class::Bulk, &[1; WAITING_BYTES]).unwrap() > 0 {
            line.run_until_idle();
        }
    };
    for round in 0..12 {
        for id in &ids {
            fill(&mut line, *id);
        }
        let unread: usize = line.ends[1].streams.values().map(|stream| stream.to_read.len()).sum();
        assert!(unread as u64 <= ALL_BYTES + 60 * FIRST_BYTES, "{unread} in round {round}");
        ids.iter().for_each(|id| drop(read_all(&mut line.ends[1], *id)));
    }
    assert!(line.ends[0].stalls() >= 60, "every stream has filled its window");
    assert_eq!([line.ends[0].stalls(), line.ends[1].stalls()], [0, 0]);
    let windows: Vec<u64> = line.ends[1].windows().collect();
    assert!(windows.iter().max() > Some(&(200 << 10)), "{windows:?}");
    assert!(windows.iter().sum::<u64>() > ALL_BYTES / 2);
}

#[test]
fn busy_streams_share_fairly_and_control_data_goes_first() {
    let mut line = TestConnection::new();
    let ids: Vec<StreamId> = (0..4).map(|_| line.ends[0].open().unwrap()).collect();
    let classes = [Class::Bulk, Class::Bulk, Class::Updates, Class::Control];
    let mut got = [0; 4];
    for round in 0..2_000 {
        // One bulk stream uses large writes and the other small ones.
        for (n, (id, length)) in ids.iter().zip([16_000, 300, 16_000, 100]).enumerate() {
            if n < 3 || round % 10 == 0 {
                while line.ends[0].write(*id, classes[n], &vec![0; length]).unwrap() == length
                    && n < 3
                {}
            }
        }
        line.carry(0, usize::MAX);
        for (n, id) in ids.iter().enumerate() {
            let count = read_all(&mut line.ends[1], *id).len();
            assert!(n < 3 || round % 10 != 0 || count == 100, "control data is sent immediately");
            got[n] += count;
        }
        line.carry(1, usize::MAX);
    }
    let [one, other, updates, _] = got;
    assert!(one.abs_diff(other) < one / 100, "{got:?}");
    assert!(updates.abs_diff(4 * (one + other)) < updates / 20, "{got:?}");
}

#[test]
fn a_control_write_does_not_prioritize_later_bulk_data() {
    let mut line = TestConnection::new();
    let (pages, news) = (line.ends[0].open().unwrap(), line.ends[0].open().unwrap());
    let mut got = [0, 0];
    for round in 0..400 {
        while line.ends[0].write(news, Class::Updates, &[1; 4_000]).unwrap() > 0 {}
        if round % 40 == 0 {
            // Bytes buffered before the control write inherit its priority, but later bytes do not.
            line.ends[0].write(pages, Class::Control, &[1; 100]).unwrap();
        }
        while line.ends[0].write(pages, Class::Bulk, &[1; 4_000]).unwrap() > 0 {}
        line.carry(0, usize::MAX);
        let read = [news, pages].map(|id| read_all(&mut line.ends[1], id).len());
        line.carry(1, usize::MAX);
        got = [got[0] + read[0], got[1] + read[1]];
    }
    assert!(got[0] > 3 * got[1], "{got:?}");
}

#[test]
fn an_idle_class_accumulates_no_credit() {
    let mut line = TestConnection::new();
    let (news, pages) = (line.ends[0].open().unwrap(), line.ends[0].open().unwrap());
    let mut got = [0, 0];
    for round in 0..400 {
        while line.ends[0].write(news, Class::Updates, &[1; 4_000]).unwrap() > 0 {}
        while round >= 300 && line.ends[0].write(pages, Class::Bulk, &[1; 4_000]).unwrap() > 0 {}
        line.carry(0, usize::MAX);
        let read = [news, pages].map(|id| read_all(&mut line.ends[1], id).len());
        line.carry(1, usize::MAX);
        if round >= 300 {
            got = [got[0] + read[0], got[1] + read[1]];
        }
        assert!(round != 310 || got[0] > 3 * got[1], "{got:?}");
    }
    assert!(got[1] > 0);
}

#[test]
fn data_before_the_end_survives_releasing_the_stream() {
    let mut line = TestConnection::new();
    let id = line.ends[0].open().unwrap();
    line.ends[0].write(id, Class::Updates, b"farewell").unwrap();
    line.ends[0].end(id);
    line.ends[0].leave(id);
    line.run_until_idle();
    assert_eq!(line.opened(1), [id]);
    let mut some = [0; 20];
    assert_eq!(line.ends[1].read(id, &mut some), Read::Bytes(8));
    assert_eq!(line.ends[1].read(id, &mut some), Read::End);
    assert_eq!(line.ends[1].write(id, Class::Updates, b"wait"), Err(Gone));
    line.ends[1].leave(id);
    assert_eq!((line.ends[0].streams(), line.ends[1].streams()), (0, 0));
    // Releasing a stream without ending it resets it.
    let id = line.ends[1].open().unwrap();
    line.ends[1].write(id, Class::Updates, b"never mind").unwrap();
    line.run_until_idle();
    line.ends[1].leave(id);
    line.run_until_idle();
    assert_eq!(line.opened(0), [id]);
    assert_eq!(read_all(&mut line.ends[0], id), b"never mind");
    assert_eq!(line.ends[0].read(id, &mut some), Read::Reset);
}

#[test]
fn protocol_violations_are_detected() {
    let receive = |bytes: &[&[u8]]| {
        let mut mux = Mux::new(true);
        mux.open();
        bytes.iter().try_for_each(|bytes| mux.receive(bytes)).unwrap_err()
    };
    let frame = |kind: u8, id: u32, rest: &[u8]| [&[kind][..], &id.to_le_bytes(), rest].concat();
    let open = frame(OPEN, 2, &[]);
    assert_eq!(receive(&[&[9]]), Violation::Unknown(9));
    assert_eq!(receive(&[&frame(DATA, 2, &[1, 0, 1])]), Violation::Stray(2));
    assert_eq!(receive(&[&frame(CREDIT, 3, &[255; 8])]), Violation::Stray(3));
    assert_eq!(receive(&[&open, &open]), Violation::Stray(2));
    assert_eq!(receive(&[&frame(OPEN, 1, &[])]), Violation::Stray(1));
    let (much, end) =
        (frame(DATA, 2, &[&[255, 255][..], &[0; 65_535]].concat()), frame(END, 2, &[]));
    assert_eq!(receive(&[&open, &much, &much]), Violation::Beyond(2));
    assert_eq!(receive(&[&open, &end, &frame(DATA, 2, &[1, 0, 0])]), Violation::Beyond(2));
    // The peer keeps opening streams and never reads the resets.
    let many: Vec<Vec<u8>> = (1..=100_000).map(|n| frame(OPEN, 2 * n, &[])).collect();
    assert_eq!(receive(&[&many.concat()]), Violation::Deaf);
    let some = frame(DATA, 0, &[&[0, 240][..], &[0; 61_440]].concat());
    let flood = (1..=2_000_u32).map(|n| {
        let mut data = some.clone();
        data[1..5].copy_from_slice(&(2 * n).to_le_bytes());
        [frame(OPEN, 2 * n, &[]), data].concat()
    });
    let mut mux = Mux::new(true);
    assert_eq!(
        flood.map(|bytes| mux.receive(&bytes)).find(Result::is_err),
        Some(Err(Violation::Flood))
    );
    // Extreme credit values are harmless.
    let mut mux = Mux::new(true);
    let id = mux.open().unwrap();
    mux.receive(&frame(CREDIT, id, &[255; 8])).unwrap();
    mux.receive(&frame(CREDIT, id, &[0; 8])).unwrap();
    assert_eq!(mux.write(id, Class::Bulk, &[0; 100]), Ok(100));
    mux.gather(&mut Vec::new());
    assert!(mux.is_sent(id));
}

/// Sends on several streams for 16 s. A paced connection's echoes stall once, as in a retransmission.
/// Returns the longest wait in the link's queue, and the time in the
/// second half for which the link was idle, in milliseconds.
fn saturate(ends: [Mux; 2], streams: usize, bytes_per_ms: usize, delay_ms: usize) -> (usize, u64) {
    const END_MS: u64 = 16_000;
    let [mut sender, mut receiver] = ends;
    let ids: Vec<_> = (0..streams).map(|_| sender.open().unwrap()).collect();
    let mut queue = VecDeque::new();
    let mut wires = [(); 2].map(|()| VecDeque::from(vec![Vec::new(); delay_ms]));
    let mut buffer = vec![0; WAITING_BYTES];
    let mut idle_ms = 0;
    let mut longest_ms = 0;
    for now_ms in 0..END_MS {
        sender.set_time(Time::ZERO.after_ms(now_ms));
        receiver.set_time(Time::ZERO.after_ms(now_ms));
        let mut batch = Vec::new();
        for id in &ids {
            while sender.write(*id, Class::Bulk, &buffer).unwrap() > 0 || !sender.is_silent() {
                sender.gather(&mut batch);
                queue.extend(&batch);
                batch.clear();
            }
        }
        longest_ms = longest_ms.max(queue.len() / bytes_per_ms);
        idle_ms += u64::from(queue.len() < bytes_per_ms && now_ms >= END_MS / 2);
        let sent = bytes_per_ms.min(queue.len());
        wires[0].push_back(queue.make_contiguous()[..sent].to_vec());
        queue.drain(..sent);
        receiver.receive(&wires[0].pop_front().unwrap()).unwrap();
        ids.iter().for_each(|id| _ = receiver.read(*id, &mut buffer));
        if receiver.pacing.is_none() || !(5_000..5_800).contains(&now_ms) {
            receiver.gather(&mut batch);
        }
        wires[1].push_back(batch);
        sender.receive(&wires[1].pop_front().unwrap()).unwrap();
    }
    (longest_ms, idle_ms)
}

/// Rates in bytes per millisecond, each with a one-way delay.
const LINKS: [(usize, usize); 5] = [(625, 20), (625, 250), (2_500, 1), (2_500, 100), (12_500, 25)];

#[test]
fn a_stream_fills_a_link_without_a_long_queue() {
    for link @ (rate, delay_ms) in LINKS {
        let found @ (queued_ms, idle_ms) = saturate([true, false].map(Mux::new), 1, rate, delay_ms);
        assert!(queued_ms <= 150 + 8 * delay_ms && idle_ms < 800, "{link:?}: {found:?}");
    }
}

#[test]
fn the_queue_of_a_paced_connection_stays_short_with_any_number_of_streams() {
    for link @ (rate, delay_ms) in LINKS {
        for streams in [1, 12] {
            let ends = [true, false].map(Mux::paced);
            let found @ (queued_ms, idle_ms) = saturate(ends, streams, rate, delay_ms);
            assert!(queued_ms <= 130 + delay_ms && idle_ms < 800, "{link:?}, {streams}: {found:?}");
        }
    }
}

#[test]
fn a_heartbeat_passes_a_full_window() {
    let mut mux = Mux::paced(true);
    assert_eq!(mux.clone().receive(&[ECHO]), Err(Violation::Unknown(ECHO)));
    let [pages, votes] = [(); 2].map(|()| mux.open().unwrap());
    while mux.write(pages, Class::Bulk, &[0; 4_000]).unwrap() > 0 {
        mux.gather(&mut Vec::new());
    }
    assert!(mux.is_silent() && mux.stalls() == 0);
    mux.write(votes, Class::Control, &[0; 100]).unwrap();
    mux.gather(&mut Vec::new());
    assert!(mux.is_sent(votes));
}
