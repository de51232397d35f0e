//! What a start does with a replicated directory, and which entries `exclude` leaves out.

use quorate_core::replication::files::patterns::excludes;
use quorate_core::replication::files::startup::{Action, Disposal, Situation, dispose, is_damaged};
use quorate_core::replication::files::{Contents, Entry};
use quorate_sim::{Rng, ensure, require};

use super::Mark;

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    check_directory(rng)?;
    check_file(rng)?;
    check_exclusion(rng)
}

fn check_directory(rng: &mut Rng) -> Result<(), String> {
    let it = Situation {
        is_archived: rng.one_in(2),
        awaits_other_node: rng.one_in(2),
        continues_archive: rng.one_in(2),
        is_empty: rng.one_in(2),
    };
    let (promise, expected) = match it.is_archived {
        true if it.is_empty => ("an unmounted volume never empties the archive", Action::Extract),
        true if it.continues_archive => {
            ("changes to a stopped program's files count", Action::Import)
        }
        true => ("an old directory never replaces acknowledged files", Action::Extract),
        false if it.is_empty && it.awaits_other_node => {
            ("a program does not start without the files that another node has", Action::Refuse)
        }
        false => ("the first start keeps the existing files", Action::Import),
    };
    require(promise, &expected, &it.decide())?;
    let is_own = rng.one_in(2);
    let is_safe = is_own && !it.awaits_other_node && expected == Action::Extract;
    let promise = "a standby overwrites only its own outdated directory";
    ensure(
        is_safe || !it.extracts_on_standby(is_own),
        promise,
        "no extraction",
        format_args!("one, in {it:?}"),
    )
}

fn check_file(rng: &mut Rng) -> Result<(), String> {
    let version = |number| Contents::File(vec![[number; 32]]);
    let versions = [None, Some(version(0)), Some(version(1)), Some(version(2))];
    let archived = rng.any(&versions);
    let remembered = rng.any(&versions);
    let (promise, expected) = match Some(version(0)) {
        local if local == archived => ("a current file stays", Disposal::Keep),
        local if local == remembered => ("a replaced file does not return", Disposal::Delete),
        _ => ("a file that the archive never had is not deleted", Disposal::Quarantine),
    };
    require(promise, &expected, &dispose(&version(0), archived.as_ref(), remembered.as_ref()))?;

    let archived = Entry { contents: version(0), ..Entry::default() };
    let mut local = Entry { contents: version(1), ..Entry::default() };
    let cause = rng.any(&["damaged", "damaged", "edited", "replaced", "untouched"]);
    match cause {
        "edited" => local.modified_ns = rng.any(&[-1, 1]),
        "replaced" => local.stamp.file.1 += 1,
        "untouched" => local.contents = version(0),
        _ => local.stamp.length += rng.below(2),
    }
    let is_right = is_damaged(&local, &archived) == (cause == "damaged");
    ensure(is_right, "only a change without a write is damage", cause, "the opposite verdict")
}

/// Matches by backtracking.
fn matches(pattern: &[u8], path: &[u8]) -> bool {
    match (pattern, path) {
        ([], [] | [b'/', ..]) => true,
        ([b'*', rest @ ..], _) if matches(rest, path) => true,
        ([b'*', ..], [first, later @ ..]) => *first != b'/' && matches(pattern, later),
        ([wanted, rest @ ..], [first, later @ ..]) => wanted == first && matches(rest, later),
        _ => false,
    }
}

fn check_exclusion(rng: &mut Rng) -> Result<(), String> {
    let mut path = |letters: &[char]| {
        let depth = 1 + rng.below(2);
        let name = |_| (0..=rng.below(5) >> rng.below(2)).map(|_| rng.any(letters)).collect();
        (0..depth).map(name).collect::<Vec<String>>().join("/")
    };
    let inside = path(&['a', 'b']);
    let mut pattern = path(&['a', 'b', '*']);
    let expected = if pattern.contains('/') || rng.one_in(4) {
        pattern.insert_str(0, rng.any(&["/a/b/", "/a/b/", "/a/a/"]));
        matches(pattern.as_bytes(), format!("/a/b/{inside}").as_bytes())
    } else {
        inside.split('/').any(|name| matches(pattern.as_bytes(), name.as_bytes()))
    };
    ensure(
        excludes(pattern.as_bytes(), b"/a/b", inside.as_bytes()) == expected,
        "`exclude` leaves out exactly what it names",
        format_args!("`{pattern}` {} /a/b/{inside}", if expected { "excludes" } else { "keeps" }),
        "the opposite",
    )
}
