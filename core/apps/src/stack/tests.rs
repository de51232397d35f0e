use alloc::string::ToString;
use alloc::vec;

use quorate_machine::Time;

use super::health::{Container, Judge, State, Status, Verdict, services};
use super::restart::{Decision, Policy, Restarts};
use super::*;
use crate::definition::Definition;
use crate::record::{App, Key, View, encode};

fn stack(name: &str, web: &str, more: &str) -> Definition {
    let text = format!(
        r#"{{"name":"{name}","volume":{{"stack":{{"path":"/stack"}}}},{more}
            "http":{{"port":80,"host":"{name}.example"}},
            "stack":{{"project":"P","web":"web","services":{{"db":{{"image":"pg"}},"web":{web}}}}}}}"#
    );
    let definition: Definition = serde_json::from_str(&text).unwrap();
    definition
}

fn with(definition: Definition) -> View {
    let mut view = View::default();
    let key = Key::App(definition.name.clone()).text();
    let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
    view.take(key.as_bytes(), Some(&encode(&app)));
    view
}

#[test]
fn stacks_share_inner_ports_but_not_published_ones() {
    let view = with(stack("blog", r#"{"image":"a","ports":["2222/tcp"]}"#, ""));
    let check = |web, more| crate::deploy::admission::check(&view, &stack("wiki", web, more));
    assert_eq!(check(r#"{"image":"a","ports":["2222/udp"]}"#, ""), Ok(()));
    let ValidationError(why) = check(r#"{"image":"a","ports":["2222/tcp"]}"#, "").unwrap_err();
    assert!(why.contains("`blog` already has port 2222/tcp"), "{why}");
    let apart = r#""place":{"apart_from":["blog"]},"#;
    assert_eq!(check(r#"{"image":"a","ports":["2222/tcp"]}"#, apart), Ok(()));
    let listens = format!(r#"{apart}"tcp":[{{"listen":2222,"port":22}}],"#);
    assert!(check(r#"{"image":"a","tcp":[2222]}"#, &listens).is_err());
    let program = r#"{"name":"shop","run":["/a"],"http":{"port":80,"host":"shop.example"}}"#;
    assert_eq!(
        crate::deploy::admission::check(&view, &serde_json::from_str(program).unwrap()),
        Ok(())
    );
}

#[test]
fn commands_name_a_service() {
    let web = r#"{"image":"a"}"#;
    assert_eq!(stack("a", web, r#""release":["db","migrate"],"#).check(), Ok(()));
    let ValidationError(why) = stack("a", web, r#""release":["migrate"],"#).check().unwrap_err();
    assert_eq!(why, "there is no service `migrate`: choose one of `db`, `web`");
    assert!(stack("a", web, r#""env":{"A":"b"},"#).check().is_err());
}

#[test]
fn a_secret_belongs_to_one_stack() {
    let [short, long] = ["a", "a-b"].map(|it| it.parse::<Name>().unwrap());
    let secret = secret_name(&long, 7);
    assert!(is_secret_of(&long, secret.as_str()) && !is_secret_of(&short, secret.as_str()));
}

#[test]
fn restarts_slow_down_until_a_steady_run() {
    let mut restarts = Restarts::default();
    let mut now = Time(0);
    let mut pauses_ms = Vec::new();
    for run_ms in [0, 1, 1, 1, 1, 1, 1, 1, 1, 60_000] {
        now = now.after_ms(run_ms);
        let Decision::StartAt(at) = restarts.on_exited(Policy::Always, 0, now) else { panic!() };
        assert_eq!(restarts.on_exited(Policy::Always, 0, at), Decision::StartAt(at));
        pauses_ms.push(at.since_us(now) / 1_000);
        now = at;
        restarts.on_restarted(now);
    }
    assert_eq!(pauses_ms, [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000, 100]);
    for (restart, is_awaited, code, is_left) in [
        (None, false, 1, false),
        (None, false, 0, true),
        (None, true, 1, true),
        (Some("no"), false, 1, true),
        (Some("on-failure:10"), true, 1, true),
        (Some("on-failure:11"), true, 1, false),
    ] {
        let decision = restarts.on_exited(Policy::of(restart, is_awaited), code, now);
        assert_eq!(decision == Decision::Leave, is_left, "{restart:?} {is_awaited} {code}");
    }
}

fn container(service: &str, state: State, restarts: u32) -> Container {
    let status = Status::new(service.to_string(), state, restarts, 1);
    Container::new(service.to_string(), service.to_string(), status)
}

#[test]
fn a_failover_waits_only_for_the_web_service() {
    let mut judge = Judge::new(Some("web".into()), None);
    let worker = container("worker", State::Failed, 0);
    let starting = [container("web", State::Starting, 0), worker.clone()];
    assert!(matches!(judge.at_start(&starting), Verdict::Pending(_)));
    assert_eq!(judge.at_start(&[container("web", State::Running, 5), worker]), Verdict::Working);
}

#[test]
fn a_failover_waits_for_a_web_service_that_exits_while_its_database_recovers() {
    let mut judge = Judge::new(Some("web".into()), None);
    let beside = |db| [container("db", db, 0), container("web", State::Restarting, 40)];
    assert!(matches!(judge.at_start(&beside(State::Unhealthy)), Verdict::Pending(_)));
    assert!(matches!(judge.at_start(&beside(State::Failed)), Verdict::Broken(_)));
}

#[test]
fn a_deploy_is_judged_by_its_own_containers() {
    let judge = |earlier: &[&str]| {
        Judge::new(Some("web".into()), Some(earlier.iter().map(ToString::to_string).collect()))
    };
    let crashing = [container("db", State::Running, 0), container("web", State::Restarting, 3)];
    assert!(matches!(judge(&["db"]).at_start(&crashing), Verdict::Broken(_)));
    assert!(matches!(judge(&[]).at_start(&crashing), Verdict::Pending(_)), "it may wait for db");
    assert_eq!(judge(&["web"]).at_start(&crashing), Verdict::Working);

    let mut judge = judge(&[]);
    let worker = |restarts| [container("worker", State::Running, restarts)];
    assert_eq!(judge.at_start(&worker(4)), Verdict::Working);
    assert!(matches!(judge.on_trial(&worker(5)), Verdict::Pending(_)));
    assert_eq!(judge.on_trial(&worker(5)), Verdict::Working);
    assert!(matches!(judge.on_trial(&worker(7)), Verdict::Broken(_)));
}

#[test]
fn a_service_has_the_state_of_its_worst_container() {
    let all = [
        container("worker", State::Running, 1),
        container("db", State::Running, 0),
        container("worker", State::Restarting, 2),
    ];
    let expected = vec![all[1].status.clone(), container("worker", State::Restarting, 3).status];
    assert_eq!(services(&all), expected);
}
