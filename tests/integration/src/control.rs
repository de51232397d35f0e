//! Fuzz target for the control socket's protocol of JSON lines.

use std::io;

use quorate_control::declaration::Request;
use quorate_control::operations::keys::Put;
use quorate_control::protocol::wire::append_reply;
use quorate_control::protocol::{Blob, Reply};
use quorate_control::{lines, operations};
use tokio::io::BufReader;

/// Read buffer size, small enough that each line is assembled from many reads.
const PIECE_BYTES: usize = 7;

/// One example of each kind of line, with the name of its seed.
pub(crate) const LINES: &[(&str, &str)] = &[
    ("put", r#"{"request":"put","key":"colour","value":{"hex":"00ff"}}"#),
    ("get", r#"{"request":"get","key":"caf\u00e9"}"#),
    ("delete", r#"{"request":"delete","key":{"hex":"ff"}}"#),
    ("list", r#"{"request":"list","prefix":"a","from":"ab","to":null,"limit":7}"#),
    ("history", r#"{"request":"history","key":"k","limit":18446744073709551615}"#),
    ("heads", r#"{"request":"heads","key":"k"}"#),
    ("watch", r#"{"request":"watch","pattern":{"glob":"a*"}}"#),
    ("counter", r#"{"request":"counter_add","key":"n","delta":-9223372036854775808}"#),
    ("set-add", r#"{"request":"set_add","key":"s","member":"m"}"#),
    ("set-remove", r#"{"request":"set_remove","key":"s","member":"m"}"#),
    ("import", r#"{"request":"import","items":[["a","1"],[{"hex":"ff"},""]]}"#),
    ("invite", r#"{"request":"invite","node":"d75a980182b10ab7d54bfed3c964073a"}"#),
    ("join", r#"{"request":"join","ticket":"quorate1abc"}"#),
    ("remove", r#"{"request":"remove","node":"d75a","leave":true}"#),
    ("removed", r#"{"reply":"removed","node":"d75a","already":false}"#),
    ("sync", r#"{"request":"sync","node":null,"limit_ms":30000}"#),
    ("status", r#"{"request":"status"}"#),
    ("peers", r#"{"request":"peers"}"#),
    ("doctor", r#"{"request":"doctor","trust_disk":true}"#),
    (
        "item",
        r#"{"reply":"item","key":"k","type":"set","value":["a",{"hex":"ff"}],"conflict":true}"#,
    ),
    (
        "version",
        concat!(
            r#"{"reply":"version","author":"d7","seq":1,"hash":"ab","#,
            r#""written_ms":1800000000000,"change":"put","value":"v","head":true,"#,
            r#""counts":false}"#,
        ),
    ),
    (
        "update",
        concat!(
            r#"{"reply":"update","event":"changed","key":"k","type":"counter","value":-3,"#,
            r#""conflict":false}"#,
        ),
    ),
    ("deleted", r#"{"reply":"update","event":"deleted","key":"k"}"#),
    ("written", r#"{"reply":"written","author":"d7","seq":1,"hash":"ab"}"#),
    ("imported", r#"{"reply":"imported","entries":2}"#),
    ("ticket", r#"{"reply":"ticket","ticket":"quorate1abc","node":"d7"}"#),
    ("joined", r#"{"reply":"joined","store":"ab"}"#),
    ("synced", r#"{"reply":"synced","node":"d7","in_sync":true,"full":false}"#),
    (
        "standing",
        concat!(
            r#"{"reply":"status","node":"d7","version":"0.1.0","data":"/d","running":true,"#,
            r#""listens":"[::]:4470","address":null,"store":"ab","founder":"d7","#,
            r#""standing":"active","writable":true,"suspect":false,"digest":"ab","entries":1,"#,
            r#""slots":1,"members":[{"node":"d7","state":"active","invited_by":"d7","#,
            r#""entries":1}],"links":0,"forks":[{"author":"d7","seq":1,"hashes":["a","b"],"#,
            r#""proof":"c"}],"gaps":0,"orphans":{"waiting":0,"bytes":0,"parked":0,"#,
            r#""expired":0,"evicted":0},"refused":{"NoRoom":1},"disconnected":{},"#,
            r#""closed":{"idle":1},"transfers_stalled":0,"watches":0,"log_records":2,"#,
            r#""commits":1,"corrupted":0,"bytes_in":0,"bytes_out":0}"#,
        ),
    ),
    (
        "peer",
        concat!(
            r#"{"reply":"peer","node":"d7","state":"open","address":"db1:4470","rtt_us":200,"#,
            r#""clock_offset_ms":-1,"protocol":1,"backlog_chains":0,"last_sync":null,"#,
            r#""syncs_same":1,"syncs_differed":0,"syncs_failed":0,"bytes_in":0,"bytes_out":0}"#,
        ),
    ),
    ("check", r#"{"reply":"check","check":"disk","ok":true,"finding":"whole"}"#),
    ("cluster-init", r#"{"request":"cluster","timeout_ms":5000,"ask":"init"}"#),
    (
        "cluster-add",
        r#"{"request":"cluster","timeout_ms":30000,"ask":{"add":{"node":"d7","seat":"witness"}}}"#,
    ),
    (
        "reg-put",
        concat!(
            r#"{"request":"cluster","timeout_ms":5000,"ask":{"put":{"key":"k","value":{"hex":"ff"},"#,
            r#""lease":7,"given":{"previous":0,"fence":{"name":"jobs","token":3}}}}}"#,
        ),
    ),
    (
        "reg-txn",
        concat!(
            r#"{"request":"cluster","timeout_ms":5000,"ask":{"txn":{"compare":[{"key":"k","#,
            r#""subject":{"value":"v"},"relation":"!="},{"key":"k","subject":{"mod_revision":0},"#,
            r#""relation":">"}],"then":[{"put":{"key":"k","value":"w","lease":null}},"#,
            r#"{"delete":{"key":"l"}}],"otherwise":[{"get":{"key":"k"}}],"fence":null}}}"#,
        ),
    ),
    (
        "reg-watch",
        r#"{"request":"cluster","timeout_ms":1,"ask":{"watch":{"target":{"names":"j"},"from":9}}}"#,
    ),
    (
        "campaign",
        concat!(
            r#"{"request":"cluster","timeout_ms":5000,"ask":{"campaign":{"name":"jobs","lease":7,"#,
            r#""priority":255,"value":"at home"}}}"#,
        ),
    ),
    (
        "reg-change",
        concat!(
            r#"{"reply":"cluster","answer":"change","event":"put","revision":9,"key":"k","#,
            r#""value":"v","create_revision":4,"mod_revision":9,"version":2,"lease":7}"#,
        ),
    ),
    (
        "reg-done",
        concat!(
            r#"{"reply":"cluster","answer":"txn","revision":9,"held":false,"outcomes":["#,
            r#"{"put":{"version":1}},{"deleted":{"existed":true}},{"got":null}]}"#,
        ),
    ),
    (
        "leader",
        concat!(
            r#"{"reply":"cluster","answer":"leader","node":"d7","lease":7,"token":8,"#,
            r#""priority":0,"value":"","stepping_down":false}"#,
        ),
    ),
    (
        "cluster-standing",
        concat!(
            r#"{"reply":"cluster","answer":"standing","cluster":"ab","node":"d7","role":"leader","#,
            r#""health":"whole","leader":"d7","epoch":3,"revision":9,"oldest_revision":1,"#,
            r#""commit":9,"last":9,"entries":9,"clock_ms":1000,"keys":1,"bytes":2,"leases":0,"#,
            r#""names":0,"watches":0,"pending":0,"members":[{"node":"d7","seat":"voter","#,
            r#""aspires":false,"reachable":true,"matched":null}],"counters":{"asked":1}}"#,
        ),
    ),
    (
        "unavailable",
        concat!(
            r#"{"reply":"failure","code":"unreachable","message":"nobody leads","#,
            r#""detail":{"leader":null,"reachable":["d7"],"unreachable":["ab","cd"]}}"#,
        ),
    ),
    ("rollout-status", r#"{"request":"rollout","ask":{"status":{"version":"1.0.0"}}}"#),
    ("rollout-away", r#"{"request":"rollout","ask":{"away":{"node":"d7","away":true}}}"#),
    ("rollout-hold", r#"{"request":"rollout","ask":"hold"}"#),
    ("rollout-held", r#"{"reply":"rollout","answer":"held","held":true}"#),
    (
        "rollout-happened",
        concat!(
            r#"{"reply":"rollout","answer":"happened","event":"ended","proposal":"ab","#,
            r#""text":"ended here: success"}"#,
        ),
    ),
    (
        "rollout-standing",
        concat!(
            r#"{"reply":"rollout","answer":"standing","network":"n","node":"d7","stage":"waiting","#,
            r#""held":false,"frozen":false,"floor":"1.0.0","installed":"ab","quorum":1,"#,
            r#""maintainers":[{"key":"npub1","vote":{"proposal":"ab","action":"upgrade","#,
            r#""version":"1.0.0","signed_s":7,"expired":false},"contradicts_itself":false}],"#,
            r#""proposals":[{"proposal":"ab","action":"upgrade","version":"1.0.0","hash":"cd","#,
            r#""signed_by":["npub1"],"missing":[],"has_quorum":true,"certified":true,"#,
            r#""inadmissible":null,"halted":false,"outcome":{"outcome":"success","reason":"","#,
            r#""at_s":8,"is_back":false,"output":null},"wave":{"mine":1,"successes":[1,0]},"#,
            r#""reports":1}],"conflicts":[],"away":[],"seen_before":3,"refused":{"expired":1},"#,
            r#""relays":[{"relay":"wss://a.example"}]}"#,
        ),
    ),
    (
        "rollout-report",
        concat!(
            r#"{"reply":"rollout","answer":"report","node":"d7","proposal":"ab","version":"1.0.0","#,
            r#""action":"upgrade","status":"failure","error":"exit code 1","at_s":9}"#,
        ),
    ),
    ("failure", r#"{"reply":"failure","code":"not_found","message":"nothing at `k`"}"#),
    ("end", r#"{"reply":"end"}"#),
];

/// Returns whether `bytes` consists entirely of valid requests or entirely of valid replies.
#[must_use]
pub fn lines(bytes: &[u8]) -> bool {
    let is_request = round_trips(bytes, read_request, |lines, it| it.append_to(lines));
    let is_reply = round_trips(bytes, read_reply, |lines, it| append_reply(lines, it));
    assert!(!(is_request && is_reply), "no line is both");
    is_request || is_reply
}

/// Asserts that a request round-trips, that a truncated request is rejected, and that a flipped bit
/// causes no panic.
///
/// # Panics
/// If one of these checks fails.
pub fn request(key: Vec<u8>, value: Vec<u8>, cut: usize, bit: usize) {
    let (key, value) = (Blob(key), Blob(value));
    let mut line = Vec::new();
    Request::from(Put { key: key.clone(), value: value.clone() }).append_to(&mut line);
    let read = read_all(&line, read_request).expect("a request");
    let put = read[0].get::<Put>().expect("the same operation");
    assert!((&put.key, &put.value, read.len()) == (&key, &value, 1));

    assert!(!lines(&line[..cut % line.len()]), "cut off");
    let bit = bit % (line.len() * 8);
    line[bit / 8] ^= 1 << (bit % 8);
    let _ = lines(&line);
}

type Stream<'a> = BufReader<&'a [u8]>;
type Read<T> = fn(&mut Stream<'_>) -> io::Result<Option<T>>;

fn read_request(stream: &mut Stream<'_>) -> io::Result<Option<Request>> {
    let request = ready(lines::read_on(stream, &mut Vec::new(), operations::parse))?;
    request.map(|request| ready(lines::with_payload(request, stream))).transpose()
}

fn read_reply(stream: &mut Stream<'_>) -> io::Result<Option<Reply>> {
    ready(lines::read_reply(stream, |tags| operations::all().find_map(|it| (it.replies)(tags))))
}

/// Parses every line of `bytes`. Returns `None` if there is no line or one is invalid.
fn read_all<T>(bytes: &[u8], read: Read<T>) -> Option<Vec<T>> {
    let mut stream = BufReader::with_capacity(PIECE_BYTES, bytes);
    let mut all = Vec::new();
    while let Some(value) = read(&mut stream).ok()? {
        all.push(value);
    }
    (!all.is_empty()).then_some(all)
}

/// Returns whether `bytes` parses, and if so asserts that the values survive a write and a read unchanged.
fn round_trips<T>(bytes: &[u8], read: Read<T>, write: fn(&mut Vec<u8>, &mut T)) -> bool {
    let rewrite = |bytes: &[u8]| {
        let mut written = Vec::new();
        read_all(bytes, read)?.iter_mut().for_each(|value| write(&mut written, value));
        Some(written)
    };

    let Some(once) = rewrite(bytes) else { return false };
    assert_eq!(rewrite(&once).expect("serialized lines must parse"), once);
    true
}

/// Returns the output of a future that is immediately ready.
fn ready<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
    match future.as_mut().poll(&mut cx) {
        std::task::Poll::Ready(value) => value,
        std::task::Poll::Pending => unreachable!("bytes in memory are there"),
    }
}
