//! Builds a blob on the packs of an earlier one, its *base*.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use shared::content::sharing::{Match, Matches, Packing, plan};
use shared::wire::layout::Extent;

use crate::blob::{Blob, new_pack_name};

const COPY_BYTES: usize = 256 << 10;
static ZEROS: [u8; COPY_BYTES] = [0; COPY_BYTES];

/// Returns the blob that consists of `own`, a file of its full length, and the packs of `base` that are worth sharing.
/// It is complete once `own` has the unmatched bytes and the [`copies`].
pub fn layer(own: File, base: &Blob, matches: &Matches) -> io::Result<Blob> {
    let mut layout = plan(own.metadata()?.len(), matches, base.layout(), Packing::Sparse);
    layout.name_own_pack(new_pack_name()?);
    let open = |name: &str| base.layout().packs().iter().zip(base.packs()).find(|(pack, _)| pack.name == name);
    let others = layout.packs().iter().skip(1).filter_map(|pack| Some(Arc::clone(open(&pack.name)?.1))).collect();
    Ok(Blob::new(layout, Arc::new(own), others))
}

/// Returns the matches that are in placed files of `base`, with its numbers for them.
pub fn placed_matches<'a>(base: &'a Blob, matches: &'a Matches) -> impl Iterator<Item = Extent> + 'a {
    matches.as_slice().iter().flat_map(|found| {
        let extents = base.layout().extents_in(found.from..found.from + found.len);
        let placed = extents.filter(|extent| base.placed_at(extent.pack).is_some());
        placed.map(|extent| Extent { start: found.to + (extent.start - found.from), ..extent })
    })
}

/// Makes `blob` read those matches from `base`, until it links or copies them.
pub fn borrow(blob: &mut Blob, base: &Blob, matches: &Matches) {
    let mut numbers = BTreeMap::new();
    for extent in placed_matches(base, matches) {
        if let Some(placed) = base.placed_at(extent.pack) {
            let pack = *numbers.entry(extent.pack).or_insert_with(|| blob.add_placed(Arc::clone(placed)));
            blob.remap(Extent { pack, ..extent });
        }
    }
}

/// Returns the matches that `blob` does not share, and therefore needs in its own file.
pub fn copies<'a>(blob: &'a Blob, matches: &'a Matches) -> impl Iterator<Item = Match> + 'a {
    let own = blob.layout().extents().iter().filter(|extent| extent.pack == 0);
    own.flat_map(|extent| matches.within(extent.start..extent.end()))
}

/// Copies a range of `source` into a part of `target` that has not been written. Zeros stay holes.
pub fn copy(source: &Blob, Match { to, from, len }: Match, target: &File) -> io::Result<()> {
    let mut buffer = Vec::new();
    for done in (0..len).step_by(COPY_BYTES) {
        buffer.resize(usize::try_from(len - done).unwrap_or(usize::MAX).min(COPY_BYTES), 0);
        source.read_exact_at(&mut buffer, from + done)?;
        if !ZEROS.starts_with(&buffer) {
            target.write_all_at(&buffer, to + done)?;
        }
    }
    Ok(())
}

/// Writes all of `blob` to the empty file `target`.
pub(crate) fn copy_whole(blob: &Blob, target: &File) -> io::Result<()> {
    copy(blob, Match { to: 0, from: 0, len: blob.size_bytes() }, target)?;
    target.set_len(blob.size_bytes())
}

/// Makes the own file of a new blob complete, for when its packs cannot be linked. The caller must still sync it.
pub fn flatten(blob: &Blob) -> io::Result<()> {
    let mut inherited = blob.layout().extents().iter().filter(|extent| extent.pack != 0);
    inherited.try_for_each(|it| copy(blob, Match { to: it.start, from: it.start, len: it.len }, blob.own_file()))
}
