use super::*;
use crate::record::{Key, encode};

fn version(program: &str, more: &str) -> Definition {
    let text = format!(r#"{{"name":"web","mode":"pool","count":3,"run":["{program}"]{more}}}"#);
    serde_json::from_str(&text).unwrap()
}

const CANARY: &str = r#","update":{"strategy":"canary"}"#;

/// Applies each definition in turn to a running `v1`.
fn history(definitions: &[Definition]) -> Result<(App, Update), ValidationError> {
    let definition = version("v1", "");
    let mut records = (App { definition, build: 1, stopped: false, moved: None, zone: None }, None);
    for (revision, definition) in (2..).zip(definitions) {
        records = apply((&records.0, records.1.as_ref()), definition, revision)?;
    }
    Ok((records.0, records.1.unwrap()))
}

#[test]
fn a_rollback_skips_versions_that_never_passed_their_trial() {
    let target = |policy| {
        let (app, update) = history(&[version("v2", policy), version("v3", policy)]).unwrap();
        roll_back(&app, &update, 9, String::new()).0.definition
    };
    assert_eq!([target(CANARY), target("")], [version("v1", ""), version("v2", "")]);
}

#[test]
fn an_operator_can_scale_promote_or_abort_a_trial() {
    let then =
        |next| history(&[version("v2", CANARY), next]).map(|(app, it)| (app.build, it.phase));
    assert_eq!(then(Definition { count: Some(5), ..version("v2", CANARY) }), Ok((2, Phase::Trial)));
    assert_eq!(then(version("v2", "")), Ok((2, Phase::Complete)));
    assert_eq!(then(version("v1", CANARY)), Ok((3, Phase::Aborted)));
    assert!(then(Definition { mode: Mode::Ring, ..version("v3", CANARY) }).is_err());
}

#[test]
fn a_definition_from_an_earlier_version_of_quorate_ends_the_trial() {
    let ((mut app, update), mut view) =
        (history(&[version("v2", CANARY)]).unwrap(), View::default());
    let name = app.definition.name.clone();
    view.take(Key::Update(name.clone()).text().as_bytes(), Some(&encode(&update)));
    view.take(Key::App(name.clone()).text().as_bytes(), Some(&encode(&app)));
    assert!(Trial::of(&view, &name).is_some());
    app.definition = version("v3", "");
    view.take(Key::App(name.clone()).text().as_bytes(), Some(&encode(&app)));
    assert_eq!(view.update(&name), None);
}

#[test]
fn invalid_policies_are_rejected_with_a_reason() {
    for (policy, why) in [
        (r#""strategy":"canary","canaries":3"#, "1 to 2"),
        (r#""strategy":"canary","canaries":0"#, "1 to 2"),
        (r#""canaries":1"#, "applies only"),
        (r#""observe":"9s""#, "between 10s and 24h"),
    ] {
        let ValidationError(text) =
            version("v", &format!(r#","update":{{{policy}}}"#)).check().unwrap_err();
        assert!(text.contains(why), "{text}");
    }
}
