//! The OpenAPI document and the router must list exactly the same operations.

use std::collections::BTreeSet;

use crate::http::request;
use crate::process::TestNode;

const METHODS: [&str; 6] = ["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"];

#[test]
fn the_openapi_document_matches_the_router() {
    let mut node = TestNode::new();
    node.start_with(&["--http", "127.0.0.1:0"]);
    node.run(&["put", "x", "1"]).ok();
    node.run(&["name", &node.id, "x"]).ok();
    let http = node.http();
    let document = request(&http, "GET", "/v1/openapi.json", &[], "").json();
    let mut ids = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        let mut at = path.replace("{store}", "main");
        let with_key = !at.contains('{');
        while let Some((before, after)) = at.split_once('{') {
            at = format!("{before}x{}", after.split_once('}').unwrap().1);
        }
        for method in METHODS {
            let operation = &operations[method.to_lowercase()];
            let names = operation["parameters"].as_array().into_iter().flatten();
            let mut names = names.map(|parameter| parameter["name"].as_str().unwrap());
            let by_query = with_key && names.any(|name| name == "key");
            let at = if by_query { format!("{at}?key=x") } else { at.clone() };
            // Use HEAD for endless event streams.
            let endless = &operation["responses"]["200"]["content"]["text/event-stream"];
            let method = if endless.is_null() || method != "GET" { method } else { "HEAD" };
            // Avoid side effects with an ETag that never matches and an empty body.
            let response = request(&http, method, &at, &["If-Match: \"none\""], "");
            let status = response.status;
            if operation.is_null() {
                assert_eq!(status, 405, "{method} {at} is not in the document");
            } else {
                assert!(
                    status != 405 && !response.body.contains("no such endpoint"),
                    "{method} {at} is in the document: {status}"
                );
                let id = operation["operationId"].as_str().unwrap().to_owned();
                assert!(ids.insert(id), "two operations have one name: {operation}");
            }
        }
    }
    assert!(ids.len() > 30, "{ids:?}");
    let slip = request(&http, "GET", "/v1/stores/main/keys?prefx=a", &[], "");
    assert_eq!((slip.status, slip.json()["code"].as_str()), (400, Some("usage")));
    assert_eq!(request(&http, "GET", "/v1/nothing", &[], "").status, 404);
}
