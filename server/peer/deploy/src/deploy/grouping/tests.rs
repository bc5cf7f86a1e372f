//! Tests how services are grouped, and matched with the former deployments.

use std::time::Duration;

use shared::wire::deployment::Attributes;

use super::*;
use crate::deploy::service::Program;

fn program(text: &str) -> Option<Program> {
    (!text.is_empty()).then(|| Program { path: text.into(), args: Vec::new() })
}

fn artifact(name: &str, path: &str) -> Artifact {
    Artifact::new(format!("ci/{name}").parse().unwrap(), path.into())
}

fn with_commands(name: &str, path: &str, reload: &str, drain: &str) -> Arc<Service> {
    let commands =
        Service { reload: program(reload), drain: program(drain), undrain: program(drain), ..Service::default() };
    Arc::new(commands.with_artifacts(vec![Arc::new(artifact(name, path))]))
}

fn plain(name: &str, path: &str) -> Arc<Service> {
    with_commands(name, path, "", "")
}

fn known(services: &[Arc<Service>]) -> Vec<Deployment> {
    deployments(services).collect()
}

fn describe(groups: &[Group]) -> Vec<String> {
    let member = |it: Deployment| {
        format!("{}{}", it.artifact.path.display(), it.removal().map_or_default(|why| format!(":{why:?}")))
    };
    groups.iter().map(|group| deployments(group).map(member).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn services_with_the_same_reload_or_drain_share_a_turn() {
    let defined = [
        with_commands("a", "/a", "restart", ""),
        with_commands("b", "/b", "other", "drain"),
        plain("c", "/c"),
        plain("d", "/d"),
        with_commands("e", "/e", "restart", "drain"),
    ];
    assert_eq!(describe(&groups(&[], &defined)), ["/c", "/d", "/a /b /e"]);
}

#[test]
fn ended_deployment_returns_only_to_move() {
    let known = [known(&[plain("a", "/a")])[0].ended()];
    assert_eq!(describe(&groups(&known, &[])), [""; 0]);
    assert_eq!(describe(&groups(&known, &[plain("a", "/a")])), ["/a"]);
    assert_eq!(describe(&groups(&known, &[plain("other", "/a")])), ["/a"]);
    assert_eq!(describe(&groups(&known, &[plain("a", "/moved")])), ["/moved /a:Moved"]);
}

#[test]
fn removed_service_includes_its_former_deployments() {
    let shop = |name, path, removal| {
        Arc::new(Service {
            name: Some("shop".to_owned()),
            stop: program("stop"),
            removal,
            ..artifact(name, path).into()
        })
    };
    let known = known(&[shop("a", "/a", None), shop("b", "/b", Some(Removal::Ended)), plain("c", "/c")]);
    let defined = [shop("a", "/moved", Some(Removal::Stopped))];
    assert_eq!(describe(&groups(&known, &defined)), ["/moved:Stopped /a:Stopped /b:Stopped", "/c:Omitted"]);
}

#[test]
fn change_that_would_hide_files_has_an_obstacle() {
    let sharing =
        |name, path| Arc::new(Artifact { shared: vec!["uploads".parse().unwrap()], ..artifact(name, path) }.into());
    let known = known(&[sharing("a", "/x/a"), sharing("a", "/b")]);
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
    let defined = [plain("a", "/moved"), plain("other", "/b")];
    let planned = groups(&known(&[plain("a", "/a"), plain("b", "/b"), plain("c", "/c")]), &defined);
    assert_eq!(describe(&planned), ["/moved /a:Moved", "/b:Replaced", "/c:Omitted"]);
    assert_eq!(groups(&known(&planned.concat()), &defined), planned);
    assert_eq!(describe(&groups(&known(&planned[0]), &[plain("a", "/a")])), ["/a /moved:Moved"]);
}

#[test]
fn undrain_outlives_its_removal_from_the_table() {
    let planned = groups(&known(&[with_commands("a", "/a", "", "drain")]), &[plain("a", "/a")]).concat();
    assert_eq!((&planned[0].drain, &planned[0].undrain), (&None, &program("drain")));
}

#[test]
fn deployment_is_unchanged_when_its_service_gets_another_artifact() {
    let one = plain("a", "/a");
    let two = Arc::new(one.with_artifacts([&one.artifacts[..], &plain("b", "/b").artifacts].concat()));
    assert_eq!(known(&[one])[0], known(&[two])[0]);
    assert_ne!(known(&[plain("a", "/a")]), known(&[with_commands("a", "/a", "restart", "")]));
}

/// With another fingerprint, an upgrade would retry the versions that a machine has rejected.
#[test]
fn fingerprint_is_that_of_grapevine_0_4_0() {
    let settings =
        serde_json::json!([[("restart", [""; 0]), ()], Duration::from_mins(1), Attributes::default(), []]).to_string();
    let deployment = &known(&[with_commands("a", "/a", "restart", "")])[0];
    assert_eq!(deployment.fingerprint(), blake3::hash(settings.as_bytes()).to_string());
}
