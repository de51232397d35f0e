use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;

use quorate_apps::stack::plan::{Question, TakeOver, Topic};
use serde_json::json;

use super::{draft_at, options};
use crate::delivery::{Due, create_parents, prepare_place};
use crate::shipment::{MANIFEST, Request};
use crate::{Checkout, Earlier, Error, OWN_DIRECTORY, Project};

const SQLITE: &str = "SQLite format 3\0";

/// A project whose service mounts `./app`, and its volume.
struct Site {
    home: tempfile::TempDir,
    checkout: &'static str,
    /// Whether the next deploy is a take-over.
    takes_over: bool,
    earlier: Earlier,
    /// The project and the artifact of each version.
    versions: Vec<(Project, PathBuf)>,
}

fn write(path: PathBuf, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

impl Site {
    fn new(files: &[(&str, &str)]) -> Site {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("volume").join(OWN_DIRECTORY)).unwrap();
        let site = Site {
            home,
            checkout: "laptop",
            takes_over: false,
            earlier: Earlier::default(),
            versions: Vec::new(),
        };
        files.iter().for_each(|(name, text)| write(site.own(name), text));
        site
    }

    fn own(&self, name: &str) -> PathBuf {
        self.home.path().join(self.checkout).join("app").join(name)
    }

    fn live(&self, name: &str) -> PathBuf {
        self.home.path().join("volume/project/app").join(name)
    }

    fn read<const N: usize>(&self, names: [&str; N]) -> [String; N] {
        names.map(|it| fs::read_to_string(self.live(it)).unwrap_or_else(|_| "none".into()))
    }

    fn deploy(&mut self, given: &[(&str, &str)]) -> Result<(), Vec<Question>> {
        let directory = self.home.path().join(self.checkout);
        let mount = json!({ "type": "bind", "source": directory.join("app"), "target": "/app" });
        let model = json!({ "services": { "web": { "image": "a", "volumes": [mount] } } });
        let mut draft =
            draft_at(directory.to_str().unwrap(), model, given, self.earlier.definition.as_ref())
                .unwrap();
        draft.project.is_taken_over = std::mem::take(&mut self.takes_over);
        let ignored = &fs::read_to_string(directory.join(".quorateignore")).unwrap_or_default();
        let checkout = &Checkout::new(directory.clone());
        let request = Request { checkout, ignored, given: &options(given), earlier: &self.earlier };
        let shipment = match draft.select_files(request) {
            Err(Error::Questions(all)) => return Err(all),
            selected => selected.unwrap(),
        };

        let artifact = tempfile::tempdir_in(self.home.path()).unwrap().keep();
        write(artifact.join(MANIFEST), str::from_utf8(&shipment.manifest).unwrap());
        for place in shipment.parts.iter().map(|(_, it)| it).chain(&shipment.entries) {
            let source = directory.join(place.strip_prefix("project/").unwrap());
            match source.is_dir() {
                true => fs::create_dir_all(artifact.join(place)).unwrap(),
                false => write(artifact.join(place), &fs::read_to_string(source).unwrap()),
            }
        }
        self.start(&draft.project, &artifact, true)?;
        self.versions.push((draft.project, artifact));
        self.earlier =
            Earlier { definition: Some(draft.definition), has_worked: true, ..Earlier::default() };
        Ok(())
    }

    fn start(
        &self,
        project: &Project,
        artifact: &std::path::Path,
        is_deploy: bool,
    ) -> Result<(), Vec<Question>> {
        let volume = self.home.path().join("volume");
        let Some(due) = Due::find(project, Some(artifact), &volume, is_deploy).unwrap() else {
            return Ok(());
        };
        let (_, questions) = due.compare().unwrap();
        if is_deploy && !questions.is_empty() {
            return Err(questions);
        }
        due.perform(BTreeMap::new()).unwrap();
        Ok(())
    }

    fn roll_back(&self, version: usize) {
        let (project, artifact) = &self.versions[version];
        self.start(project, artifact, false).unwrap();
    }

    fn git(&self, words: &[&str]) {
        let mut git = Command::new("git");
        git.args([
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.com",
            "-c",
            "commit.gpgSign=false",
        ]);
        let done =
            git.args(words).current_dir(self.home.path().join(self.checkout)).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    }

    fn commit(&self, paths: &[&str]) {
        self.git(&["init"]);
        self.git(&[&["add"], paths].concat());
        self.git(&["commit", "--message", "Change the site"]);
    }

    fn switch_to_clone(&mut self) {
        self.git(&["clone", ".", "../clone"]);
        self.checkout = "clone";
    }

    fn question(&mut self, given: &[(&str, &str)]) -> (Topic, String) {
        let question = self.deploy(given).unwrap_err().remove(0);
        (question.topic, question.subjects.join(" "))
    }
}

#[test]
fn each_file_follows_whoever_has_changed_it() {
    let mut site = Site::new(&[("code", "1"), ("settings", "1"), ("old/a", "1"), ("old/b", "1")]);
    site.deploy(&[]).unwrap();
    ["settings", "old/b", "upload"].iter().for_each(|it| write(site.live(it), "theirs"));
    write(site.own("code"), &"2".repeat(17 << 20));
    fs::remove_dir_all(site.own("old")).unwrap();
    site.deploy(&[]).unwrap();
    assert_eq!(site.live("code").metadata().unwrap().len(), 17 << 20);
    assert_eq!(
        site.read(["settings", "old/a", "old/b", "upload"]),
        ["theirs", "none", "theirs", "theirs"]
    );
}

#[test]
fn a_services_file_is_replaced_only_by_an_answer_and_returns_with_a_rollback() {
    let mut site = Site::new(&[("settings", "1")]);
    site.deploy(&[]).unwrap();
    write(site.live("settings"), "theirs");
    ["settings", "new"].iter().for_each(|it| write(site.own(it), "2"));
    assert_eq!(site.question(&[]), (Topic::ChangedFile, "./app/settings".into()));
    site.deploy(&[("overwrite", "./app")]).unwrap();
    assert_eq!(
        site.read(["settings", "new", "../../replaced/2/project/app/settings"]),
        ["2", "2", "theirs"]
    );
    site.roll_back(0);
    assert_eq!(site.read(["settings", "new"]), ["theirs", "none"]);
}

#[test]
fn an_ignored_path_is_never_touched() {
    let mut site = Site::new(&[("changed", "seed"), ("same", "seed"), ("code", "1")]);
    site.deploy(&[("overwrite", "./app")]).unwrap();
    write(site.live("changed"), "orders");
    write(site.own("../.quorateignore"), "/app/changed\nsame\n");
    fs::remove_file(site.own("same")).unwrap();
    ["changed", "code"].iter().for_each(|it| write(site.own(it), "2"));
    site.deploy(&[]).unwrap();
    assert_eq!(site.read(["changed", "same", "code"]), ["orders", "seed", "2"]);
    site.roll_back(0);
    assert_eq!(site.read(["changed", "same", "code"]), ["orders", "seed", "1"]);
}

#[test]
fn another_directory_cannot_tell_that_a_file_was_deleted() {
    let mut site = Site::new(&[("code", "1"), ("photo", "1")]);
    site.deploy(&[]).unwrap();
    site.checkout = "copy";
    write(site.own("code"), "2");
    assert_eq!(site.question(&[]), (Topic::MissingFile, "./app/photo".into()));
    site.deploy(&[("keep", "./app/photo")]).unwrap();
    site.deploy(&[]).unwrap();
    assert_eq!(site.read(["code", "photo"]), ["2", "1"]);
}

#[test]
fn a_database_is_uploaded_only_by_name_once_and_whole() {
    let mut site = Site::new(&[("shop.db", SQLITE), ("pg/PG_VERSION", "17"), ("code", "1")]);
    assert_eq!(
        site.question(&[("overwrite", "./app")]),
        (Topic::Database, "./app/pg ./app/shop.db".into())
    );
    site.deploy(&[("overwrite", "./app/shop.db"), ("keep", "./app/pg")]).unwrap();
    write(site.live("shop.db-wal"), "orders");
    site.deploy(&[("overwrite", "./app/shop.db")]).unwrap();
    site.roll_back(0);
    assert_eq!(site.read(["shop.db", "shop.db-wal", "pg/PG_VERSION"]), [SQLITE, "orders", "none"]);

    let changed = format!("{SQLITE}laptop");
    write(site.own("shop.db"), &changed);
    assert_eq!(site.question(&[]), (Topic::Database, "./app/shop.db".into()));
    site.deploy(&[("overwrite", "./app/shop.db")]).unwrap();
    assert_eq!(site.read(["shop.db", "shop.db-wal"]), [&changed, "none"]);

    // That deploy fails, after its service has opened the database.
    write(site.live("shop.db-shm"), "index");
    site.roll_back(1);
    assert_eq!(site.read(["shop.db", "shop.db-wal", "shop.db-shm"]), [SQLITE, "orders", "none"]);
}

#[test]
fn a_take_over_leaves_everything_to_the_services() {
    let mut site = Site::new(&[]);
    write(site.own("code"), "1");
    site.deploy(&[("keep", "./app")]).unwrap();
    for (name, text) in [("code", "1"), ("shop.db", SQLITE), ("photo", "1")] {
        write(site.own(name), text);
        write(site.live(name), "later");
    }
    let checkout = Checkout::without_repository(site.home.path().join("laptop")).id();
    let plan = site.earlier.definition.as_mut().and_then(|it| it.stack.as_mut()?.plan.as_mut());
    plan.unwrap().take_over = Some(TakeOver { checkout, at_ms: u64::MAX - 1 });
    site.deploy(&[("keep", "")]).unwrap();
    assert_eq!(site.read(["code", "shop.db", "photo"]), ["later"; 3]);

    site.checkout = "clone";
    write(site.own("code"), "2");
    site.deploy(&[("overwrite", "./app")]).unwrap();
    assert_eq!(site.read(["code", "shop.db", "photo"]), ["2", "later", "later"]);
}

#[test]
fn modes_arrive_and_follow_the_user() {
    let mut site = Site::new(&[("key", "1"), ("cache/.gitkeep", ""), ("run", "1")]);
    let chmod =
        |path: PathBuf, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    [("key", 0o600), ("cache", 0o1777), ("run", 0o644)]
        .iter()
        .for_each(|(it, mode)| chmod(site.own(it), *mode));
    site.deploy(&[]).unwrap();
    chmod(site.own("run"), 0o750);
    chmod(site.live("key"), 0o400);
    site.deploy(&[]).unwrap();
    let mode = |name| site.live(name).metadata().unwrap().mode() & 0o7777;
    assert_eq!(["key", "cache", "run"].map(mode), [0o400, 0o1777, 0o750]);
}

#[test]
fn a_clone_undoes_nothing_that_was_not_committed() {
    let mut site = Site::new(&[("run", "1"), ("settings", "example"), ("cache/.gitkeep", "")]);
    site.commit(&["."]);
    ["settings", "key"].iter().for_each(|it| write(site.own(it), "production"));
    for (name, mode) in [("run", 0o600), ("cache", 0o777)] {
        fs::set_permissions(site.own(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    site.deploy(&[]).unwrap();

    site.switch_to_clone();
    ["run", "key"].iter().for_each(|it| write(site.own(it), "2"));
    assert_eq!(site.question(&[]), (Topic::OtherCheckout, "./app/key ./app/settings".into()));
    site.deploy(&[("keep", "./app/key"), ("overwrite", "./app/settings")]).unwrap();
    assert_eq!(site.read(["run", "key", "settings"]), ["2", "production", "example"]);
    let mode = |site: &Site, name| site.live(name).metadata().unwrap().mode() & 0o7777;
    assert_eq!([mode(&site, "run"), mode(&site, "cache")], [0o600, 0o777]);

    site.checkout = "laptop";
    fs::set_permissions(site.own("cache"), fs::Permissions::from_mode(0o755)).unwrap();
    site.deploy(&[("keep", "./app/run")]).unwrap();
    assert_eq!(mode(&site, "cache"), 0o755);
}

#[test]
fn an_upload_that_git_ignores_outlasts_a_clean_and_a_clone_at_the_same_path() {
    let mut site = Site::new(&[("code", "1"), ("receipt", "only copy")]);
    site.commit(&["app/code"]);
    site.deploy(&[]).unwrap();
    site.git(&["clean", "--force"]);
    write(site.own("code"), "2");
    assert_eq!(site.question(&[]), (Topic::MissingFile, "./app/receipt".into()));

    site.commit(&["."]);
    site.git(&["clone", ".", "../clone"]);
    let [own, old, clone] = ["laptop", "old", "clone"].map(|it| site.home.path().join(it));
    fs::rename(&own, old).and_then(|()| fs::rename(clone, &own)).unwrap();
    site.deploy(&[]).unwrap();
    assert_eq!(site.read(["code", "receipt"]), ["2", "only copy"]);
}

#[test]
fn a_committed_file_follows_the_repository_after_a_take_over() {
    let files = [("code", "1"), ("console", "1"), ("state", "1")];
    let mut site = Site::new(&files);
    site.commit(&["."]);
    files.iter().for_each(|(name, text)| write(site.live(name), text));
    write(site.own("state"), "the original's");
    write(site.live("state"), "its last");
    site.takes_over = true;
    site.deploy(&[]).unwrap();

    let checkout = Checkout::new(site.home.path().join("laptop")).id();
    let plan = site.earlier.definition.as_mut().and_then(|it| it.stack.as_mut()?.plan.as_mut());
    plan.unwrap().take_over = Some(TakeOver { checkout, at_ms: u64::MAX - 1 });
    fs::remove_file(site.own("console")).unwrap();
    write(site.own("code"), "2");
    site.commit(&["app/code", "app/console"]);
    site.deploy(&[]).unwrap();
    assert_eq!(site.read(["code", "console", "state"]), ["2", "none", "its last"]);
}

#[test]
fn a_place_follows_only_links_that_stay_in_the_volume() {
    let site = Site::new(&[]);
    write(site.live("release/public/page"), "1");
    symlink("release", site.live("current")).unwrap();
    symlink(site.home.path(), site.live("outside")).unwrap();
    let volume = site.home.path().join("volume");
    assert!(prepare_place(&volume, "project/app/current/public").unwrap());
    assert!(!prepare_place(&volume, "project/app/outside").unwrap());
    assert!(site.live("outside").symlink_metadata().is_err());
}

#[test]
fn a_services_link_is_not_followed() {
    let mut site = Site::new(&[("sub/a", "1")]);
    site.deploy(&[]).unwrap();
    let outside = site.home.path().join("outside");
    fs::rename(site.live("sub"), &outside).unwrap();
    symlink(&outside, site.live("sub")).unwrap();
    write(site.own("sub/a"), "2");
    assert_eq!(site.question(&[]), (Topic::ChangedFile, "./app/sub".into()));
    assert!(create_parents(&site.home.path().join("volume"), "project/app/sub/new").is_err());
    site.deploy(&[("overwrite", "./app/sub")]).unwrap();
    assert_eq!(site.read(["sub/a", "../../../outside/a"]), ["2", "1"]);
}

#[test]
fn the_project_and_the_record_of_the_earlier_release_are_continued() {
    let mut site = Site::new(&[("code", "2"), ("settings", "1")]);
    [("code", "1"), ("settings", "theirs"), ("gone", "1")]
        .iter()
        .for_each(|(it, text)| write(site.live(it), text));
    let one = &blake3::hash(b"1").to_hex()[..32];
    let files = json!({ "": "directory", "code": format!("{one} executable"), "settings": one, "gone": one });
    let name =
        format!("volume/.quorate/delivered-{:.16}", blake3::hash(b"project/app").to_hex().as_str());
    write(
        site.home.path().join(name),
        &json!({ "artifact": "old", "versions": [files] }).to_string(),
    );

    let beside = json!({ "path": "./app", "is_writable": true, "shipped": { "owner": [7, 7], "mode": 0o755 } });
    let old = json!({ "model": {}, "places": { "project/app": { "beside": beside } }, "sealed": {}, "excluded": [], "withheld": {} });
    let encoded =
        [vec![1], lz4_flex::block::compress_prepend_size(old.to_string().as_bytes())].concat();
    let project = Project::decode(&encoded).unwrap();
    let due = Due::find(&project, Some("/old".as_ref()), &site.home.path().join("volume"), false);
    assert!(due.unwrap().is_none() && project.variables().is_none());

    assert_eq!(site.question(&[]), (Topic::MissingFile, "./app/gone".into()));
    site.deploy(&[("keep", "./app/gone")]).unwrap();
    assert_eq!(site.read(["code", "settings", "gone"]), ["2", "theirs", "1"]);
}
