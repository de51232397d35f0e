use alloc::format;
use alloc::string::ToString;
use alloc::vec;

use super::*;

fn shop() -> Definition {
    Definition::new("shop".parse().unwrap(), vec!["/opt/shop".into()])
}

fn refused(change: impl FnOnce(&mut Definition)) -> String {
    let mut definition = shop();
    change(&mut definition);
    definition.check().unwrap_err().to_string()
}

#[test]
fn a_definition_round_trips_through_json() {
    let mut definition = shop();
    definition.place.need = vec!["disk=ssd".parse().unwrap()];
    definition.after = vec!["db".parse().unwrap()];
    assert_eq!(definition.check(), Ok(()));
    let text = serde_json::to_string(&definition).unwrap();
    assert_eq!(serde_json::from_str::<Definition>(&text).unwrap(), definition, "{text}");
    let later = text.replacen('{', r#"{"colour":"red","#, 1);
    assert!(
        serde_json::from_str::<Definition>(&later).is_err(),
        "a key from a newer version is rejected"
    );
}

#[test]
fn invalid_definitions_are_rejected_with_a_reason() {
    assert!(refused(|it| it.run.clear()).contains("`run`"));
    assert!(refused(|it| it.run[0] = "bin/shop".into()).contains("absolute path"));
    assert!(refused(|it| it.run.push("a\0".into())).contains("zero byte"));
    assert!(refused(|it| it.count = Some(2)).contains("pool"));
    assert!(refused(|it| it.ttl = Span(10)).contains("between 1s and 5m"));
    assert!(refused(|it| it.after = vec![it.name.clone()]).contains("not this one"));
    let token = ("QUORATE_TOKEN".into(), "7".into());
    assert!(refused(|it| it.env = BTreeMap::from([token])).contains("reserved"));
    let pool = |count| {
        refused(move |it| {
            it.mode = Mode::Pool;
            it.count = Some(count);
        })
    };
    assert!(pool(0).contains("1 to 256") && pool(257).contains("1 to 256"));
    assert!(refused(|it| it.partitions = Some(8)).contains("for a ring"));
    let ring =
        |partitions| refused(move |it| (it.mode, it.partitions) = (Mode::Ring, Some(partitions)));
    assert!(ring(0).contains("1 to 1024") && ring(1_025).contains("1 to 1024"));
}

#[test]
fn one_address_is_written_as_such_and_more_as_a_list() {
    let text =
        |address: &str| format!(r#"{{"name":"shop","run":["/bin/shop"],"address":{address}}}"#);
    let one = r#"{"ip":"10.0.0.1/32","interface":"eth0"}"#;
    for address in [one, &format!("[{one},{one}]")] {
        let read: Definition = serde_json::from_str(&text(address)).unwrap();
        assert_eq!(read.way().last().unwrap().step, Step::Address);
        assert!(serde_json::to_string(&read).unwrap().contains(address));
    }
    let wrong = serde_json::from_str::<Definition>(&text("7")).unwrap_err().to_string();
    assert!(wrong.contains("interface = "), "{wrong}");
}

#[test]
fn only_changes_to_the_program_cause_a_restart() {
    let (old, mut new) = (shop(), shop());
    new.place.avoid = vec!["old".parse().unwrap()];
    assert!(new.runs_like(&old));
    let port = serde_json::from_str::<Service>(r#"{"port":80}"#).unwrap();
    new.service.insert("web".parse().unwrap(), port);
    assert!(new.runs_like(&old) && new.check().is_ok());
    new.env.insert("A".into(), "b".into());
    assert!(!new.runs_like(&old));
}
