//! What an application has by default: a token for its own data, and on a root node a user of its own.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use serde_json::json;

use super::Shop;
use crate::http::request;
use crate::process::TestNode;

const PROGRAM: &str = r#"echo "$QUORATE_URL $QUORATE_ACCESS_TOKEN $QUORATE_NAME:$QUORATE_TOKEN" > "$NOTES"; exec sleep 999"#;

#[tokio::test]
async fn a_confined_application_uses_only_its_own_keys_locks_and_events() {
    let (mut node, shop) = (TestNode::new(), Shop::new());
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["cluster", "init"]).ok();
    node.run(&["store", "create", "more"]).ok();
    node.run(&["store", "create", "granted"]).ok();
    let settings = "ttl = '1m'\n[confine]\ncall = ['billing']\nkeys = ['flags/']\n\
                    stores = ['granted']\npublish = ['mail.*']";
    node.run(&["app", "apply", &shop.file(PROGRAM, settings)]).ok();
    let notes = || fs::read_to_string(shop.notes()).unwrap_or_default();
    node.until_shop("it runs", |_| notes().ends_with('\n')).await;
    let notes = notes();
    let [url, token, fence] = notes.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{notes}")
    };
    let (address, header) =
        (url.trim_start_matches("http://"), format!("Authorization: Bearer {token}"));
    let send = |method, path: &str, body| {
        request(address, method, &format!("/v1/{path}"), &[&header], body)
    };
    node.run(&["put", "shops/secret", "1"]).ok();
    let lease = send("POST", "registry/leases", r#"{"ttl_ms":60000}"#).json()["lease"].clone();
    let others = request(address, "POST", "/v1/registry/leases", &[], r#"{"ttl_ms":60000}"#).json()
        ["lease"]
        .clone();
    let campaign = format!(r#"{{"lease":{lease}}}"#);
    for (method, path, expected) in [
        ("PUT", "stores/main/keys/shop/a", 200),
        ("PUT", "stores/more/keys/shop/a", 200),
        ("PUT", &format!("registry/keys/shop/a?fence={fence}"), 200),
        ("POST", "registry/names/shop/job", 200),
        ("POST", "events/shop.sold", 200),
        ("PUT", "registry/keys/flags/a", 200),
        ("PUT", "stores/granted/keys/a", 200),
        ("POST", "events/mail.send", 200),
        ("GET", "call/billing/", 404),
        ("DELETE", &format!("registry/leases/{others}"), 404),
        ("GET", "stores/main/keys/shops/secret", 403),
        ("PUT", "stores/more/keys/a", 403),
        ("DELETE", "registry/keys/.quorate/app/shop", 403),
        ("POST", "registry/names/job", 403),
        ("POST", "events/billing.paid", 403),
        ("POST", "events/shop.sold?app=billing", 403),
        ("GET", "events?subject=*.paid", 403),
        ("GET", "call/search/", 403),
        ("GET", "apps", 403),
        ("POST", "apps/shop/stop", 403),
    ] {
        assert_eq!(
            send(method, path, if method.starts_with('P') { &campaign } else { "" }).status,
            expected,
            "{method} {path}"
        );
    }
    let listed = send("GET", "stores/main/keys", "").json().to_string();
    assert!(listed.contains("shop/a") && !listed.contains("secret"), "{listed}");
    node.run(&["app", "remove", "shop"]).ok();
    assert_eq!(send("GET", "stores/main/keys/shop/a", "").status, 401);
}

/// Starts a node with the default choice of users.
fn start_with_own_users(node: &mut TestNode) {
    node.start_as(|mut up| {
        up.env_remove("QUORATE_NO_APP_USERS").args(["--http", "127.0.0.1:0"]);
        up
    });
}

/// Runs `script`, from a file in a private directory, as the application `name`. Returns the first line
/// of its output that follows `mark`.
async fn output_of(node: &TestNode, name: &str, mark: &str, script: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let [program, definition] = ["run.sh", "app.toml"].map(|it| home.path().join(it));
    fs::write(&program, format!("echo \"{mark} $({script})\"; exec sleep 999")).unwrap();
    fs::set_permissions(&program, Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(home.path(), Permissions::from_mode(0o700)).unwrap();
    let run = json!(["sh", program]);
    let text = format!("name = '{name}'\nrun = {run}\nttl = '1m'\nfiles = ['data']");
    fs::write(&definition, text).unwrap();
    node.run(&["app", "apply", definition.to_str().unwrap()]).ok();

    let found = || {
        let log = node.run(&["app", "logs", name]).out;
        Some(log.split_once(&format!("{mark} "))?.1.lines().next()?.to_owned())
    };
    node.until("the script has run", |_| found().is_some()).await;
    found().unwrap()
}

#[tokio::test]
async fn an_application_has_only_its_own_files_and_keys() {
    if !quorate_platform::users::can_mount() {
        return crate::not_run::needs("root, for the applications' own users");
    }
    let mut node = TestNode::new();
    start_with_own_users(&mut node);
    node.run(&["cluster", "init"]).ok();
    let put = r#"curl -so /dev/null -w '%{http_code}' -X PUT -d 1 \
        -H "Authorization: Bearer $QUORATE_ACCESS_TOKEN" "$QUORATE_URL/v1/stores/main/keys/shop/a""#;

    let writes = r#"touch "$HOME/a" "$QUORATE_FILES_1/a" && printf '%s ' "$(id -un)""#;
    let shop = output_of(&node, "shop", "shop:", &format!("{writes}; {put}")).await;
    let (user, status) = shop.split_once(' ').unwrap();
    assert!(user.starts_with("quorate-app-") && status == "200", "{shop}");

    let foreign = ["apps/shop/files/data/a", "owner.token", "http.headers", "identity.key"];
    assert!(foreign.iter().all(|it| node.data.join(it).exists()));
    let reads = foreign.map(|it| format!("test -r \"$QUORATE_DATA/{it}\" && printf '{it} ';"));
    let script = format!("{writes}; {} {put}", reads.concat());
    let mail = output_of(&node, "mail", "mail:", &script).await;
    let (other, rest) = mail.split_once(' ').unwrap();
    assert!(other.starts_with("quorate-app-") && other != user && rest == "403", "{mail}");
    assert_eq!(fs::metadata(&node.data).unwrap().mode() & 0o777, 0o700);

    // Their own modes close them too, as they must at an absolute path.
    for path in ["apps/shop/files/data", "apps/shop/files/data/a"] {
        assert_eq!(fs::metadata(node.data.join(path)).unwrap().mode() & 0o007, 0, "{path}");
    }
}

#[tokio::test]
async fn an_application_that_has_run_as_root_keeps_that_user() {
    if !quorate_platform::users::can_mount() {
        return crate::not_run::needs("root, for the applications' own users");
    }
    // This stores a definition without `user`, as 0.3.0 did.
    let mut node = TestNode::up();
    node.run(&["cluster", "init"]).ok();
    assert_eq!(output_of(&node, "shop", "before:", "id -u").await, "0");

    node.terminate();
    start_with_own_users(&mut node);
    assert_eq!(output_of(&node, "shop", "after:", "id -u").await, "0");
    assert_ne!(output_of(&node, "mail", "new:", "id -u").await, "0");
}

#[tokio::test]
async fn a_deploy_is_refused_where_its_user_cannot_write_the_database() {
    if !quorate_platform::users::can_mount() {
        return crate::not_run::needs("root, for the applications' own users");
    }
    let mut node = TestNode::new();
    start_with_own_users(&mut node);
    node.run(&["cluster", "init"]).ok();

    let home = tempfile::tempdir().unwrap();
    let [database, definition] = ["main.db", "app.toml"].map(|it| home.path().join(it));
    let text =
        format!("name = 'shop'\nrun = ['sleep', '999']\ndatabase.main.path = {}", json!(database));
    fs::write(&definition, text).unwrap();

    let refusal = node.run(&["deploy", definition.to_str().unwrap()]).err;
    assert!(refusal.contains("cannot write to the directory of its database"), "{refusal}");
    assert!(!database.exists());
}
