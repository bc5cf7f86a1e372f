//! The CA-signed list of revoked machines. Peers gossip the newest list, and a connection to a listed machine closes on
//! its next read or write. The list also carries the signature policy.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::file_watch::watch_file;
use grapevine_base::hint::Hint;
use grapevine_base::identity::Key;
use grapevine_base::private_file;
use parking_lot::{Mutex, RwLock};
use rcgen::SigningKey as _;
use shared::ids::{ClusterName, PeerId};
use shared::wire::binary;
use shared::wire::revocations::{MAX_REVOKED, RevocationList};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::pki::signature_policy::{self, RESERVED_ID};

const FILE: &str = "revoked";
/// Lock file held while replacing the list.
const LOCK: &str = "revoked.lock";

#[derive(Debug, thiserror::Error)]
pub enum RevocationError {
    #[error(
        "the revocation list is full ({MAX_REVOKED} machines): run {} to start a new one",
        Hint::local("cluster rotate")
    )]
    Full,
    #[error("failed to read or write the revocation list")]
    File(#[from] io::Error),
}

/// The CA key that revocation lists must be signed with.
#[derive(Debug, Clone)]
pub(super) struct CaKey {
    pub(super) public: [u8; 32],
    /// The CA's private key, if this machine holds it.
    pub(super) key: Option<Key>,
}

/// Tracks the newest revocation list known to this machine.
#[derive(Debug)]
pub struct Revocations {
    cluster: ClusterName,
    authority: RwLock<CaKey>,
    /// Serialises updates to the list and the CA key. Held during file I/O.
    update_lock: Mutex<()>,
    /// This machine's ID.
    own: PeerId,
    cluster_dir: PathBuf,
    newest: watch::Sender<Option<Arc<RevocationList>>>,
    /// Never reset, whichever list or certificate arrives later.
    requires_signatures: AtomicBool,
}

impl Revocations {
    /// Loads the revocation list stored in `cluster_dir`. `own` is this machine's ID. Blocking.
    pub(super) fn load(cluster_dir: &Path, cluster: &ClusterName, authority: CaKey, own: PeerId) -> io::Result<Self> {
        let (cluster_dir, newest, authority) =
            (cluster_dir.to_owned(), watch::Sender::new(None), RwLock::new(authority));
        let requires_signatures = signature_policy::is_recorded(&cluster_dir)?.into();
        let revocations = Self {
            cluster: cluster.clone(),
            authority,
            update_lock: Mutex::new(()),
            own,
            cluster_dir,
            newest,
            requires_signatures,
        };
        revocations.reload()?;
        Ok(revocations)
    }

    /// Switches to accepting only lists signed by `authority`. On success, calls `switch` before notifying subscribers.
    /// Blocking.
    pub(super) fn trust(&self, authority: CaKey, switch: impl FnOnce()) -> io::Result<()> {
        let _lock = self.update_lock.lock();
        let list = Arc::new(read(&self.cluster_dir, &self.cluster, &authority.public)?);
        let is_other = !self.trusts(&authority.public);
        *self.authority.write() = authority;
        switch();
        if is_other {
            self.adopt_policy(&list);
            info!("[Cluster] the CA key was rotated; reopening connections that used the previous key");
            self.newest.send_replace(Some(list).filter(|list| list.serial > 0));
        } else {
            self.apply(list);
        }
        Ok(())
    }

    /// Returns whether `authority` is the currently trusted CA public key.
    pub(crate) fn trusts(&self, authority: &[u8; 32]) -> bool {
        self.authority.read().public == *authority
    }

    pub(super) fn requires_signatures(&self) -> bool {
        self.requires_signatures.load(Ordering::Acquire)
    }

    /// Requires signed updates from now on. Blocking.
    pub(super) fn require_signatures(&self) {
        if let Err(error) = signature_policy::record(&self.cluster_dir) {
            warn!(%error, "[Cluster] failed to save the signature policy in {}", self.cluster_dir.display());
        }
        if !self.requires_signatures.swap(true, Ordering::AcqRel) {
            info!("[Cluster] this cluster now requires signed updates");
            self.newest.send_modify(|_unchanged| ());
        }
    }

    fn adopt_policy(&self, list: &RevocationList) {
        if list.machines.contains(&RESERVED_ID) {
            self.require_signatures();
        }
    }

    /// Returns whether `machine` or this machine is revoked.
    pub(crate) fn part(&self, machine: &PeerId) -> bool {
        self.has(machine) || self.has_own()
    }

    /// Returns whether this machine is revoked.
    pub fn has_own(&self) -> bool {
        self.has(&self.own)
    }

    pub fn has(&self, machine: &PeerId) -> bool {
        is_listed(self.newest.borrow().as_ref(), machine)
    }

    /// Waits until `machine` or this machine is revoked.
    pub(crate) async fn parted(&self, machine: &PeerId) {
        // Cannot fail: `self` owns the sender. The predicate runs under the channel's lock and must not borrow it
        // again.
        let is_over = |newest: &Option<_>| is_listed(newest.as_ref(), machine) || is_listed(newest.as_ref(), &self.own);
        drop(self.watch().wait_for(is_over).await);
    }

    pub fn newest(&self) -> Option<Arc<RevocationList>> {
        self.newest.borrow().clone()
    }

    /// Subscribes to the list. Also notifies after a change of the CA key or the signature policy.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<RevocationList>>> {
        self.newest.subscribe()
    }

    /// Adopts a list received from a peer if it is newer. Returns `false` if its signature is invalid; stale lists are
    /// ignored unverified.
    pub(crate) async fn take(self: &Arc<Self>, list: Arc<RevocationList>) -> bool {
        // Another CA machine may have revoked members concurrently, in which case the lists are merged.
        let is_other = self.authority.read().key.is_some() && list.machines.iter().any(|machine| !self.has(machine));
        if !is_other && self.newest().is_some_and(|known| !list.replaces(&known)) {
            return true;
        }
        let known = Arc::clone(self);
        // The runtime has already reported any panic.
        spawn_blocking(move || known.replace(list)).await.unwrap_or(false)
    }

    fn replace(&self, list: Arc<RevocationList>) -> bool {
        let _lock = self.update_lock.lock();
        let authority = self.authority.read().clone();
        if !is_signed(&list, &self.cluster, &authority.public) {
            return false;
        }
        let replaced = private_file::lock(&self.cluster_dir.join(LOCK)).and_then(|_lock| {
            let stored = read(&self.cluster_dir, &self.cluster, &authority.public)?;
            let merged = authority.key.as_ref().map(|key| merged(&stored, &list, &self.cluster, key)).transpose()?;
            let newest = merged.flatten().unwrap_or_else(|| (*list).clone());
            if newest.replaces(&stored) {
                write(&self.cluster_dir, &newest)?;
            }
            Ok(Arc::new(newest))
        });
        self.apply(replaced.unwrap_or_else(|error| {
            warn!(%error, "failed to save the revocation list; it applies only until this process exits");
            list
        }));
        true
    }

    /// Puts `list` into effect if it is newer than the current one.
    fn apply(&self, list: Arc<RevocationList>) {
        self.adopt_policy(&list);
        let count = list.machines.iter().filter(|machine| **machine != RESERVED_ID).count();
        self.newest.send_if_modified(|newest| {
            let is_newer = newest.as_ref().map_or(list.serial > 0, |known| list.replaces(known));
            if is_newer {
                if list.machines.contains(&self.own) {
                    warn!("[Cluster] this machine was revoked; other members now refuse its connections");
                } else if count > 0 {
                    info!("[Cluster] revoked machines: {count}");
                }
                *newest = Some(list);
            }
            is_newer
        });
    }

    /// Reloads the list from disk, where a CLI command may have changed it.
    fn reload(&self) -> io::Result<()> {
        let _lock = self.update_lock.lock();
        let authority = self.authority.read().public;
        self.apply(Arc::new(read(&self.cluster_dir, &self.cluster, &authority)?));
        Ok(())
    }

    /// Reloads the list whenever its file changes. Runs until dropped.
    pub async fn look_for_others(self: Arc<Self>) -> Infallible {
        let path = self.cluster_dir.join(FILE);
        watch_file(&path, move || self.reload()).await
    }
}

fn is_listed(list: Option<&Arc<RevocationList>>, machine: &PeerId) -> bool {
    list.is_some_and(|list| list.machines.binary_search(machine).is_ok())
}

fn is_signed(list: &RevocationList, cluster: &ClusterName, authority: &[u8; 32]) -> bool {
    let key = UnparsedPublicKey::new(&ED25519, authority);
    list.signed_part(cluster).is_ok_and(|part| key.verify(&part, &list.signature).is_ok())
}

/// Signs the union of two lists. Returns `None` if the newer list is already complete or the union is too large.
fn merged(
    stored: &RevocationList,
    other: &RevocationList,
    cluster: &ClusterName,
    authority: &Key,
) -> io::Result<Option<RevocationList>> {
    let newest = if other.replaces(stored) { other } else { stored };
    let all: BTreeSet<PeerId> = stored.machines.iter().chain(&other.machines).copied().collect();
    if all.len() == newest.machines.len() || all.len() > MAX_REVOKED {
        return Ok(None);
    }
    sign(newest.serial.saturating_add(1), all.into_iter().collect(), cluster, authority).map(Some)
}

/// Signs a revocation list. `machines` must be sorted.
pub(super) fn sign(
    serial: u64,
    machines: Vec<PeerId>,
    cluster: &ClusterName,
    authority: &Key,
) -> io::Result<RevocationList> {
    let list = RevocationList { serial, machines, signature: Vec::new() };
    let part = list.signed_part(cluster).map_err(io::Error::other)?;
    let signature = authority.pair().sign(&part).map_err(io::Error::other)?;
    Ok(RevocationList { signature, ..list })
}

/// Stores a list from a CA backup, unless the local one is newer. Blocking.
pub(super) fn import(
    cluster_dir: &Path,
    cluster: &ClusterName,
    authority: &[u8; 32],
    list: &RevocationList,
) -> io::Result<()> {
    let _lock = private_file::lock(&cluster_dir.join(LOCK))?;
    if list.replaces(&read(cluster_dir, cluster, authority)?) { write(cluster_dir, list) } else { Ok(()) }
}

/// Reads the stored list. Returns an empty list if the file is missing or not signed by `authority`. Blocking.
pub(super) fn read(cluster_dir: &Path, cluster: &ClusterName, authority: &[u8; 32]) -> io::Result<RevocationList> {
    let list: RevocationList = match fs::read(cluster_dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(RevocationList::default()),
        // If the file is corrupt, peers will send the list again.
        read => binary::decode(&read?).unwrap_or_default(),
    };
    Ok(if is_signed(&list, cluster, authority) { list } else { RevocationList::default() })
}

fn write(cluster_dir: &Path, list: &RevocationList) -> io::Result<()> {
    private_file::write(&cluster_dir.join(FILE), &binary::encode(list).map_err(io::Error::other)?)
}

/// Adds `machine` to the stored revocation list and signs it. Blocking.
///
/// # Errors
/// Fails if the list is full or cannot be written.
pub(super) fn revoke(
    cluster_dir: &Path,
    cluster: &ClusterName,
    authority: &Key,
    machine: PeerId,
) -> Result<(), RevocationError> {
    let _lock = private_file::lock(&cluster_dir.join(LOCK))?;
    let mut list = read(cluster_dir, cluster, &authority.public())?;
    let Err(index) = list.machines.binary_search(&machine) else { return Ok(()) };
    if list.machines.len() >= MAX_REVOKED {
        return Err(RevocationError::Full);
    }
    list.machines.insert(index, machine);
    Ok(write(cluster_dir, &sign(list.serial.saturating_add(1), list.machines, cluster, authority)?)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns four successive lists, followed by a forged one.
    fn lists(authority: &Key) -> Vec<Arc<RevocationList>> {
        let (dir, cluster) = (tempfile::tempdir().unwrap(), ClusterName::default());
        let mut lists = Vec::new();
        for machine in [3, 1, 4, 2] {
            revoke(dir.path(), &cluster, authority, PeerId([machine; 32])).unwrap();
            lists.push(Arc::new(read(dir.path(), &cluster, &authority.public()).unwrap()));
        }
        let mut forged = RevocationList { serial: 9, machines: vec![PeerId([9; 32])], signature: Vec::new() };
        forged.signature = Key::generate().unwrap().pair().sign(&forged.signed_part(&cluster).unwrap()).unwrap();
        lists.push(Arc::new(forged));
        lists
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn newest_signed_list_wins_in_any_order(
            order in proptest::collection::vec(0..5_usize, 0..12)
        ) {
            let (dir, authority) = (tempfile::tempdir().unwrap(), Key::generate().unwrap());
            let lists = lists(&authority);
            let known = || {
                let signer = CaKey { public: authority.public(), key: None };
                let known = Revocations::load(dir.path(), &ClusterName::default(), signer, PeerId([0; 32]));
                Arc::new(known.unwrap())
            };
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let first = known();
            for place in &order {
                let is_signed = runtime.block_on(first.take(lists[*place].clone()));
                prop_assert_eq!(is_signed, *place < 4);
            }
            let newest = order.iter().filter(|place| **place < 4).max().map(|place| lists[*place].clone());
            let again = known();
            prop_assert_eq!([first, again].map(|known| known.newest()), [newest.clone(), newest]);
        }
    }

    #[tokio::test]
    async fn concurrent_revocations_on_two_ca_machines_merge() {
        let (authority, cluster) = (Key::generate().unwrap(), ClusterName::default());
        let (dirs, machines) =
            ([1, 2].map(|_| tempfile::tempdir().unwrap()), [1, 2].map(|machine| PeerId([machine; 32])));
        let mut known = Vec::new();
        for (dir, machine) in dirs.iter().zip(machines) {
            revoke(dir.path(), &cluster, &authority, machine).unwrap();
            let ca_key = CaKey { public: authority.public(), key: Some(authority.clone()) };
            known.push(Arc::new(Revocations::load(dir.path(), &cluster, ca_key, PeerId([0; 32])).unwrap()));
        }
        let lists: Vec<_> = known.iter().map(|known| known.newest().unwrap()).collect();
        assert!(known[0].take(lists[1].clone()).await && known[1].take(lists[0].clone()).await);
        for known in &known {
            assert_eq!((known.newest().unwrap().serial, &known.newest().unwrap().machines[..]), (2, &machines[..]));
        }
        assert_eq!(known[0].newest(), known[1].newest());
    }
}
