//! Feeds peers' catalogues and blobs to an [`Exporter`] or a [`Deployer`].

use std::path::Path;
use std::sync::Arc;

use grapevine_base::transfer_policy::Follow;
use grapevine_deploy::deploy::Deployer;
use grapevine_deploy::deploy::destination::Destination;
use grapevine_deploy::export::Exporter;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::signatures::Verifier;
use shared::gossip::stats::Stats;
use shared::gossip::trust::Trust;
use shared::wire::event::PeerState;
use shared::wire::seal::{Opening, Seal};
use shared::wire::signed::{Signature, SignedUpdate};
use shared::wire::update::FileUpdate;

use crate::peer::PeerError;
use crate::peer::observer::{Observer, PeerEndpoint, Restriction};
use crate::transfer::events::{Cause, ContentEvent, Stalled};

impl Observer for Exporter {
    fn started(&self, _at: PeerEndpoint, catalogue: &Catalogue) {
        self.merge(catalogue.iter(), None);
    }

    fn observe(&self, _at: PeerEndpoint, event: &NodeEvent) {
        if let NodeEvent::Applied { update, .. } = event {
            self.merge([update], None);
        }
    }

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}

    fn trust_changed(&self, verifier: &Arc<dyn Verifier>) {
        self.set_trust(Trust::new(Arc::clone(verifier)));
    }

    fn signed(&self, signed: &SignedUpdate) {
        self.merge_signed(signed);
    }

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        self.set_confidential(update, restriction.map(|restriction| restriction.exclusion.is_none()));
    }

    fn opened(&self, update: &Arc<FileUpdate>, _seal: (&Seal, Opening), signature: Option<&Signature>) {
        self.merge([update], None);
        if let Some(signature) = signature.cloned() {
            self.merge_signed(&SignedUpdate { update: Arc::clone(update), signature });
        }
    }

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
        match event {
            ContentEvent::Stored(files, dir) | ContentEvent::Kept(files, dir) => self.merge(files, Some(dir)),
            ContentEvent::Gone(update) => self.merge([update], None),
            _ => {}
        }
    }
}

impl Observer for Deployer {
    fn started(&self, _at: PeerEndpoint, catalogue: &Catalogue) {
        catalogue.iter().for_each(|update| self.merge(update));
    }

    fn observe(&self, _at: PeerEndpoint, event: &NodeEvent) {
        if let NodeEvent::Applied { update, .. } = event {
            self.merge(update);
        }
    }

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
        match event {
            ContentEvent::Stored(updates, dir) | ContentEvent::Kept(updates, dir) => {
                for update in updates {
                    self.merge_stored(update, dir);
                }
            }
            ContentEvent::Failed { update, .. } => self.merge_stalled(update),
            _ => {}
        }
    }

    fn stalled(&self, _at: PeerEndpoint, update: &Arc<FileUpdate>, stalled: &Stalled) {
        if stalled.cause == Cause::Disk {
            self.merge_stalled(update);
        }
    }

    fn candidate_stalled(&self, update: &Arc<FileUpdate>, stalled: &Stalled) {
        if stalled.cause == Cause::Disk {
            self.merge_candidate(update, Err(stalled.reason.clone()));
        }
    }

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        self.set_confidential(&update.file, restriction.map(|restriction| restriction.exclusion.is_none()));
    }

    fn opened(&self, update: &Arc<FileUpdate>, _seal: (&Seal, Opening), signature: Option<&Signature>) {
        self.merge(update);
        if let Some(signature) = signature.cloned() {
            self.merge_signed(&SignedUpdate { update: Arc::clone(update), signature });
        }
    }

    fn selected(&self, follow: &Follow, entries: &[(Arc<FileUpdate>, Option<Signature>)]) {
        self.merge_selected(follow.deployed_names(), entries);
    }

    fn destination(&self, update: &FileUpdate) -> Option<Destination> {
        Self::destination(self, update)
    }

    fn request_room(&self, update: &FileUpdate, bytes: u64, full_device: Option<u64>) {
        Self::request_room(self, update, bytes, full_device);
    }

    fn candidate_content(&self, event: &ContentEvent) {
        match event {
            ContentEvent::Stored(candidates, dir) | ContentEvent::Kept(candidates, dir) => {
                for candidate in candidates {
                    self.merge_candidate(candidate, Ok(Arc::clone(dir)));
                }
            }
            ContentEvent::Failed { update, reason } => self.merge_candidate(update, Err(reason.clone())),
            _ => {}
        }
    }

    fn trust_changed(&self, verifier: &Arc<dyn Verifier>) {
        self.set_trust(Trust::new(Arc::clone(verifier)));
    }

    fn signed(&self, signed: &SignedUpdate) {
        self.merge_signed(signed);
    }
}
