//! Suggests services for a mistyped name, and warns of one whose machines differ.

use grapevine_base::hint::Hint;
use grapevine_base::unicode::fold;
use grapevine_control::wire::service_status::{ServiceGroup, ServiceStatus};
use shared::format::{listed, printable};
use tracing::warn;

use crate::error::ClientError;

const MAX_SUGGESTIONS: usize = 3;
/// Number of groups that a warning lists for each service.
const MAX_GROUPS: usize = 3;

pub(crate) fn closest<'a>(name: &str, known: &'a [ServiceStatus]) -> Vec<&'a str> {
    let mut names: Vec<_> = known.iter().map(|service| service.name.as_str()).collect();
    names.sort_by_cached_key(|other| strsim::damerau_levenshtein(&fold(name), &fold(other)));
    names.truncate(MAX_SUGGESTIONS);
    names
}

pub(crate) fn unknown(name: &str, known: &[ServiceStatus]) -> ClientError {
    let names = closest(name, known);
    let advice = if names.is_empty() {
        format!(
            "only a [[peer.service]] table gives a service a name, and {} lists the deployments",
            Hint::client("machines")
        )
    } else {
        format!("did you mean {}?", names.join(" or "))
    };
    ClientError::Unresolved(format!("no visible service is named {name:?}; {advice}"))
}

/// Lists the groups of each service whose machines deploy different artifacts.
pub fn warn_of_groups(groups: &[ServiceGroup]) {
    let describe = |ServiceGroup { names, machines, .. }: &ServiceGroup| {
        let names = if names.is_empty() { "other artifacts".to_owned() } else { listed(names) };
        format!("{names} on {}", listed(machines))
    };

    for groups in groups.chunk_by(|one, other| one.service == other.service) {
        let Some(ServiceGroup { service, .. }) = groups.first() else { continue };
        let mut parts: Vec<_> = groups.iter().take(MAX_GROUPS).map(describe).collect();
        parts.extend((groups.len() > MAX_GROUPS).then(|| format!("and {} more", groups.len() - MAX_GROUPS)));
        warn!(
            "{}",
            printable(&format!(
                "the service {service} has different artifacts ({}), which share one max-parallel; give each environment's \
                 service its own name",
                parts.join("; ")
            ))
        );
    }
}
