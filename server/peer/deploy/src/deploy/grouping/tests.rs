//! Tests how deployments are grouped into services and matched with the former ones.

use std::time::Duration;

use shared::wire::deployment::Attributes;

use super::*;
use crate::deploy::target::Service;
use crate::deploy::{Deployment, Program};

fn program(text: &str) -> Option<Program> {
    (!text.is_empty()).then(|| Program { path: text.into(), args: Vec::new() })
}

fn table(name: &str, path: &str, reload: &str, drain: &str) -> Target {
    let deployment = Deployment {
        name: format!("ci/{name}").parse().unwrap(),
        path: path.into(),
        check: None,
        reload: program(reload),
        timeout: Duration::from_mins(1),
        attributes: Attributes::default(),
    };
    Target { drain: program(drain), undrain: program(drain), ..deployment.into() }
}

fn describe(services: &[Vec<Arc<Target>>]) -> Vec<String> {
    let member = |it: &Arc<Target>| {
        format!("{}{}", it.deployment.path.display(), it.removal.map_or_default(|why| format!(":{why:?}")))
    };
    services.iter().map(|service| service.iter().map(member).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn tables_with_the_same_reload_or_drain_form_one_service() {
    let defined = [
        table("a", "/a", "restart", ""),
        table("b", "/b", "other", "drain"),
        table("c", "/c", "", ""),
        table("d", "/d", "", ""),
        table("e", "/e", "restart", "drain"),
    ];
    assert_eq!(describe(&services(&[], &defined)), ["/c", "/d", "/a /b /e"]);
}

#[test]
fn deployment_is_reloaded_after_the_names_in_its_after() {
    let code = Target { after: vec!["ci/model".parse().unwrap()], ..table("code", "/code", "restart", "") };
    let defined = [code, table("model", "/model", "restart", "")];
    assert_eq!(describe(&services(&[], &defined)), ["/code /model"]);
    assert!(defined[1].depth(&defined) < defined[0].depth(&defined));
}

#[test]
fn ended_deployment_returns_only_to_move() {
    let known = [Arc::new(Target { removal: Some(Removal::Ended), ..table("a", "/a", "", "") })];
    assert_eq!(describe(&services(&known, &[])), [""; 0]);
    assert_eq!(describe(&services(&known, &[table("a", "/a", "", "")])), ["/a"]);
    assert_eq!(describe(&services(&known, &[table("other", "/a", "", "")])), ["/a"]);
    assert_eq!(describe(&services(&known, &[table("a", "/moved", "", "")])), ["/moved /a:Moved"]);
}

#[test]
fn removed_service_includes_its_former_deployments() {
    let service = Some(Service { name: "shop".to_owned(), policy: None, reload: None, stop: program("stop") });
    let member = |name, path, removal| Target { service: service.clone(), removal, ..table(name, path, "", "") };
    let known =
        [member("a", "/a", None), member("b", "/b", Some(Removal::Ended)), table("c", "/c", "", "")].map(Arc::new);
    let defined = [member("a", "/moved", Some(Removal::Stopped))];
    assert_eq!(describe(&services(&known, &defined)), ["/moved:Stopped /a:Stopped /b:Stopped", "/c:Omitted"]);
}

#[test]
fn change_that_would_hide_files_has_an_obstacle() {
    let sharing = |name, path| Target { shared: vec!["uploads".parse().unwrap()], ..table(name, path, "", "") };
    let known = services(&[], &[sharing("a", "/x/a"), sharing("a", "/b")]).concat();
    for (defined, expected) in [
        ([sharing("a", "/x/a/live"), sharing("a", "/b")], Some("which overlaps /x/a/live")),
        ([sharing("a", "/x"), sharing("a", "/b")], Some("which overlaps /x")),
        ([sharing("a", "/moved"), sharing("other", "/b")], Some("another path that it leaves too")),
        ([sharing("a", "/moved"), sharing("other", "/x/a")], Some("which ci/other takes")),
        ([sharing("a", "/moved"), sharing("a", "/b")], None),
        ([sharing("other", "/x/a"), sharing("a", "/b")], None),
    ] {
        let problem = obstacle(&known, &defined);
        assert!(
            problem
                .as_ref()
                .zip(expected)
                .map_or(problem.is_none() == expected.is_none(), |(it, text)| it.contains(text)),
            "{problem:?}"
        );
    }
}

#[test]
fn former_deployments_stay_until_they_have_ended_and_planning_again_changes_nothing() {
    let known = services(&[], &[table("a", "/a", "", ""), table("b", "/b", "", ""), table("c", "/c", "", "")]).concat();
    let defined = [table("a", "/moved", "", ""), table("other", "/b", "", "")];
    let planned = services(&known, &defined);
    assert_eq!(describe(&planned), ["/moved /a:Moved", "/b:Replaced", "/c:Omitted"]);
    assert_eq!(services(&planned.concat(), &defined), planned);
    assert_eq!(describe(&services(&planned[0], &[table("a", "/a", "", "")])), ["/a /moved:Moved"]);
}

#[test]
fn undrain_outlives_its_removal_from_the_table() {
    let known = services(&[], &[table("a", "/a", "", "drain")]).concat();
    let planned = services(&known, &[table("a", "/a", "", "")]).concat();
    assert_eq!((&planned[0].drain, &planned[0].undrain), (&None, &program("drain")));
}

/// With another fingerprint, an upgrade would retry the versions that a machine has rejected.
#[test]
fn fingerprint_is_that_of_grapevine_0_4_0() {
    let settings =
        serde_json::json!([[("restart", [""; 0]), ()], Duration::from_mins(1), Attributes::default(), []]).to_string();
    assert_eq!(table("a", "/a", "restart", "").fingerprint(), blake3::hash(settings.as_bytes()).to_string());
}
