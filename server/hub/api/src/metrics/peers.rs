//! Gossip and transfer metrics, added up over the peers of a process.

use grapevine_base::patch_savings;
use grapevine_base::transfer_policy::TransferPolicy;
use grapevine_p2p::peer::totals::PeerTotals;
use grapevine_p2p::transfer::zoning::Zoning;

use crate::metrics::{Snapshot, families};

pub(crate) fn collect(totals: &PeerTotals, policy: &TransferPolicy, zoning: &Zoning, out: &mut Snapshot) {
    let totals = totals.read();
    out.add(&families::NEIGHBOURS, &[], totals.neighbours);
    out.add(&families::UPDATES_APPLIED, &[], totals.applied);
    out.add(&families::UPDATES_RECEIVED, &["new"], totals.received_new);
    out.add(&families::UPDATES_RECEIVED, &["duplicate"], totals.received_duplicates);
    for (family, counts) in [(&families::UPDATES_REJECTED, totals.rejected), (&families::LINKS_CLOSED, totals.closed)] {
        for (reason, count) in counts {
            out.add(family, &[reason], count);
        }
    }
    out.add(&families::DOWNLOADS, &["completed"], totals.downloads_completed);
    out.add(&families::DOWNLOADS, &["stalled"], totals.downloads_stalled);
    out.add(&families::DOWNLOADS, &["failed"], totals.downloads_failed);
    out.add(&families::SOURCES_DROPPED, &[], totals.sources_dropped);
    out.add(&families::RECEIVED_BYTES, &[], policy.down.transferred_bytes());
    out.add(&families::SENT_BYTES, &[], policy.up.transferred_bytes());
    out.add(&families::CROSS_ZONE_BYTES, &["received"], zoning.received_bytes());
    out.add(&families::CROSS_ZONE_BYTES, &["sent"], zoning.sent_bytes());
    out.add(&families::PATCH_SAVED_BYTES, &["download"], patch_savings::DOWNLOADS.bytes());
}
