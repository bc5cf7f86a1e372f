//! Derives unique display names from the names that machines report.

use std::collections::HashMap;

use shared::format::printable;
use shared::ids::PeerId;
use shared::wire::roster::MachineSource;
use shared::wire::status::MachineInfo;

/// Adds the port to shared names and to those of local peers, which have the server's name unless they deploy. Then
/// adds the peer ID to names that are still shared.
pub(crate) fn unique_names(machines: &[(PeerId, MachineSource, &MachineInfo)]) -> Vec<String> {
    let plain = |(id, _, info): &(PeerId, _, &MachineInfo)| match info.name.trim() {
        "" if info.addr.ip().is_unspecified() => id.short(),
        "" => info.addr.ip().to_string(),
        // `#` is reserved for the ID suffix, so that no machine can imitate one.
        name => printable(name).replace('#', "_"),
    };
    let mut names: Vec<String> = machines.iter().map(plain).collect();
    for ((is_shared, name), (_, source, info)) in shared(&names).into_iter().zip(&mut names).zip(machines) {
        if (is_shared || (*source == MachineSource::Local && info.deployments.is_empty())) && info.addr.port() != 0 {
            *name = format!("{name}:{}", info.addr.port());
        }
    }
    for ((is_shared, name), (id, ..)) in shared(&names).into_iter().zip(&mut names).zip(machines) {
        if is_shared {
            *name = format!("{name}#{}", id.short());
        }
    }
    names
}

/// Returns for each name whether it occurs more than once.
fn shared(names: &[String]) -> Vec<bool> {
    let mut repeated = HashMap::with_capacity(names.len());
    for name in names {
        repeated.entry(name).and_modify(|is_repeated| *is_repeated = true).or_insert(false);
    }
    names.iter().map(|name| repeated.get(name) == Some(&true)).collect()
}
