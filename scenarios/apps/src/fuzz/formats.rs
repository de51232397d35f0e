//! Fuzzes the small text formats that operators and programs write. Properties: each parses as
//! documented and survives a round trip.

use quorate_core::apps::definition::partition_data::DirectoryId;
use quorate_core::apps::definition::process::{Cpu, Memory};
use quorate_core::apps::definition::window::Window;
use quorate_core::apps::program::backend::{Mount, Port};
use quorate_core::apps::record::Key;
use quorate_core::apps::ring::partition;
use quorate_core::apps::ring::protocol::FromProgram;
use quorate_core::apps::ring::registry::RingKey;
use quorate_core::apps::service::backoff::Backoff;
use quorate_core::apps::service::{Answers, Registration, State, host_of};
use quorate_core::apps::values::{Label, Name, Ready, Span};
use quorate_core::apps::zone::witness::Terms;
use quorate_core::machine::{NodeId, WallTime};
use quorate_sim::Rng;

use super::check_equal;

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const DAY_MINUTES: u64 = 24 * 60;
/// A Monday at midnight, in minutes since the Unix epoch.
const MONDAY_MINUTES: u64 = 20_451 * DAY_MINUTES;

pub(super) fn judge(rng: &mut Rng) -> Result<(), String> {
    window(rng)?;
    names(rng)?;
    lines(rng)?;
    registration(rng)?;
    resources(rng)?;
    let (unit, ms) = rng.any(&[("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)]);
    let count = rng.any(&[0, 1, 59, 60, 90, 1_000, 1_500]);
    check_equal(
        "a duration must parse with its unit",
        format!("{count}{unit}").parse(),
        Ok(Span(count * ms)),
    )?;
    check_equal(
        "a duration must survive a round trip through text",
        Span(count * ms).to_string().parse(),
        Ok(Span(count * ms)),
    )?;
    let (ip, bare) = rng.any(&[("", ""), ("10.0.0.1:", "10.0.0.1"), ("[::1]:", "::1")]);
    let (end, protocol) = rng.any(&[("", "tcp"), ("/tcp", "tcp"), ("/udp", "udp")]);
    let port = Port { ip: bare, host: 8080, inside: 80, protocol };
    check_equal(
        "a port mapping must parse as documented",
        Port::read(&format!("{ip}8080:80{end}")),
        Some(port),
    )?;
    check_equal(
        "the host must be extracted from an address",
        host_of(&format!("{ip}4470")),
        if ip.is_empty() { "4470" } else { bare },
    )?;
    let (ttl, lag) = (rng.any(&[4_999, 5_000, 3_600_000, 3_600_001]), rng.any(&[4_999, 5_000]));
    let terms = Terms { ttl: Span(ttl), lag: Span(lag) };
    check_equal(
        "witness terms must be accepted exactly when they are within their limits",
        terms.check().is_ok(),
        ttl % 1_000 == 0 && lag == 5_000,
    )
}

fn resources(rng: &mut Rng) -> Result<(), String> {
    let (text, mib) = rng.any(&[("512M", 512), ("1.5GiB", 1_536), ("100MB", 96)]);
    check_equal(
        "a memory limit is rounded up to MiB",
        text.parse().map(Memory::bytes),
        Ok(mib << 20),
    )?;
    check_equal("a CPU limit is in percent", format!("{mib}%").parse().map(Cpu::percent), Ok(mib))?;
    let (text, kind) = rng.any(&[("/a:/b:z,ro", (false, true)), ("ro:/ro", (true, false))]);
    let mount = Mount::read(text).map(|it| (it.is_volume(), it.is_read_only()));
    check_equal("a mount is (a volume, read-only) as written", mount, Some(kind))?;
    let text = rng.any(&["0s", "2s..1s", "1s..9h"]);
    check_equal("a backoff must grow within its limits", text.parse::<Backoff>().ok(), None)?;
    let (text, is_own) = rng.any(&[("7.1.20", true), ("7.1.20.bak", false), ("lost+found", false)]);
    let directory = text.parse::<DirectoryId>().ok().map(|it| it.to_string());
    check_equal(
        "only a partition's directory counts as one",
        directory.as_deref(),
        is_own.then_some(text),
    )
}

/// Checks maintenance windows. A window that crosses midnight belongs to the day on which it
/// starts.
fn window(rng: &mut Rng) -> Result<(), String> {
    let days: Vec<u64> = (0..7).filter(|_| rng.below(4) == 0).collect();
    let minute = |rng: &mut Rng| rng.any(&[0, 1, 120, 690, 1_320, 1_439]);
    let (begins, ends) = (minute(rng), minute(rng) + 1);
    let named: Vec<&str> = days.iter().map(|day| DAYS[*day as usize]).collect();
    let time = |at: u64| format!("{:02}:{:02}", at / 60, at % 60);
    let text = format!("{} {}-{}", named.join(","), time(begins), time(ends));
    let window: Window = text.parse().map_err(|wrong| format!("{wrong}"))?;
    check_equal(
        &format!("window {text:?} must survive a round trip through text"),
        window.to_string().parse(),
        Ok(window),
    )?;
    let ends = if ends > begins { ends } else { ends + DAY_MINUTES };
    let now = (7 + rng.below(7)) * DAY_MINUTES + minute(rng) + rng.below(2);
    let counts = (0..28).filter(|day| days.is_empty() || days.contains(&(day % 7)));
    let next = counts.map(|day| day * DAY_MINUTES).find(|day| day + ends > now);
    let opens_ms = next.map(|day| (day + begins).saturating_sub(now) * 60_000);
    let is = window.opens_in_ms(WallTime((MONDAY_MINUTES + now) * 60_000));
    check_equal(
        &format!("window {text} must open after the right number of ms at minute {now}"),
        Some(is),
        opens_ms,
    )
}

fn names(rng: &mut Rng) -> Result<(), String> {
    let long = "a".repeat(rng.any(&[63, 64, 128, 129]));
    let (text, is_name, is_label) = rng.any(&[
        ("a-1", true, true),
        ("", false, false),
        ("-a", false, true),
        ("a-", false, true),
        ("aBc", false, true),
        ("a/b.c_d=e", false, true),
        ("a=b=c", false, false),
        ("=b", false, false),
        ("a b", false, false),
        (&long, long.len() <= 63, long.len() <= 128),
    ]);
    check_equal(
        &format!("{text:?} must be valid as (name, label) as documented"),
        (text.parse::<Name>().is_ok(), text.parse::<Label>().is_ok()),
        (is_name, is_label),
    )?;
    let name = |text: &str| text.parse::<Name>().expect("a name");
    let (app, db, node) = (name("at"), name("db"), NodeId([rng.next_u64() as u8; 32]));
    let (partition, own) = (rng.any(&[0, 10, 1_023]), ".quorate/app/at");
    let (key, text) = rng.any(&[
        (Key::App(app.clone()), own.to_owned()),
        (Key::Table(app.clone()), format!("{own}/place")),
        (Key::Report(app.clone(), node), format!("{own}/at/{node}")),
        (Key::Database(app.clone(), db.clone()), format!("{own}/db/db")),
        (Key::Copy(app.clone(), db, node), format!("{own}/db/db/at/{node}")),
        (Key::Followed(app.clone(), node), format!("{own}/zone/{node}")),
        (Key::Ring(app.clone(), RingKey::Seat(node)), format!("{own}/on/{node}")),
        (Key::Ring(app.clone(), RingKey::Owner(partition)), format!("{own}/own/{partition}")),
        (Key::Ring(app, RingKey::Word(partition)), format!("{own}/word/{partition}")),
        (Key::Card(node), format!(".quorate/node/{node}")),
        (Key::Up(node), format!(".quorate/node/{node}/up")),
    ]);
    let odd = rng.any(&["own/01", "own/+1", "own/1024", "word/", "", "at/7"]);
    check_equal(
        "a malformed registry key must not parse",
        Key::read(format!("{own}/{odd}").as_bytes()),
        None,
    )?;
    check_equal(
        "a registry key from a later version must not parse",
        Key::read(format!("{text}/more").as_bytes()),
        None,
    )?;
    check_equal(
        "a registry key must have its documented text and parse back",
        (key.text(), Key::read(text.as_bytes())),
        (text, Some(key)),
    )
}

/// Checks the output lines of a ring program, and the mapping of keys to partitions.
fn lines(rng: &mut Rng) -> Result<(), String> {
    let (number, long) = (rng.any(&[0, 1_023, 1_024]), "w".repeat(rng.any(&[4_096, 4_097])));
    let note = rng.any(&["", "at s3://shop/17", &long]).to_owned();
    let fits = number < 1_024 && note.len() <= 4_096;
    let parse = |line: String| line.parse::<FromProgram>().ok();
    let last = Some(note.clone()).filter(|note| !note.is_empty());
    let released = fits.then_some(FromProgram::Released { partition: number, word: last });
    check_equal(
        "a `released` line must parse exactly when it is within its limits",
        parse(format!("released {number} {note}\n")),
        released,
    )?;
    check_equal(
        "a `note` line must parse exactly when it is within its limits",
        parse(format!("note {number} {note}")),
        fits.then_some(FromProgram::Note { partition: number, word: note }),
    )?;
    let address = "h".repeat(rng.any(&[0, 9, 256, 257]));
    let is_one = (1..=256).contains(&address.len());
    check_equal(
        "an `address` line must parse exactly when it is within its limits",
        parse(format!("address {address}\r\n")),
        is_one.then_some(FromProgram::Address(address)),
    )?;
    check_equal(
        "an unknown line from a ring program must be rejected",
        parse(rng.any(&["", "release 7", "released", "note x y"]).to_owned()),
        None,
    )?;
    let (key, crc) = rng.any(&[("", 0), ("a", 0xe8b7_be43), ("123456789", 0xcbf4_3926_u32)]);
    let count = rng.any(&[1, 7, 256, 1_000, 1_024]);
    check_equal(
        "a key's partition must be its CRC-32 modulo the partition count",
        u32::from(partition(key.as_bytes(), count)),
        crc % count,
    )
}

/// Checks the registration and health states of external services.
fn registration(rng: &mut Rng) -> Result<(), String> {
    let check =
        rng.any(&[None, None, Some(Ready::Tcp(9)), Some(Ready::Started), Some(Ready::Notify)]);
    let ttl = rng.any(&[None, None, Some(999), Some(1_000), Some(86_400_000), Some(86_400_001)]);
    let (address, port) = (rng.any(&[None, Some("db.example".to_owned())]), rng.any(&[0, 80, 80]));
    let (is_right, asks) = match (&check, ttl) {
        (None, None) => (address.is_none(), Some(Ready::Tcp(port))),
        (None, Some(ms)) => (ms % 1_000 == 0, None),
        (Some(check), _) => (*check == Ready::Tcp(9) && ttl.is_none(), Some(check.clone())),
    };
    let it =
        Registration { port, tags: [].into(), meta: [].into(), address, check, ttl: ttl.map(Span) };
    let meant = (is_right && port > 0).then_some(asks);
    check_equal(
        &format!("a registration must be validated and get its health check as documented: {it:?}"),
        it.check().ok().map(|()| it.asks()),
        meant,
    )?;
    let most = 1 + rng.below(3) as u32;
    let (mut answers, mut missed) =
        rng.any(&[(Answers::new(most), 0), (Answers::none(most), most)]);
    (0..6).try_for_each(|_| {
        missed = if rng.below(3) == 0 { 0 } else { missed + 1 };
        let ill = if missed < most { State::Warning } else { State::Critical };
        check_equal(
            "a service's health must follow its consecutive failed checks",
            answers.heard(missed == 0),
            if missed == 0 { State::Passing } else { ill },
        )
    })
}
