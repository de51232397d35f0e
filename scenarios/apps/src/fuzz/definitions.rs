//! Fuzzes application definitions in their registry format. Properties: a definition is accepted
//! exactly when every key is valid and suits its backend and mode; omitted keys have the documented
//! defaults; it survives a serialization round trip; and a change restarts the program exactly when
//! it affects the program.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::backend::Backend;
use quorate_core::apps::record::{View, encode};
use quorate_core::apps::values::{Mode, Name, Ready};
use quorate_sim::Rng;

use super::{Mark, check_equal};

/// Bit flags for backends and modes. A value is valid for those whose bits it has.
const RUN: u8 = 1;
const UNIT: u8 = 2;
const IMAGE: u8 = 4;
const SINGLE: u8 = 8;
const POOL: u8 = 16;
const RING: u8 = 32;
const BACKENDS: u8 = RUN | UNIT | IMAGE;
const MODES: u8 = SINGLE | POOL | RING;
const ALL: u8 = BACKENDS | MODES;

/// A key, the backends and modes that allow it, its valid values, and its invalid values. In a
/// value, `<N:TEXT>` expands to N repetitions of `TEXT`, with `%` replaced by the index; `<N,TEXT>`
/// separates them with commas.
type Values = (&'static str, u8, &'static [&'static str], &'static [&'static str]);

#[rustfmt::skip]
const RUNS: [Values; 3] = [
    ("run", RUN | MODES, &[r#"["/opt/x","--port"]"#, r#"["python3"]"#, r#"[<256,"a">]"#],
        &[r#"[""]"#, r#"["bin/x"]"#, r#"["./x"]"#, r#"["x","\u0000"]"#, r#"[<257,"a">]"#, r#"["x","<65536:a>"]"#, "[]"]),
    ("unit", UNIT | SINGLE | POOL, &[r#""shop.service""#, r#""a@b:c-d_e.service""#, r#""<247:a>.service""#],
        &[r#""shop""#, r#"".service""#, r#""-a.service""#, r#"".a.service""#, r#""a@.service""#, r#""a/b.service""#, r#""a b.service""#,
          r#""<248:a>.service""#, r#""shop.timer""#]),
    ("image", IMAGE | SINGLE | POOL, &[r#""shop:7""#, r#""r.example/a_b-c@sha256:0""#], &[r#""""#, r#""-shop""#, r#""a b""#, r#""a?b""#]),
];

#[rustfmt::skip]
const KEYS: &[Values] = &[
    ("count", BACKENDS | POOL | RING, &["2", "256"], &["0", "257"]),
    ("partitions", RUN | RING, &["1", "1024"], &["0", "1025"]),
    ("args", IMAGE | MODES, &[r#"["--fast"]"#, r#"[<256,"a">]"#], &[r#"[<257,"a">]"#, r#"["\u0000"]"#, r#"["<65537:a>"]"#]),
    ("mounts", IMAGE | MODES, &[r#"["/a:/b"]"#, r#"["/a:/b:ro"]"#, r#"["ab:/b:rw,z"]"#, r#"[<64,"/a:/%">]"#],
        &[r#"["/a"]"#, r#"["./a:/b"]"#, r#"["/a:b"]"#, r#"["/a:/b:fast"]"#, r#"["/a:/b","/c"]"#, r#"[<65,"/a:/%">]"#, r#"["/a:/\u0000"]"#]),
    ("ports", IMAGE | MODES, &[r#"["8080:80"]"#, r#"["127.0.0.1:1:65535","[::1]:53:53/udp"]"#, r#"[<64,"1%:80">]"#],
        &[r#"["80"]"#, r#"["0:80"]"#, r#"["80:0"]"#, r#"["1:65536"]"#, r#"["x:1:1"]"#, r#"["1:1","1:1/sctp"]"#, r#"[<65,"1%:80">]"#]),
    ("env", ALL, &[r#"{"A_1":"b=c"}"#, r#"{"QUORATE":""}"#, r#"{<256,"A%":"b">}"#],
        &[r#"{"":"b"}"#, r#"{"A=":"b"}"#, r#"{"A":"","QUORATE_TOKEN":"1"}"#, r#"{"NOTIFY_SOCKET":"b"}"#, r#"{"A":"\u0000"}"#,
          r#"{"\u0000":""}"#, r#"{"A":"<65536:a>"}"#, r#"{<385,"A%":"b">}"#]),
    ("env", RUN | IMAGE | MODES, &[r#"{"a.b":"c"}"#], &[]),
    ("dir", RUN | IMAGE | MODES, &[r#""/var/lib""#], &[r#""var""#, r#""""#, r#""/\u0000""#]),
    ("ready", ALL, &[r#""tcp:65535""#, r#""http://127.0.0.1:8080/health""#, r#""http://[::1]""#, r#""http://localhost/a?b""#],
        &[r#""tcp:0""#, r#""tcp:""#, r#""http://example.org/""#, r#""http://localhost:0/""#, r#""http://localhost/a b""#, r#""up""#]),
    ("ready", RUN | UNIT | MODES, &[r#""notify""#], &[]),
    ("check", ALL, &[r#"{"every":"100ms"}"#, r#"{"every":"1h","within":"1h"}"#, r#"{"within":"1ms","failures":1}"#],
        &[r#"{"every":"99ms"}"#, r#"{"every":"61m"}"#, r#"{"within":"0s"}"#, r#"{"within":"61m"}"#, r#"{"failures":0}"#, r#"{"often":1}"#]),
    ("ttl", ALL, &[r#""1s""#, r#""2999ms""#, r#""3s""#, r#""5m""#], &[r#""999ms""#, r#""300001ms""#, r#""5""#]),
    ("start_within", ALL, &[r#""1ms""#, r#""1h""#], &[r#""0s""#, r#""3600001ms""#]),
    ("stop_within", ALL, &[r#""1ms""#, r#""1h""#], &[r#""0s""#, r#""3600001ms""#]),
    ("size", ALL, &["2"], &["0"]),
    ("after", ALL, &[r#"["db"]"#, r#"[<64,"a%">]"#], &[r#"["db","shop"]"#, r#"[<65,"a%">]"#, r#"["Db"]"#]),
    ("place", ALL, &[r#"{"need":[<64,"a%">],"prefer":["zone=a"],"avoid":["old"],"nodes":["a"]}"#, r#"{"beside":["a"],"apart_from":["b"]}"#,
          r#"{"window":"sat,sun 22:00-06:00"}"#],
        &[r#"{"need":[<65,"a%">]}"#, r#"{"prefer":[<65,"a%">]}"#, r#"{"avoid":[<65,"a%">]}"#, r#"{"nodes":[<65,"a%">]}"#,
          r#"{"beside":[<65,"a%">]}"#, r#"{"apart_from":[<65,"a%">]}"#, r#"{"beside":["shop"]}"#, r#"{"apart_from":["shop"]}"#,
          r#"{"beside":["b","a"],"apart_from":["a"]}"#, r#"{"need":["a="]}"#, r#"{"near":["a"]}"#, r#"{"window":"02:60-04:00"}"#]),
    ("database", BACKENDS | SINGLE, &[r#"{"a":{"path":"/var/a.db"}}"#, r#"{<8,"a%":{"path":"%.db","copies":3,"keep":"0s"}>}"#,
          r#"{"a":{"path":"<1024:a>","copies":1,"keep":"8760h"}}"#],
        &[r#"{<9,"a%":{"path":"%.db"}>}"#, r#"{<2,"a%":{"path":"a.db"}>}"#, r#"{"a":{"path":"../a"}}"#, r#"{"a":{"path":"a/./b"}}"#,
          r#"{"a":{"path":"/a/"}}"#, r#"{"a":{"path":"<1025:a>"}}"#, r#"{"a":{"path":"a","copies":0}}"#, r#"{"a":{"path":"a","copies":4}}"#,
          r#"{"a":{"path":"a","keep":"8761h"}}"#, r#"{"a":{"path":"\u0000"}}"#, r#"{"a":{"path":"a","kept":1}}"#]),
    ("service", ALL, &[r#"{<16,"a%":{"port":1}>}"#, r#"{"a":{"port":1,"tags":[<64,"%">],"meta":{<64,"%":"">},"address":"::1"}}"#,
          r#"{"a":{"port":1,"tags":["<8192:a>"],"address":"a-b.example."}}"#],
        &[r#"{<17,"a%":{"port":1}>}"#, r#"{"a":{"port":1},"b":{"port":0}}"#, r#"{"a":{"port":1,"tags":[<65,"%">]}}"#,
          r#"{"a":{"port":1,"meta":{<65,"%":"">}}}"#, r#"{"a":{"port":1,"meta":{"a":"<8192:a>"}}}"#, r#"{"a":{"port":1,"tags":[""]}}"#,
          r#"{"a":{"port":1,"meta":{"":"a"}}}"#, r#"{"a":{"port":1,"address":"a:80"}}"#, r#"{"a":{"port":1,"address":"<64:a>"}}"#]),
    ("address", BACKENDS | SINGLE, &[r#"{"ip":"10.0.0.1/24","interface":"<15:e>"}"#, r#"[<16,{"ip":"fd00::1%","interface":"e"}>]"#],
        &[r#"[<17,{"ip":"fd00::1%","interface":"e"}>]"#, r#"[<2,{"ip":"10.0.0.1/2%","interface":"e%"}>]"#,
          r#"{"ip":"10.0.0.1","interface":"<16:e>"}"#, r#"{"ip":"10.0.0.1","interface":""}"#, r#"{"ip":"10.0.0.1","interface":"e:1"}"#,
          r#"{"ip":"10.0.0.1/33","interface":"e"}"#, r#"{"ip":"10.0.0.1/0","interface":"e"}"#, r#"{"ip":"127.0.0.1","interface":"e"}"#,
          r#"{"ip":"0.0.0.0","interface":"e"}"#, r#"{"ip":"224.0.0.1","interface":"e"}"#, r#"{"ip":"255.255.255.255","interface":"e"}"#]),
    ("user", RUN | UNIT | SINGLE | POOL, &[r#""svc@corp""#, r#""CORP\\svc$""#], &[r#""a b""#, r#""-a""#, r#""a\\""#, r#""<65:a>""#]),
    ("user", IMAGE | SINGLE | POOL, &[r#""1000:1000""#], &[r#""""#]),
    ("network", IMAGE | MODES, &[r#""_a.b-c""#, r#""<64:a>""#], &[r#""a:b""#, r#"".a""#]),
    ("devices", IMAGE | MODES, &[r#"["/dev/dri","/dev/sda:r"]"#, r#"["/dev/ttyUSB0:/dev/modem:rw"]"#],
        &[r#"["dev"]"#, r#"["/dev/a:b:r"]"#, r#"["/dev/a:rx"]"#, r#"["/dev/a:rr"]"#, r#"["/dev/a:"]"#, r#"["/a:/b:/c"]"#]),
    ("colour", ALL, &[], &["1"]),
];

/// Keys that affect only placement and discovery, so that changing them restarts nothing.
const AROUND: [&str; 5] = ["place", "count", "after", "size", "service"];

pub(super) fn spelt_out(text: &str) -> String {
    let Some((before, rest)) = text.split_once('<') else { return text.to_owned() };
    let (inner, after) = rest.split_once('>').expect("a `<` in a template must be closed by `>`");
    let (count, one) = inner.split_at(
        inner.find([':', ',']).expect("a template must start with a count, followed by `:` or `,`"),
    );
    let (count, between) = (count.parse().expect("a number"), one[..1].trim_matches(':'));
    let all = match one.contains(['%', ',']) {
        true => (0..count).map(|at| one[1..].replace('%', &at.to_string())).collect(),
        false => vec![one[1..].repeat(count)],
    };
    format!("{before}{}{}", all.join(between), spelt_out(after))
}

fn read(value: &[u8]) -> Option<Definition> {
    let (mut view, name): (View, Name) = (View::default(), "shop".parse().expect("a name"));
    view.take(b".quorate/app/shop", Some(&[br#"{"build":1,"definition":"#, value, b"}"].concat()));
    assert_ne!(
        view.app(&name).is_some(),
        view.is_unread(&name),
        "a definition must be either parsed or marked as unreadable"
    );
    view.app(&name).map(|app| app.definition.clone())
}

fn text(keys: &[(&str, &str)]) -> String {
    let keys = keys.iter().map(|(key, value)| format!(r#","{key}":{}"#, spelt_out(value)));
    format!(r#"{{"name":"shop"{}}}"#, keys.collect::<String>())
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let modes = [(SINGLE, r#""singleton""#), (POOL, r#""pool""#), (RING, r#""ring""#)];
    let (runs, (mode, mode_name)) = (rng.any(&RUNS), modes[rng.below(4) as usize % 3]);
    let is = runs.1 & BACKENDS | mode;
    let mut drawn = vec![runs];
    drawn.extend((0..rng.below(4)).map(|_| rng.any(KEYS)));
    drawn.extend((rng.below(20) == 0).then(|| rng.any(&RUNS)));
    let (mut keys, mut is_right) = (vec![("mode", mode_name)], true);
    for (key, with, right, wrong) in drawn {
        // As a second backend, `run` must have a non-empty value.
        let wrong = if keys.len() > 1 && key == "run" { &[] } else { wrong };
        if keys.iter().all(|(existing, _)| *existing != key) {
            let is_wrong = right.is_empty() || !wrong.is_empty() && rng.below(4) == 0;
            keys.push((key, rng.any(if is_wrong { wrong } else { right })));
            is_right &= !is_wrong && with & is == is;
        }
    }
    let of =
        |key: &str| keys.iter().find(|(existing, _)| *existing == key).map(|(_, value)| *value);
    // A virtual IP requires a `ttl` of at least 3 seconds.
    is_right &= of("address").is_none() || !matches!(of("ttl"), Some(r#""1s""# | r#""2999ms""#));
    // An empty `run` counts as absent.
    if of("run") == Some("[]") && of("unit").or(of("image")).is_some() {
        return Ok(());
    }
    let definition = read(text(&keys).as_bytes());
    check_equal(
        &format!("a definition must be accepted exactly when it is valid: {keys:?}"),
        definition.is_some(),
        is_right,
    )?;
    mark(if is_right { "read" } else { "refused" });
    let Some(definition) = definition else { return Ok(()) };
    check_equal(
        "a definition must survive a serialization round trip",
        read(&encode(&definition)).as_ref(),
        Some(&definition),
    )?;
    if let Some(plain) = definition.database.values().find(|it| it.path == "/var/a.db") {
        check_equal(
            "a database must default to 2 replicas and 24 h of retention",
            (plain.copies, plain.keep.0),
            (2, 24 * 3_600_000),
        )?;
    }
    let plain = read(text(&keys[..2]).as_bytes())
        .ok_or("a valid definition must stay valid without its optional keys")?;
    let is_alike = keys[2..].iter().all(|(key, _)| AROUND.contains(key));
    check_equal(
        &format!("only keys that affect the program may require a restart: {keys:?}"),
        definition.runs_like(&plain),
        is_alike,
    )?;
    is_plain(&plain, is)
}

/// Checks the documented defaults of omitted keys.
fn is_plain(it: &Definition, is: u8) -> Result<(), String> {
    let backend = match it.backend() {
        Backend::Process(run) if run == it.run => RUN,
        Backend::Unit(unit) if Some(unit) == it.unit.as_deref() => UNIT,
        Backend::Container(image) if Some(image) == it.image.as_deref() => IMAGE,
        _ => 0,
    };
    let (mode, sizes) = match it.mode {
        Mode::Singleton => (SINGLE, (1, 0)),
        Mode::Pool => (POOL, (1, 0)),
        Mode::Ring => (RING, (256, 256)),
    };
    check_equal("the backend and mode must be as written", backend | mode, is)?;
    check_equal(
        "the default instance and partition counts must be as documented",
        (it.instances(), it.partitions()),
        sizes,
    )?;
    let times = [it.check.every, it.check.within, it.ttl, it.start_within, it.stop_within];
    check_equal(
        "the default intervals and timeouts, in ms, must be as documented",
        times.map(|span| span.0),
        [5_000, 2_000, 5_000, 60_000, 90_000],
    )?;
    check_equal(
        "the default size, failure threshold and readiness check must be as documented",
        (it.size, it.check.failures, &it.ready),
        (1, 3, &Ready::Started),
    )
}
