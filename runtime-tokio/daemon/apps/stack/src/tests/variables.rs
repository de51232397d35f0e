use serde_json::{Value as Json, json};

use super::draft;
use crate::{Draft, Error};

/// Returns a project as a deploy with this `.env` and `web.env` would leave it.
fn deployed() -> Draft {
    let written = json!({ "services": {
        "web": {
            "image": "shop:${TAG:-1}",
            "command": "serve --password ${PASSWORD}",
            "environment": ["URL=pg://shop:${PASSWORD}@db", "MODE=fixed", "DEBUG"],
            "ports": ["${PORT}:80"],
        },
    } });
    let model = json!({ "services": { "web": {
        "image": "shop:1",
        "command": ["serve", "--password", "first"],
        "environment": { "URL": "pg://shop:first@db", "MODE": "fixed", "COLOUR": "red" },
    } } });
    let mut draft = draft(model, &[]);
    let templates = &mut draft.project.templates;
    for (file, values) in [
        (".env", json!({ "PASSWORD": "first", "PORT": "81" })),
        ("web.env", json!({ "COLOUR": "red", "MODE": "hidden" })),
    ] {
        templates.variables.files.insert(file.into(), serde_json::from_value(values).unwrap());
    }
    templates.files = vec![".env".into()];
    templates.env_files.insert("web".into(), vec!["web.env".into()]);
    templates.capture(written, &draft.project.model);
    draft
}

fn set(
    draft: &mut Draft,
    name: &str,
    file: Option<&str>,
    value: Option<&str>,
) -> Result<Json, Error> {
    draft.project.set_variable(draft.definition.stack.as_mut().unwrap(), (name, file), value)?;
    Ok(draft.project.model["services"]["web"].clone())
}

#[test]
fn a_new_value_reaches_every_setting_that_uses_it() {
    let mut draft = deployed();
    let web = set(&mut draft, "PASSWORD", None, Some("se$ond")).unwrap();
    assert_eq!(web["command"], json!(["serve", "--password", "se$$ond"]));
    assert_eq!(
        web["environment"],
        json!({ "URL": "pg://shop:se$$ond@db", "MODE": "fixed", "COLOUR": "red" })
    );

    set(&mut draft, "DEBUG", None, Some("1")).unwrap();
    set(&mut draft, "COLOUR", None, None).unwrap();
    let web = set(&mut draft, "SIZE", Some("./web.env"), Some("9")).unwrap();
    assert_eq!(
        web["environment"],
        json!({ "URL": "pg://shop:se$$ond@db", "MODE": "fixed", "DEBUG": "1", "SIZE": "9" })
    );

    set(&mut draft, "TAG", None, Some("2")).unwrap();
    assert_eq!(draft.definition.stack.unwrap().services["web"].image, "shop:2");
}

#[test]
fn a_change_that_needs_a_deploy_or_empties_a_value_is_refused() {
    let refusal =
        |name, file, value| set(&mut deployed(), name, file, value).unwrap_err().to_string();
    assert!(refusal("PORT", None, Some("82")).contains("only a deploy can check"));
    assert!(refusal("PASSWORD", None, None).contains("without a default"));
    assert!(refusal("PASSWROD", None, None).contains("there is no variable"));
    assert!(refusal("SIZE", None, Some("9")).contains("add `--file`"));
    assert!(refusal("A", Some("db.env"), Some("1")).contains(".env, web.env"));
}
