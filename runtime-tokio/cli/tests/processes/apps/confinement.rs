//! What a confined application's token permits.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::Shop;
use super::commands::until_reported;
use crate::http::request;
use crate::process::TestNode;

const PROGRAM: &str = r#"echo "$QUORATE_URL $QUORATE_ACCESS_TOKEN $QUORATE_NAME:$QUORATE_TOKEN" > "$NOTES"; exec sleep 999"#;

#[tokio::test]
async fn a_confined_application_uses_only_its_own_keys_locks_and_events() {
    let (mut node, shop) = (TestNode::new(), Shop::new());
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["cluster", "init"]).ok();
    assert!(
        node.run(&["app", "apply", &shop.file(PROGRAM, "confine = {}")])
            .refused(2)
            .contains("`user`")
    );
    fs::set_permissions(shop.home.path(), Permissions::from_mode(0o777)).unwrap();
    let own = fs::metadata(&node.data).unwrap().uid();
    let user = if own == 0 { "nobody".to_owned() } else { own.to_string() };
    node.run(&["store", "create", "more"]).ok();
    let settings = format!("user = '{user}'\nttl = '1m'\nconfine.call = ['billing']");
    node.run(&["app", "apply", &shop.file(PROGRAM, &settings)]).ok();
    if own != 0 {
        return until_reported(&node, "controls the node").await;
    }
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
