//! Orders updates for components that combine the catalogues of several peers, or that outlive a peer's state.
//!
//! A lower version from one peer is either outdated or the signed replacement of a forged one. Comparing the
//! publishers before the versions distinguishes the two, in any arrival order.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::gossip::signatures::Verifier;

/// The certificate of an update's signer, in DER. `None` if no signature is known.
pub type Publisher = Option<Arc<[u8]>>;

/// The cluster's current trust in publishers. All are equal until signatures are required.
#[derive(Debug, Clone, Default)]
pub struct Trust(Option<Arc<dyn Verifier>>);

impl Trust {
    pub fn new(verifier: Arc<dyn Verifier>) -> Self {
        Self(Some(verifier))
    }

    /// Returns whether an update from `publisher` may take effect now.
    pub fn accepts(&self, publisher: &Publisher) -> bool {
        let Some(verifier) = &self.0 else { return true };
        publisher.as_deref().is_some_and(|certificate| verifier.check_publisher(certificate).is_ok())
    }

    /// Ranks a trusted publisher above a formerly trusted one, and both above none.
    pub fn compare(&self, left: &Publisher, right: &Publisher) -> Ordering {
        let Some(verifier) = self.0.as_ref().filter(|_| left != right) else { return Ordering::Equal };
        let is_trusted = |certificate| verifier.check_publisher(certificate).is_ok();
        left.as_deref().map(is_trusted).cmp(&right.as_deref().map(is_trusted))
    }
}
