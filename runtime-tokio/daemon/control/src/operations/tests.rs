use std::collections::BTreeSet;

use super::*;

fn request(line: &str) -> Request {
    parse(line.as_bytes()).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
fn no_two_operations_share_a_name_a_command_or_a_route() {
    let (mut names, mut paths, mut routes) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for operation in all() {
        assert!(names.insert((operation.family, operation.name)), "{}", operation.name);
        for command in operation.commands {
            assert!(paths.insert(command.path), "{}", command.path);
        }
        for route in operation.all_routes() {
            assert!(routes.insert((route.method, route.path)), "{}", route.path);
        }
    }
}

#[test]
fn errors_name_the_problem() {
    for (line, why) in [
        (r#"{"request":"explode"}"#, "unknown variant `explode`"),
        (r#"{"request":"token","ask":"explode"}"#, "unknown variant `explode`"),
        (r#"{"key":"k"}"#, "missing field `request`"),
        (r#"{"request":"get"}"#, "missing field `key`"),
        (r#"{"request":"get","key":"k","kee":1}"#, "unknown field `kee`"),
        (r#"["get"]"#, "expected a map"),
    ] {
        let error = parse(line.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(why), "{line}: {error}");
    }
}

#[test]
fn the_audit_log_has_no_tickets_or_tokens() {
    let subject = |line: &str| request(line).properties().audit.unwrap().subject;
    let mirror = |mirror: &str| {
        subject(&format!(
            r#"{{"request":"mirror","ask":{{"use":{{"mirror":"{mirror}","priority":0}}}}}}"#
        ))
    };
    assert_eq!(subject(r#"{"request":"join","ticket":"quorate1secret"}"#), "");
    let revoke = r#"{"request":"token","ask":{"revoke":{"id":"qrt_1a2b3c4d_secret"}}}"#;
    assert_eq!(subject(revoke), "1a2b3c4d");
    assert_eq!(mirror("quorate-mirror1secret"), "");
    assert_eq!(mirror("27aa@m.example:4470"), "27aa");
    assert_eq!(request(r#"{"request":"status"}"#).properties().audit, None);
}

#[tokio::test]
async fn raw_bytes_follow_the_request_that_announces_them() {
    let mut sent = &b"{\"request\":\"import_page\",\"bytes\":3}\n\0\n{"[..];
    let request = crate::lines::read_on(&mut sent, &mut Vec::new(), parse).await.unwrap().unwrap();
    let mut request = crate::lines::with_payload(request, &mut sent).await.unwrap();

    let mut written = Vec::new();
    request.append_to(&mut written);
    assert_eq!(written, b"{\"request\":\"import_page\",\"bytes\":3}\n\0\n{");
}
