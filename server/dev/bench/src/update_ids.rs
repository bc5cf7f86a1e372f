//! Encodes update indices in file IDs, so that a receiver can tell which benchmark update arrived.

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, IdError, Version};

/// Number of files that [`FilePattern::Untimed`] cycles through.
pub(crate) const VERSION_FILES: usize = 10_000;

/// How a stream's updates are distributed over files.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum FilePattern {
    /// Each update creates a new file.
    Own,
    /// Updates cycle through this many files. Receiving a version counts as receiving all earlier ones.
    Shared(usize),
    /// Updates cycle through [`VERSION_FILES`] files. Delivery times are not recorded, because they would dominate the
    /// memory measurement.
    Untimed,
}

/// The benchmark update that a received file version represents.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// A timed update, which supersedes earlier updates to the same file.
    Update { base: usize, stride: usize, version: usize },
    /// An update from a [`FilePattern::Untimed`] stream.
    Untimed { file: usize, version: usize },
    /// A file from the preloaded catalogue.
    Preloaded,
}

impl FilePattern {
    /// Returns the file and version for one update of a stream that starts at update `first`.
    pub(crate) fn name(self, first: usize, index: usize) -> Result<(FileId, Version), IdError> {
        let (name, round) = match self {
            Self::Own => (format!("u-{}", first + index), 0),
            Self::Shared(count) => (format!("s-{}-{count}", first + index % count), index / count),
            Self::Untimed => (format!("v-{}", index % VERSION_FILES), index / VERSION_FILES),
        };
        Ok((name.parse()?, Version(u64::try_from(round).unwrap_or(u64::MAX) + 1)))
    }
}

pub(crate) fn preloaded_id(number: usize) -> Result<FileId, IdError> {
    format!("f-{number}").parse()
}

/// Decodes a received file version. Returns `None` if the benchmark did not generate the ID.
pub(crate) fn arrival(file: &FileId, version: Version) -> Option<Arrival> {
    let (kind, numbers) = file.as_str().split_once('-')?;
    let version = usize::try_from(version.0).ok()?;
    match kind {
        "u" => Some(Arrival::Update { base: numbers.parse().ok()?, stride: 0, version: 1 }),
        "s" => {
            let (base, stride) = numbers.split_once('-')?;
            Some(Arrival::Update { base: base.parse().ok()?, stride: stride.parse().ok()?, version })
        }
        "v" => Some(Arrival::Untimed { file: numbers.parse().ok()?, version }),
        "f" => Some(Arrival::Preloaded),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: FilePattern, first: usize, index: usize, arrived: Arrival) {
        let (file, version) = files.name(first, index).unwrap();
        assert_eq!(arrival(&file, version), Some(arrived));
    }

    #[test]
    fn file_ids_round_trip() {
        check(FilePattern::Own, 100, 7, Arrival::Update { base: 107, stride: 0, version: 1 });
        check(FilePattern::Shared(5), 100, 7, Arrival::Update { base: 102, stride: 5, version: 2 });
        check(FilePattern::Untimed, 100, 20_003, Arrival::Untimed { file: 3, version: 3 });
        assert_eq!(arrival(&preloaded_id(1).unwrap(), Version(1)), Some(Arrival::Preloaded));
        assert_eq!(arrival(&"other".parse().unwrap(), Version(1)), None);
    }
}
