//! Prepares the next tree before its content is known: the directories of the present one, and a hard link to each
//! unedited file. Unpacking into such a *skeleton* only compares each unchanged file's stamp.

use std::path::Path;

use shared::content::tree_index::{Listed, Listing};
use shared::wire::deployment::Attributes;
use shared::wire::directory::Kind;

use crate::error::TreeError;
use crate::unpack::base::Base;
use crate::unpack::stamp;
use crate::unpack::writer::Writer;

/// Fills the empty directory `skeleton` from the tree `base`, which has the entries of `listing`. Syncs nothing, because
/// an incomplete skeleton is valid too.
pub fn fill(skeleton: &Path, base: &Path, listing: &Listing) -> Result<(), TreeError> {
    let mut writer = Writer::open(skeleton, Attributes::default(), 0)?;
    let mut earlier = Base::open(Some(base));
    for Listed { entry, stamp, .. } in listing.entries() {
        earlier.advance(&entry);
        writer.leave_unfinished(&entry);
        if entry.kind == Kind::Directory {
            writer.directory(&entry)?;
        } else if let Some(dir) = earlier.parent(&entry)
            && entry.size_bytes() > 0
            && earlier.stat(&entry).map(|found| stamp::of(&found)) == stamp
        {
            writer.hard_link(&entry, dir);
        }
    }
    Ok(())
}
