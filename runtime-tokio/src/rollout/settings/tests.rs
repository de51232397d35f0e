use super::*;
use crate::rollout::keys::npub;
use quorate_quorum::nostr::SecretKey;

fn key(n: u8) -> String {
    npub(&SecretKey::from_bytes(&[n; 32]).unwrap().public())
}

fn node(n: u8) -> String {
    NodeId([n; 32]).to_string()
}

/// Returns the lines of a settings file that sets every option, one per line.
fn full_settings() -> Vec<String> {
    let text = format!(
        r#"network = "hqz"
node = "{a}"
follow = ["{one}", "{two}",
  "{three}"]
quorum = 2
carriers = ["store", "relays"]
relays = ["wss://relay.example"]
key = "node.nsec"
check_interval = "5s"
lifetime = "60d"
frozen_after = "7d"

[artifact]
source = "https://dl.example/{{network}}/{{version}}/app-{{hash}}"
place = "/opt/app/app"
max_bytes = 1000
timeout = "1m"

[action]
run = ["./restart", "--now"]
undo = ["systemctl", "restart", "app"]
timeout = "90s"

[installed]
version = "v1.0.0"
hash = "{hash}"

[waves]
clusters = [["{a}", "{b}"], ["{c}"]]
until_percent = [1, 100]
enough_percent = 80
failures_max = 0
at_a_time = 2
soak = "10m"
"#,
        a = node(1),
        b = node(2),
        c = node(3),
        one = key(1),
        two = key(2),
        three = key(3),
        hash = "ab".repeat(32),
    );
    text.lines().map(str::to_owned).collect()
}

fn parsed(text: &str) -> Result<Settings, (usize, String)> {
    let (path, folder) = (Path::new("rollout.toml"), Path::new("/etc/quorate"));
    Settings::parse(text, path, folder)
        .map_err(|ParseError { at, message }| (line_of(text, at), message))
}

#[test]
fn the_size_limit_may_have_a_unit() {
    let text = full_settings().join("\n").replace("max_bytes = 1000", "max_bytes = '1.5GiB'");
    assert_eq!(parsed(&text).unwrap().artifact.max_bytes, 3 << 29);
}

#[test]
fn every_setting_is_parsed() {
    let settings = parsed(&full_settings().join("\n")).unwrap();
    assert_eq!(settings.network, "hqz");
    assert_eq!(settings.node, Some(NodeId([1; 32])));
    assert_eq!((settings.maintainers.threshold(), settings.maintainers.keys().len()), (2, 3));
    assert_eq!((settings.store, &settings.relays[..]), (true, &["wss://relay.example".into()][..]));
    assert_eq!(settings.key.unwrap().path, Path::new("/etc/quorate/node.nsec"));
    assert_eq!(settings.check_every, Duration::from_secs(5));
    assert_eq!(settings.lifetime, Duration::from_secs(60 * 86_400));
    assert_eq!(settings.artifact.place, Some("/opt/app/app".into()));
    assert_eq!(settings.artifact.max_bytes, 1_000);
    assert_eq!(settings.action.run, ["/etc/quorate/./restart", "--now"]);
    assert_eq!(settings.action.undo.unwrap()[0], "systemctl");
    assert_eq!(settings.installed.unwrap().0, Version::parse("1.0.0").unwrap());
    assert_eq!(settings.nodes.values().copied().collect::<Vec<_>>(), [0, 0, 1]);
    let usual = Policy::default();
    let wanted = Policy {
        until_percent: vec![1, 100],
        enough_percent: 80,
        failures_max: 0,
        at_a_time: 2,
        soak_us: 600_000_000,
    };
    assert_ne!(usual, wanted);
    assert_eq!(settings.policy, wanted);
}

#[test]
fn minimal_settings_use_defaults() {
    let text = format!(
        "network = \"hqz\"\nfollow = [\"{}\"]\nquorum = 1\n\
         [artifact]\nsource = \"releases/app\"\n[action]\nrun = [\"true\"]\n",
        key(1)
    );
    let settings = parsed(&text).unwrap();
    assert!(settings.store && settings.relays.is_empty() && settings.nodes.is_empty());
    assert_eq!(settings.artifact.source, Source::Path("/etc/quorate/releases/app".into()));
    assert_eq!(settings.policy, Policy::default());
}

/// Each case gives a line number, an invalid replacement for that line, and the expected error.
#[test]
fn each_invalid_setting_gives_one_error_with_its_line() {
    let twice = format!("follow = [\"{0}\", \"{1}\",\n  \"{0}\"]", key(1), key(2));
    let cluster = |nodes: &[u8]| {
        let nodes: Vec<String> = nodes.iter().map(|n| format!("\"{}\"", node(*n))).collect();
        format!("clusters = [[{}]]", nodes.join(", "))
    };
    for (line, instead, expected) in [
        (1, "network = \"\"", "from 1 to 128 bytes"),
        (1, "network = 7", "invalid type: integer `7`, expected a string"),
        (1, "", "missing field `network`"),
        (2, "node = \"12\"", "`12` is not a node ID"),
        (14, "source = \"https://\"", "is not a supported URL"),
        (15, "place = \"\"", "must be the path of a file"),
        (15, "place = \"/opt/app/\"", "must be the path of a file"),
        (2, "nodes = 3", "unknown field `nodes`"),
        (3, "follow = [\"npub1nonsense\",", "npub1nonsense"),
        (3, "follow = [\"abcd\",", "abcd"),
        (
            5,
            "quorum = 4",
            "the quorum is 4, but must be from 1 to the number of maintainers; `follow` lists 3",
        ),
        (5, "quorum = 0", "the quorum is 0"),
        (5, "quorum = -1", "invalid value: integer `-1`"),
        (5, "quorum = 2 2", ""),
        (6, "carriers = []", "must list at least one transport"),
        (6, "carriers = [\"pigeon\"]", "unknown variant `pigeon`"),
        (7, "relays = []", "`relays` is empty"),
        (7, "relays = [\"http://relay.example\"]", "invalid relay URL `http://relay.example`: "),
        (7, "relays = [\"ws://a.example\", \"ws://a.example\"]", "is listed twice"),
        (9, "check_interval = \"500ms\"", "must be at least 1s"),
        (9, "check_interval = \"5\"", "`5` is not a valid duration"),
        (9, "check_interval = 5", "invalid type: integer `5`, expected a string"),
        (10, "lifetime = \"0d\"", "`0d` is too short"),
        (10, "lifetime = \"36501d\"", "`36501d` is too long"),
        (11, "frozen_after = \"99999999999999999999d\"", "is not a valid duration"),
        (14, "source = \"ftp://a.example/app\"", "a path, or an http"),
        (14, "source = \"app-{arch}\"", "`{arch}` is not a known placeholder"),
        (14, "source = \"app-{version\"", "a `{` without its `}`"),
        (16, "max_bytes = 0", "must be at least 1"),
        (16, "max_bytes = -1", "must be at least 1"),
        (16, "max_bytes = \"lots\"", "`lots` is not a valid size"),
        (20, "run = []", "the program first"),
        (20, "run = \"restart\"", "expected a sequence"),
        (25, "colour = 1", "unknown field `colour`"),
        (25, "version = \"1.0\"", "`1.0` is not a semantic version"),
        (26, "hash = \"abcd\"", "`abcd` is not a SHA-256"),
        (29, &cluster(&[1, 2, 1]), "is listed twice"),
        (29, &cluster(&[2, 3]), "itself is not in any of the clusters"),
        (30, "until_percent = [50]", "end at 100"),
        (30, "until_percent = [50, 40, 100]", "must be increasing"),
        (31, "enough_percent = 101", "at most 100"),
        (33, "at_a_time = 0", "`at_a_time` must be at least 1"),
        (34, "soak = \"10 minutes\"", "`10 minutes` is not a valid duration"),
    ] {
        let mut lines = full_settings();
        lines[line - 1] = instead.to_owned();
        let (found, message) = parsed(&lines.join("\n")).unwrap_err();
        assert!(message.contains(expected), "line {line}: {message}");
        assert!(!message.contains('\n'), "the error should be a single line: {message}");
        let missing = instead.is_empty();
        // If two lines contradict each other, either may be reported.
        let relays = expected.starts_with("`relays`");
        assert!(missing || relays || found == line, "line {found} for {line}: {message}");
    }
    let mut lines = full_settings();
    lines.splice(2..4, twice.lines().map(str::to_owned));
    let (line, message) = parsed(&lines.join("\n")).unwrap_err();
    assert_eq!(line, 4, "{message}");
    assert!(message.contains("twice"), "{message}");
}

#[test]
fn an_error_names_the_file_and_the_line() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("rollout.toml");
    let unreadable = Settings::read(&path).unwrap_err().to_string();
    assert!(unreadable.starts_with(&path.display().to_string()), "{unreadable}");
    fs::write(&path, full_settings().join("\n").replace("quorum = 2", "quorum = 9")).unwrap();
    let wrong = Settings::read(&path).unwrap_err().to_string();
    assert!(wrong.starts_with(&format!("{}:5: quorum: ", path.display())), "{wrong}");
    // A missing key file is not an error until the key is read.
    fs::write(&path, full_settings().join("\n")).unwrap();
    let missing = Settings::read(&path).unwrap().key.unwrap().read().err().unwrap().to_string();
    let line = 1 + full_settings().iter().position(|line| line.starts_with("key = ")).unwrap();
    let (file, key) = (path.display(), temp.path().join("node.nsec"));
    let wanted = format!("{file}:{line}: key: {}: ", key.display());
    assert!(missing.starts_with(&wanted), "{missing}");
}

#[test]
fn a_source_is_filled_in() {
    use quorate_quorum::signal::{Action, Proposal};
    let source =
        Source::parse("https://a.example/{network}/{action}/{version}-{hash}", Path::new("/"));
    let proposal = Proposal {
        action: Action::Upgrade,
        network: "hqz".into(),
        version: Version::parse("v1.2.0-rc.1").unwrap(),
        artifact: Artifact([0xab; 32]),
        genesis: None,
        rollback_of: None,
    };
    let filled = source.unwrap().of(&proposal);
    let hash = "ab".repeat(32);
    assert_eq!(filled, Source::Url(format!("https://a.example/hqz/upgrade/1.2.0-rc.1-{hash}")));
    assert_eq!(filled.as_path(), None);
}
