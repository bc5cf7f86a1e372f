//! Validates a remote peer's transfer requests and queues responses for the writer.
//!
//! Requests beyond the protocol's limits are refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_net::pki::clearance::Clearance;
use grapevine_net::pki::credentials::Credentials;
use parking_lot::Mutex;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::content::{
    Blob, ContentMessage, HAS_LARGE_WINDOW, LARGE_WINDOW_BYTES, MAX_OPEN_BYTES, MAX_OPEN_REQUESTS, Near, Refusal, Run,
};
use shared::wire::manifest::MAX_CHUNK_BYTES;
use shared::wire::receipts::Receipt;
use shared::wire::seal::Opening;
use tokio::sync::mpsc;
use tracing::warn;

use crate::transfer::access::Access;
use crate::transfer::inventory::BlobInventory;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::session::{Features, LinkError};
use crate::transfer::zoning::Meter;

/// Capacity of the response queue: one response per open request, and as many refusals.
pub(super) const RESPONSE_QUEUE: usize = 2 * MAX_OPEN_REQUESTS;

/// A queued response. The first field is the request ID.
#[derive(Debug)]
pub(super) enum Response {
    Refused(u32, Refusal),
    /// The root of a manifest.
    Root(u32, Arc<LocalBlob>),
    /// The opening of a control record, which is requested like a root.
    Opening(u32, Opening),
    /// A range of manifest pages.
    Pages(u32, Arc<LocalBlob>, Run),
    /// A range of chunks, and the old data that the requester has for them.
    Chunks(u32, Arc<LocalBlob>, Run, Vec<Near>),
    /// The chunks that other peers have been sent.
    AlreadySent(u32, Vec<Run>),
    /// A signed statement that this peer stores the blob.
    Receipt(u32, Receipt),
}

/// The remote peer's requests that have not been answered yet.
#[derive(Debug, Default)]
pub(super) struct OpenRequests {
    /// Requested bytes of each unanswered request, by request ID.
    requests: Mutex<BTreeMap<u32, u64>>,
}

/// Handles the requests received on one transfer connection. Handlers fail if the response queue is full.
#[derive(Debug)]
pub(super) struct Responder {
    /// The remote peer.
    pub(super) peer: PeerId,
    pub(super) inventory: Arc<BlobInventory>,
    pub(super) access: Arc<Access>,
    pub(super) clearance: Clearance,
    pub(super) remote_features: Arc<Features>,
    pub(super) meter: Arc<Meter>,
    pub(super) credentials: Credentials,
    pub(super) responses: mpsc::Sender<Response>,
    pub(super) open: Arc<OpenRequests>,
}

impl OpenRequests {
    /// Removes a request. Returns `false` if it was already cancelled or answered.
    pub(super) fn take(&self, request: u32) -> bool {
        self.requests.lock().remove(&request).is_some()
    }

    fn add(&self, request: u32, bytes: u64, window: u64) -> Result<(), Refusal> {
        let mut requests = self.requests.lock();
        let open_bytes: u64 = requests.values().sum();
        let is_too_much = open_bytes + bytes > window + u64::from(MAX_CHUNK_BYTES);
        if requests.len() >= MAX_OPEN_REQUESTS || is_too_much || requests.contains_key(&request) {
            return Err(Refusal::NotAllowed);
        }
        requests.insert(request, bytes);
        Ok(())
    }
}

impl Responder {
    pub(super) fn root(&self, request: u32, manifest: ManifestHash) -> Result<(), LinkError> {
        if let Some(opening) = self.access.opening(&self.clearance, manifest) {
            return self.enqueue(request, Ok((0, Response::Opening(request, opening))));
        }
        self.respond(request, manifest, |blob| Ok((0, Response::Root(request, blob))))
    }

    pub(super) fn pages(&self, request: u32, manifest: ManifestHash, pages: Run) -> Result<(), LinkError> {
        self.respond(request, manifest, |blob| {
            let in_range = pages.end() <= blob.manifest.pages();
            if in_range { Ok((0, Response::Pages(request, blob, pages))) } else { Err(Refusal::NotAllowed) }
        })
    }

    pub(super) fn chunks(
        &self,
        request: u32,
        manifest: ManifestHash,
        chunks: Run,
        near: Vec<Near>,
        is_unsent_only: bool,
    ) -> Result<(), LinkError> {
        self.respond(request, manifest, |blob| {
            if chunks.end() > blob.manifest.chunks() {
                return Err(Refusal::NotAllowed);
            }
            if !(chunks.first..chunks.end()).all(|chunk| blob.can_serve(chunk)) {
                return Err(Refusal::Lacks);
            }
            let uplink = &self.inventory.blob_dir.shared_blobs.uplink;
            if let Err(sent) = uplink.send((self.peer, self.meter.is_nearby()), manifest, chunks, is_unsent_only) {
                return Ok((0, Response::AlreadySent(request, sent)));
            }
            // Queued descriptions of old data also count towards the limit, which for them is never the large window.
            let near_bytes: usize = near.iter().map(|near| near.base.0.len()).sum();
            let bytes = blob.len_bytes(chunks) + near_bytes as u64 * (self.window() / MAX_OPEN_BYTES);
            Ok((bytes, Response::Chunks(request, blob, chunks, near)))
        })
    }

    /// Verifies a blob and signs a receipt for it. The connection's other requests wait meanwhile.
    pub(super) async fn receipt(&self, request: u32, manifest: ManifestHash) -> Result<(), LinkError> {
        let receipt = self.verify_and_sign(manifest).await;
        self.respond(request, manifest, |_blob| Ok((0, Response::Receipt(request, receipt?))))
    }

    async fn verify_and_sign(&self, name: ManifestHash) -> Result<Receipt, Refusal> {
        // The receipt is for the file that is stored now, which may have replaced an open one.
        self.inventory.close(name);
        let blob = self.find(name).filter(|blob| blob.servable_runs().is_none()).ok_or(Refusal::Lacks)?;
        let (content, shared) = (blob.manifest.content(), &self.inventory.blob_dir.shared_blobs);
        let sign = || self.credentials.receipt(content, blob.manifest.size_bytes()).ok_or(Refusal::NotAllowed);
        // A peer that cannot sign reads nothing.
        sign()?;
        // A blob in memory has just been verified.
        let Some(file) = blob.file() else { return sign() };
        match shared.verifier.verify(file.blob(), content).await {
            Ok(true) => sign(),
            Ok(false) => {
                if let Some(inode) = file.inode() {
                    shared.damage.report(content, inode);
                }
                Err(Refusal::Damaged)
            }
            Err(error) => {
                warn!(%error, %content, "failed to verify a blob for a receipt");
                Err(Refusal::Busy)
            }
        }
    }

    /// Cancels a request whose response has not been sent yet.
    pub(super) fn cancel(&self, request: u32) {
        self.open.take(request);
    }

    fn respond(
        &self,
        request: u32,
        manifest: ManifestHash,
        response: impl FnOnce(Arc<LocalBlob>) -> Result<(u64, Response), Refusal>,
    ) -> Result<(), LinkError> {
        self.enqueue(request, self.find(manifest).ok_or(Refusal::Lacks).and_then(response))
    }

    /// Treats a blob that the remote peer may not read as absent. A restriction is set before its blob appears, and lifted
    /// after it is removed, so the two checks cover both races.
    fn find(&self, manifest: ManifestHash) -> Option<Arc<LocalBlob>> {
        let is_permitted = || self.access.permits(&self.clearance, manifest);
        is_permitted().then(|| self.inventory.find(manifest)).flatten().filter(|_| is_permitted())
    }

    fn window(&self) -> u64 {
        if self.remote_features.has(HAS_LARGE_WINDOW) { LARGE_WINDOW_BYTES } else { MAX_OPEN_BYTES }
    }

    fn enqueue(&self, request: u32, response: Result<(u64, Response), Refusal>) -> Result<(), LinkError> {
        let response =
            response.and_then(|(bytes, response)| self.open.add(request, bytes, self.window()).map(|()| response));
        let response = response.unwrap_or_else(|why| Response::Refused(request, why));
        self.responses.try_send(response).map_err(|_full| LinkError::TooManyRequests)
    }
}

impl Response {
    /// Returns the ID of the open request that this answers, or `None` for a refusal.
    pub(super) fn request(&self) -> Option<u32> {
        match self {
            Self::Refused(..) => None,
            Self::Root(request, _)
            | Self::Opening(request, _)
            | Self::Pages(request, ..)
            | Self::Chunks(request, ..)
            | Self::AlreadySent(request, _)
            | Self::Receipt(request, _) => Some(*request),
        }
    }

    /// Builds the response's messages. Empty for chunks, which the writer streams from disk.
    pub(super) fn messages(&self) -> Vec<ContentMessage> {
        let or_refused = |request: u32, message: Option<ContentMessage>| {
            message.unwrap_or(ContentMessage::Refused { request, why: Refusal::Lacks })
        };
        match self {
            Self::Refused(request, why) => vec![ContentMessage::Refused { request: *request, why: *why }],
            Self::Root(request, blob) => {
                let root =
                    blob.manifest.root().map(|bytes| ContentMessage::Root { request: *request, bytes: Blob(bytes) });
                vec![or_refused(*request, root)]
            }
            Self::Opening(request, opening) => {
                vec![ContentMessage::Root { request: *request, bytes: Blob(opening.encode()) }]
            }
            Self::Pages(request, blob, pages) => {
                let page = |number: u32| {
                    let bytes = Blob(blob.manifest.page_bytes(number)?);
                    Some(ContentMessage::Page { request: *request, number, bytes })
                };
                (pages.first..pages.end()).map(|number| or_refused(*request, page(number))).collect()
            }
            Self::AlreadySent(request, chunks) => {
                vec![ContentMessage::AlreadySent { request: *request, chunks: chunks.clone() }]
            }
            Self::Receipt(request, receipt) => {
                vec![ContentMessage::Receipt { request: *request, receipt: receipt.clone() }]
            }
            Self::Chunks(..) => Vec::new(),
        }
    }
}
