//! Generates definitions from their type, so that every setting occurs, also beside others.
//!
//! Properties: checking a definition never panics. A valid one is read back from the registry
//! unchanged. One that the last release cannot read is not applied while a node runs that release.

use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::files::ARCHIVE;
use quorate_core::apps::record::{Key, SETTINGS, View, encode, features_key};
use quorate_core::apps::words::Span;
use quorate_sim::generate::{Path, Vocabulary, generate};
use quorate_sim::{Rng, violated};

use super::definitions::read;
use super::generators::node;
use super::{Mark, check_equal};

/// The settings of the last release.
const RELEASED: &str = "name mode count partitions partition_data run unit image backend args mounts \
    ports network env dir user confine limits stop_signal ready check health hooks ttl start_within \
    stop_within update place after size database files snapshots max_lag service zones address";

/// Strings of every syntax. A setting with a new syntax fails the run until it has one here.
#[rustfmt::skip]
const WORDS: &[&str] = &[
    "shop", "db", "A_KEY", "", "ä\u{0}\"", "/srv/a", "/srv/a/b", "data.db", "*.tmp", "/a:/b:ro", "80:80", "x.service",
    "0s", "1ms", "5s", "1h", "8760h", "512M", "150%", "SIGQUIT", "started", "notify", "tcp:80", "zone=a", "a.>",
    "http://127.0.0.1:8080/", "s3://bucket/a", "shop.example.org", "10.0.0.1/24", "sat 22:00-06:00", "0 3 * * *",
    "${QUORATE_NODE}", "0101010101010101010101010101010101010101010101010101010101010101",
];

/// Has the backend, and a few other settings.
struct Author {
    backend: &'static str,
}

impl Vocabulary for Author {
    fn number(&mut self, _: Path<'_>, rng: &mut Rng) -> u64 {
        rng.any(&[0, 1, 1, 2, 2, 3, 80, 256, 257, 1_024, 1_025, u64::MAX])
    }

    fn text(&mut self, path: Path<'_>, rng: &mut Rng) -> Vec<u8> {
        match path {
            ["name" | "run" | "image"] => b"shop".to_vec(),
            ["mode"] => rng.any(&["singleton", "pool", "ring"]).into(),
            // One below, at and one above each power of two, which most limits are.
            _ if rng.below(20) == 0 => vec![b'a'; (16 << rng.below(9)) + rng.below(3) as usize - 1],
            _ => rng.any(WORDS).into(),
        }
    }

    fn length(&mut self, _: Path<'_>, rng: &mut Rng) -> u64 {
        rng.any(&[0, 1, 1, 1, 1, 1, 2, 2, 3])
    }

    fn is_some(&mut self, _: Path<'_>, _: &mut Rng) -> bool {
        true
    }

    fn omits(&mut self, path: Path<'_>, rng: &mut Rng) -> bool {
        path != [self.backend] && rng.below(if path.len() == 1 { 20 } else { 3 }) != 0
    }
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let backend = rng.any(&["run", "run", "image", "unit", "backend"]);
    let definition: Definition = generate(rng, &mut Author { backend })
        .map_err(|why| violated("every setting must be generated", "a word for it", why))?;
    if definition.check().is_err() {
        return Ok(());
    }
    let (text, promise) = (encode(&definition), "a definition is read back as it was applied");
    check_equal(promise, read(&text).as_ref(), Some(&definition))?;
    check_archive(definition.clone(), rng)?;
    let mut view = View::default();
    view.take(Key::Up(node(1)).text().as_bytes(), Some(b"{}"));
    view.take(features_key(node(1)).as_bytes(), Some(&encode(&[SETTINGS])));
    let settings: serde_json::Map<_, _> = serde_json::from_slice(&text).expect("it is an object");
    let is_new = |key: &&String| !RELEASED.split_whitespace().any(|released| released == *key);
    let Some(key) = settings.keys().find(is_new) else { return Ok(()) };
    mark("new setting");
    if definition.check_supported(&view, &[]).is_ok() {
        let promise = "a setting is refused while a node runs a version that cannot read it";
        return Err(violated(promise, format!("`{key}` is refused"), "it is applied"));
    }
    Ok(())
}

fn check_archive(mut definition: Definition, rng: &mut Rng) -> Result<(), String> {
    let database = |name: &str| {
        let copies = 1 + rng.below(3) as u32;
        let database = Database { path: format!("{name}.db"), copies, keep: Span(rng.below(3)) };
        (name.parse().expect("a valid name"), database)
    };
    definition.database = ["a", "z"].map(database).into();
    definition.files = vec!["uploads".into()];
    definition.add_archive();
    let order: Vec<&str> = definition.copy_order().map(|name| name.as_str()).collect();
    check_equal(
        "files are copied after the rows that refer to them",
        &order[..],
        &["a", "z", ARCHIVE],
    )?;
    let archive = &definition.database[definition.archive().ok_or("`files` have an archive")?];
    let mut all = definition.database.values();
    let safer = all.find(|it| it.copies > archive.copies || it.keep > archive.keep);
    check_equal("no database has more copies or a longer history than the files", safer, None)
}
