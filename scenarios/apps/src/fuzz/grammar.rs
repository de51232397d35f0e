//! Generates definitions from their type, so that every setting occurs, also beside others.
//!
//! Properties: checking a definition never panics. A valid one is read back from the registry
//! unchanged. One that the last release cannot read is not applied while a node runs that release.
//! Applications that were applied share no host name, port or path, and can start in some order.

use std::collections::BTreeMap;

use quorate_core::apps::definition::files::ARCHIVE;
use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::deploy::admission;
use quorate_core::apps::record::{FEATURES, Key, View, encode, features_key};
use quorate_core::apps::values::{Mode, Span};
use quorate_sim::generate::{Path, Vocabulary, generate};
use quorate_sim::{Rng, ensure, violated};
use serde_json::{Value, json};

use super::generators::node;
use super::{Mark, check_equal};

/// The settings of the last release.
const RELEASED: &str = "name mode count partitions partition_data run unit image backend args mounts \
    ports network env dir user confine limits stop_signal ready check health hooks ttl start_within \
    stop_within update place after size database files snapshots max_lag service zones address artifact \
    release stack entrypoint devices secrets secret_files hostname overlap exclude volume sync_replies \
    history http tcp job";

/// Strings of every syntax. A setting with a new syntax fails the run until it has one here.
#[rustfmt::skip]
const WORDS: &[&str] = &[
    "shop", "db", "A_KEY", "", "ä\u{0}\"", "/srv/a", "/srv/a/b", "data.db", "*.tmp", "/a:/b:ro", "80:80", "x.service",
    "0s", "1ms", "5s", "1h", "8760h", "512M", "150%", "SIGQUIT", "started", "notify", "tcp:80", "zone=a", "a.>",
    "http://127.0.0.1:8080/", "s3://bucket/a", "shop.example.org", "10.0.0.1/24", "sat 22:00-06:00", "0 3 * * *",
    "*", "!a", "~/a", "$HOME/a", "a\\", "1000", "host", "release", "A_KEY_FILE", "*.example.org", "Europe/Berlin", "up\n",
    "5/20 1-3 1 * fri-sun", "0 0 31 2 *", "${QUORATE_FILES_1}", "$QUORATE_FILES_1",
    "${QUORATE_NODE}", "0101010101010101010101010101010101010101010101010101010101010101",
];

const NAMES: [&str; 3] = ["shop", "db", "quorate"];

/// Has the backend, and a few other settings.
struct Author {
    backend: &'static str,
    /// Words that recur, so that settings refer to each other or clash.
    favourites: [&'static str; 3],
}

impl Vocabulary for Author {
    fn number(&mut self, _: Path<'_>, rng: &mut Rng) -> u64 {
        rng.any(&[0, 1, 1, 2, 2, 3, 80, 256, 257, 1_024, 1_025, u64::MAX])
    }

    fn text(&mut self, path: Path<'_>, rng: &mut Rng) -> Vec<u8> {
        match path {
            ["name" | "run" | "image"] => b"shop".to_vec(),
            ["mode"] => rng.any(&["singleton", "pool", "ring"]).into(),
            ["after"] => rng.any(&NAMES).into(),
            _ if rng.one_in(2) => rng.any(&self.favourites).into(),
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

/// Adds one generated setting at a time to three applications, and keeps those that are accepted.
pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let backend = rng.any(&["run", "run", "image", "unit", "backend"]);
    let favourites = ["db", rng.any(WORDS), rng.any(WORDS)];
    let mut view = View::default();
    let mut files = NAMES.map(|name| json!({ "name": name }));
    for _ in 0..25 {
        let drawn: Definition = generate(rng, &mut Author { backend, favourites })
            .map_err(|why| violated("every setting must be generated", "a word for it", why))?;
        let drawn = json!(drawn);
        for (key, value) in drawn.as_object().into_iter().flatten().filter(|it| it.0 != "name") {
            for file in files.iter_mut().filter(|it| it[key] != *value) {
                let mut edited = file.clone();
                edited[backend] = drawn[backend].clone();
                edited[key] = value.clone();
                if rng.one_in(8) {
                    let mut long = edited.clone();
                    lengthen(&mut long[key], rng);
                    apply(&mut view.clone(), &long, rng, mark)?;
                } else if rng.one_in(2) && apply(&mut view, &edited, rng, mark)? {
                    *file = edited;
                }
            }
        }
    }
    Ok(())
}

/// Repeats an entry of some list or table, up to a common limit or just beyond.
fn lengthen(value: &mut Value, rng: &mut Rng) {
    let length = (16 << rng.below(5)) + rng.below(2) as usize;
    match value {
        Value::Array(list) => *list = list.iter().cycle().take(length).cloned().collect(),
        Value::Object(table) if rng.one_in(3) => {
            let names = (0..length).map(|index| format!("a{index}"));
            *table =
                names.filter_map(|name| Some((name, table.values().next()?.clone()))).collect();
        }
        Value::Object(table) => {
            let index = rng.below(table.len().max(1) as u64) as usize;
            table.values_mut().nth(index).into_iter().for_each(|inner| lengthen(inner, rng));
        }
        _ => {}
    }
}

/// Returns whether the file is accepted.
fn apply(view: &mut View, file: &Value, rng: &mut Rng, mark: Mark<'_>) -> Result<bool, String> {
    let Ok(mut definition) = serde_json::from_slice::<Definition>(&encode(file)) else {
        return Ok(false);
    };
    definition.add_archive();
    if definition.check().and_then(|()| admission::check(view, &definition)).is_err() {
        return Ok(false);
    }
    if let Some(before) = view.app(&definition.name).map(|it| &it.definition) {
        check_equal("a ring keeps its partitions", definition.partitions(), before.partitions())?;
        let is_narrowed = before.mode == Mode::Pool && definition.mode == Mode::Singleton;
        ensure(!is_narrowed, "a pool does not become a singleton", "a refusal", "it is applied")?;
    }
    let record = json!({ "build": 1, "definition": definition });
    view.take(Key::App(definition.name.clone()).text().as_bytes(), Some(&encode(&record)));
    let stored = view.app(&definition.name).map(|it| &it.definition);
    check_equal("a definition is read back as it was applied", stored, Some(&definition))?;
    check_neighbours(view)?;
    check_alone(&definition, rng, mark).map(|()| true)
}

fn check_neighbours(view: &View) -> Result<(), String> {
    let mut waiting: Vec<&Definition> = view.apps().map(|(_, app)| &app.definition).collect();
    let mut owners = BTreeMap::new();
    for app in &waiting {
        let hosts = app.http.iter().flat_map(|it| &it.host).map(ToString::to_string);
        let ports = app.tcp.iter().map(|it| format!("port {}", it.listen));
        let paths = app.files.iter().chain(app.database.values().map(|it| &it.path));
        let is_shared = app.place.nodes.is_empty() && app.exclude.is_empty();
        let paths = paths.filter(|it| it.starts_with('/') && is_shared).cloned();
        for claim in hosts.chain(ports).chain(paths) {
            let owner = *owners.entry(claim.clone()).or_insert(&app.name);
            check_equal(&format!("{claim} belongs to one application"), &app.name, owner)?;
        }
    }
    while let Some(at) =
        waiting.iter().position(|app| waiting.iter().all(|it| !app.after.contains(&it.name)))
    {
        waiting.remove(at);
    }
    check_equal("no application waits for itself", waiting.first().map(|it| &it.name), None)
}

fn check_alone(definition: &Definition, rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let text = encode(definition);
    check_archive(definition.clone(), rng)?;
    let mut view = View::default();
    view.take(Key::Up(node(1)).text().as_bytes(), Some(b"{}"));
    view.take(features_key(node(1)).as_bytes(), Some(&encode(&FEATURES)));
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
