//! Describes a peer's download policy for the census.

use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use shared::wire::advert::Advert;
use shared::wire::labels::Labels;
use shared::wire::zone::ZoneId;

pub(crate) fn describe(policy: &TransferPolicy, zone: Option<ZoneId>, labels: &Labels) -> Advert {
    let mut advert = Advert::default();
    advert.zone = zone;
    advert.add_labels(labels);
    add_selection(&policy.follow, &mut advert);
    if policy.up.is_limited() || policy.down.is_limited() {
        advert.set_limited();
    }
    advert
}

fn add_selection(follow: &Follow, advert: &mut Advert) {
    match follow {
        Follow::All => advert.add_all_names(),
        Follow::Matching(pattern) => advert.add_pattern(pattern.as_str()),
        Follow::Filter(filter) => filter.patterns().for_each(|pattern| advert.add_pattern(pattern.as_str())),
        Follow::Nothing | Follow::Origin => {}
        Follow::Deploying { names, rest } => {
            names.iter().for_each(|name| advert.add_name(name.key()));
            add_selection(rest, advert);
        }
    }
}
