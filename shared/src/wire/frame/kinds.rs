//! The table of gossip message kinds: number, name, field order, address fields and limits.
//!
//! To add a message, add a variant to [`PeerMessage`] (or to [`Payload`] for a broadcast), a row here and a handler in
//! [`crate::gossip::node`].

use std::net::SocketAddr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::wire::binary::{self, BinaryError};
use crate::wire::broadcast::MessageId;
use crate::wire::census::Record;
use crate::wire::frame::{FrameError, MAX_CLUSTER_BYTES, MAX_VERSION_BYTES};
use crate::wire::peer::{
    Claim, Hello, MAX_ADDRS, MAX_CLAIMS, MAX_ENTRIES, MAX_FEATURE_BYTES, MAX_FEATURES, MAX_KEYS, MAX_PAYLOAD_BYTES,
    MAX_RANGES, MAX_REASON_BYTES, MAX_RECORD_NEIGHBOURS, MAX_WANTED, Payload, PeerMessage, Unknown, Wanted,
};
use crate::wire::revocations::{MAX_REVOKED, RevocationList, SIGNATURE_BYTES};
use crate::wire::signed::{MAX_CERTIFICATE_BYTES, SignedUpdate};
use crate::wire::update::{FileUpdate, MAX_NAME_BYTES};

/// Static properties of a message kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// The kind byte on the wire.
    pub number: u8,
    /// The name used in metrics.
    pub name: &'static str,
    /// Whether the message can safely be lost. Sending such a message does not trigger a liveness check.
    pub is_spare: bool,
    /// Whether the message contains peer addresses.
    pub tells_addrs: bool,
}

/// The lowest broadcast kind. Peers forward broadcasts of unknown kinds unchanged.
const FIRST_BROADCAST: u8 = 128;

/// Marks a message kind that can safely be lost.
const LOSSY: bool = true;
/// Marks a message kind whose loss must be detected.
const NEEDED: bool = false;

/// Generates the codec and validation from rows of the form `number "name" importance Variant {fields} = encoding
/// (encoded fields), [address fields], limit check;`.
macro_rules! kinds {
    ($($number:literal $name:literal $spare:ident
       $variant:ident $fields:tt = $form:ident $written:tt, [$($addrs:ident)*], $limits:expr;)*) => {
        #[expect(unused_variables, reason = "every generated match arm binds all fields but uses only some")]
        impl PeerMessage {
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$variant $fields => Kind {
                        number: $number,
                        name: $name,
                        is_spare: $spare,
                        tells_addrs: !<[&str]>::is_empty(&[$(stringify!($addrs)),*]),
                    },)*
                    Self::Broadcast { payload: Payload::Unknown(unknown), .. } => Kind::unknown(unknown.kind),
                    Self::Unknown { kind } => Kind::unknown(*kind),
                }
            }

            /// Rewrites each peer address in the message with the given function. Addresses in a `Hello` are left
            /// unchanged.
            pub fn relocate(&mut self, map: impl Fn(SocketAddr) -> SocketAddr) {
                match self {
                    $(Self::$variant $fields => { $($addrs.relocate(&map);)* })*
                    Self::Broadcast { payload: Payload::Unknown(_), .. } | Self::Unknown { .. } => {}
                }
            }

            /// Checks the fields against their size limits.
            pub(super) fn check(&self) -> Result<(), FrameError> {
                match self {
                    $(Self::$variant $fields => $limits,)*
                    Self::Broadcast { payload: Payload::Unknown(unknown), .. } => check_payload(&unknown.body),
                    Self::Unknown { .. } => Ok(()),
                }
            }

            /// Appends the encoded fields to `buffer`.
            pub(super) fn write(&self, buffer: &mut Vec<u8>) -> Result<(), BinaryError> {
                match self {
                    $(Self::$variant $fields => $form::write(buffer, &$written),)*
                    Self::Broadcast { id, hops, payload: Payload::Unknown(unknown) } => {
                        Plain::write(buffer, &(id, hops, &*unknown.body))
                    }
                    Self::Unknown { .. } => Ok(()),
                }
            }

            /// Decodes the fields of a message. The caller must check the size limits of known kinds.
            pub(super) fn read(kind: u8, fields: &[u8]) -> Result<Self, FrameError> {
                let message = match kind {
                    $($number => $form::read(fields).map(|$written| Self::$variant $fields),)*
                    FIRST_BROADCAST.. => return unknown_broadcast(kind, fields),
                    kind => Ok(Self::Unknown { kind }),
                };
                message.map_err(|source| FrameError::Malformed { kind, source })
            }
        }
    };
}

kinds! {
      0 "hello"         NEEDED Hello(hello) = Plain hello, [], check_hello(hello);
      1 "welcome"       NEEDED Welcome { others } = Plain others, [others], check_addrs(others);
      2 "goodbye"       NEEDED Goodbye { reason, leaving, others } = Plain (reason, leaving, others), [others],
                               check_reason(reason).and(check_addrs(others));
      3 "forward_join"  NEEDED ForwardJoin { addr, ttl } = Plain (addr, ttl), [addr], Ok(());
      4 "shuffle"       LOSSY  Shuffle { walk, ttl, addrs } = Plain (walk, ttl, addrs), [addrs], check_addrs(addrs);
      5 "shuffle_reply" LOSSY  ShuffleReply { walk, addrs } = Plain (walk, addrs), [addrs], check_addrs(addrs);
      6 "ping"          NEEDED Ping { nonce, catalogue, partner } = Plain (nonce, catalogue, partner), [], Ok(());
      7 "pong"          NEEDED Pong { nonce, catalogue, partner } = Plain (nonce, catalogue, partner), [], Ok(());
      8 "ihave"         LOSSY  IHave(announced) = Plain announced, [], limit("announcement", announced.len(), MAX_RANGES);
      9 "graft"         NEEDED Graft(ranges) = Plain ranges, [], limit("graft", ranges.len(), MAX_RANGES);
     10 "prune"         LOSSY  Prune {} = Plain (), [], Ok(());
     11 "reconcile"     NEEDED Reconcile(set, claims) = Plain (set, claims), [], check_claims(claims);
     12 "request"       NEEDED Request(set, wanted) = Plain (set, wanted), [], check_wanted(wanted);
     13 "state"         NEEDED State { entries, rest } = Plain (entries, rest), [], check_files(entries);
     14 "records"       NEEDED Records { entries, rest } = Plain (entries, rest), [entries], check_records(entries);
     15 "submit"        NEEDED Submit { request, update, content_at } = Plain (request, update, content_at), [],
                               check_update(update);
     16 "accepted"      NEEDED Accepted { request } = Plain request, [], Ok(());
     17 "refused"       NEEDED Refused { request, reason } = Plain (request, reason), [], check_reason(reason);
     18 "deferred"      NEEDED Deferred { request, reason } = Plain (request, reason), [], check_reason(reason);
     19 "revocations"   NEEDED Revocations(list) = Plain list, [], check_revocations(list);
     20 "signed_state"  NEEDED SignedState { entries, rest } = Plain (entries, rest), [], check_signed_files(entries);
     21 "signed_submit" NEEDED SignedSubmit { request, signed, content_at } = Plain (request, signed, content_at), [],
                               check_signed(signed);
    128 "update"        NEEDED Broadcast { id, hops, payload: Payload::Update(update) } = Envelope (id, hops, update), [],
                               check_update(update);
    129 "record"        LOSSY  Broadcast { id, hops, payload: Payload::Record(record) } = Envelope (id, hops, record),
                               [record], check_record(record);
    130 "suspect"       NEEDED Broadcast { id, hops, payload: Payload::Suspect(peer) } = Envelope (id, hops, peer), [],
                               Ok(());
    131 "beacon"        NEEDED Broadcast { id, hops, payload: Payload::Beacon } = Envelope (id, hops, ()), [], Ok(());
    132 "signed_update" NEEDED Broadcast { id, hops, payload: Payload::Signed(signed) } = Envelope (id, hops, signed), [],
                               check_signed(signed);
}

impl Kind {
    fn unknown(number: u8) -> Self {
        Self { number, name: "unknown", is_spare: NEEDED, tells_addrs: false }
    }
}

// --- fields -------------------------------------------------------------------------------------------------------

/// Encodes fields in sequence with postcard.
struct Plain;

impl Plain {
    fn write(buffer: &mut Vec<u8>, fields: &impl Serialize) -> Result<(), BinaryError> {
        binary::append(buffer, fields)
    }

    fn read<'a, T: Deserialize<'a>>(fields: &'a [u8]) -> Result<T, BinaryError> {
        binary::decode(fields)
    }
}

/// Encodes a broadcast as its ID, hop count and length-prefixed payload.
struct Envelope;

impl Envelope {
    fn write<T: Serialize>(
        buffer: &mut Vec<u8>,
        (id, hops, payload): &(&MessageId, &u16, T),
    ) -> Result<(), BinaryError> {
        Plain::write(buffer, &(id, hops))?;
        let start = buffer.len();
        Plain::write(buffer, payload)?;
        // The length is known only after encoding: append it, then rotate it in front of the payload.
        let end = buffer.len();
        Plain::write(buffer, &(end - start))?;
        let length_bytes = buffer.len() - end;
        if let Some(written) = buffer.get_mut(start..) {
            written.rotate_right(length_bytes);
        }
        Ok(())
    }

    fn read<T: DeserializeOwned>(fields: &[u8]) -> Result<(MessageId, u16, T), BinaryError> {
        let (id, hops, payload): (MessageId, u16, &[u8]) = Plain::read(fields)?;
        Ok((id, hops, Plain::read(payload)?))
    }
}

/// Decodes a broadcast of an unknown kind, keeping its payload as opaque bytes if within the size limit.
fn unknown_broadcast(kind: u8, fields: &[u8]) -> Result<PeerMessage, FrameError> {
    let (id, hops, body) = Plain::read(fields).map_err(|source| FrameError::Malformed { kind, source })?;
    check_payload(body)?;
    Ok(PeerMessage::Broadcast { id, hops, payload: Payload::Unknown(Arc::new(Unknown { kind, body: body.into() })) })
}

// --- addresses ----------------------------------------------------------------------------------------------------

/// Rewrites the peer addresses in a message field.
trait Relocate {
    fn relocate(&mut self, map: &impl Fn(SocketAddr) -> SocketAddr);
}

impl Relocate for SocketAddr {
    fn relocate(&mut self, map: &impl Fn(Self) -> Self) {
        *self = map(*self);
    }
}

impl Relocate for Arc<Record> {
    fn relocate(&mut self, map: &impl Fn(SocketAddr) -> SocketAddr) {
        let addr = map(self.addr);
        if addr != self.addr {
            Self::make_mut(self).addr = addr;
        }
    }
}

impl<T: Relocate> Relocate for Vec<T> {
    fn relocate(&mut self, map: &impl Fn(SocketAddr) -> SocketAddr) {
        for one in self {
            one.relocate(map);
        }
    }
}

// --- limits -------------------------------------------------------------------------------------------------------

fn check_hello(hello: &Hello) -> Result<(), FrameError> {
    limit("cluster name", hello.cluster.len(), MAX_CLUSTER_BYTES)?;
    limit("feature list", hello.features.len(), MAX_FEATURES)?;
    hello.features.iter().try_for_each(|feature| limit("feature name", feature.name.len(), MAX_FEATURE_BYTES))
}

fn check_addrs(addrs: &[SocketAddr]) -> Result<(), FrameError> {
    limit("address list", addrs.len(), MAX_ADDRS)
}

fn check_reason(reason: &str) -> Result<(), FrameError> {
    limit("reason", reason.len(), MAX_REASON_BYTES)
}

fn check_claims(claims: &[Claim]) -> Result<(), FrameError> {
    limit("reconciliation range list", claims.len(), MAX_CLAIMS)?;
    claims.iter().try_for_each(|claim| match claim {
        Claim::Fingerprint(..) => Ok(()),
        Claim::ItemSet(_, keys) | Claim::Missing(keys) => limit("reconciliation key list", keys.len(), MAX_KEYS),
    })
}

fn check_wanted(wanted: &[Wanted]) -> Result<(), FrameError> {
    limit("request list", wanted.len(), MAX_WANTED)?;
    wanted.iter().try_for_each(|wanted| match wanted {
        Wanted::Range(..) => Ok(()),
        Wanted::Keys(keys) => limit("requested key list", keys.len(), MAX_ENTRIES),
    })
}

fn check_revocations(list: &RevocationList) -> Result<(), FrameError> {
    limit("revocation list", list.machines.len(), MAX_REVOKED)?;
    limit("signature", list.signature.len(), SIGNATURE_BYTES)
}

fn check_payload(body: &[u8]) -> Result<(), FrameError> {
    limit("broadcast payload", body.len(), MAX_PAYLOAD_BYTES)
}

fn check_files(entries: &[Arc<FileUpdate>]) -> Result<(), FrameError> {
    limit("file list", entries.len(), MAX_ENTRIES)?;
    entries.iter().try_for_each(|update| check_update(update))
}

fn check_signed_files(entries: &[Arc<SignedUpdate>]) -> Result<(), FrameError> {
    limit("file list", entries.len(), MAX_ENTRIES)?;
    entries.iter().try_for_each(|signed| check_signed(signed))
}

fn check_signed(signed: &SignedUpdate) -> Result<(), FrameError> {
    limit("certificate", signed.signature.certificate.len(), MAX_CERTIFICATE_BYTES)?;
    limit("signature", signed.signature.bytes.len(), SIGNATURE_BYTES)?;
    check_update(&signed.update)
}

fn check_records(entries: &[Arc<Record>]) -> Result<(), FrameError> {
    limit("peer record list", entries.len(), MAX_ENTRIES)?;
    entries.iter().try_for_each(|record| check_record(record))
}

fn check_update(update: &FileUpdate) -> Result<(), FrameError> {
    limit("file name", update.name.len(), MAX_NAME_BYTES)
}

fn check_record(record: &Record) -> Result<(), FrameError> {
    limit("neighbour list", record.active.len(), MAX_RECORD_NEIGHBOURS)?;
    limit("software version", record.version.len(), MAX_VERSION_BYTES)
}

fn limit(what: &'static str, len: usize, max: usize) -> Result<(), FrameError> {
    if len > max { Err(FrameError::Limit { what, len, max }) } else { Ok(()) }
}
