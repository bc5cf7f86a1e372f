//! Applies a new download filter to all that have a copy of it, when the deployed names change.

use grapevine_base::transfer_policy::Follow;
use shared::gossip::io::Input;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::peer::actor::Actor;
use crate::peer::downloads;
use crate::peer::observer::Observer as _;

impl Actor {
    pub(in crate::peer) fn follow_selection(&mut self, mut selection: watch::Receiver<Option<Follow>>) {
        // It may have changed since the peer's configuration was built.
        selection.mark_changed();
        self.selection = Some(selection);
    }

    pub(super) fn select(&mut self, follow: Follow) {
        let Some((policy, zone)) = &mut self.advertised else { return };
        let before = std::mem::replace(&mut policy.follow, follow.clone());
        if !self.is_hosted {
            let advert = downloads::describe(policy, *zone, &self.config.cluster);
            self.node.set_version(advert.tag(env!("CARGO_PKG_VERSION"), false));
        }
        let is_concerned =
            |it: &FileUpdate| follow.deploys(it) || before.deploys(it) || follow.wants(it) != before.wants(it);
        let entries = self.node.catalogue().iter().filter_map(|record| {
            let update = self.confidential.for_transfer(record);
            is_concerned(&update).then(|| (update, self.node.signature(record).cloned()))
        });
        let entries: Vec<_> = entries.collect();
        // First, so that the observers know an entry when the transfer task reports its blob.
        self.observers.selected(&follow, &entries);
        if let Some(transfer) = &self.context.transfer {
            let with_blob = entries.iter().map(|(update, _)| update).filter(|update| update.manifest.is_some());
            transfer.news().select(follow.clone(), with_blob);
        }
        self.confidential.select(follow, entries.iter().map(|(update, _)| &update.file));
        self.feed(Input::Wake);
    }
}
