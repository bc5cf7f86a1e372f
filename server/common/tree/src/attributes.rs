//! Copies a file's owner, group, mode and extended attributes, including POSIX ACLs, to its replacement.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

use xattr::FileExt as _;

/// Attributes that vouch for the old content. Like the setuid and setgid bits, new content must not inherit them.
const CONTENT_BOUND: [&str; 3] = ["security.capability", "security.evm", "security.ima"];
const PERMISSION_BITS: u32 = 0o777;

/// Changes only what differs, so that it succeeds on file systems with fixed owners and modes.
///
/// # Errors
/// Fails if an attribute cannot be kept. The message then ends with `remedy`.
pub fn copy(from: &File, to: &File, remedy: &str) -> io::Result<()> {
    let not_kept = |attribute: &str, error: &io::Error| {
        io::Error::new(error.kind(), format!("cannot keep {attribute}: {error}; {remedy}"))
    };
    let old = from.metadata()?;
    let new = to.metadata()?;
    if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
        fchown(to, Some(old.uid()), Some(old.gid()))
            .map_err(|error| not_kept(&format!("the owner {}:{}", old.uid(), old.gid()), &error))?;
    }
    let wanted = extended(from)?;
    let inherited = extended(to)?;
    let failed = |name: &OsString, error| not_kept(&format!("the attribute {}", name.display()), &error);
    for name in inherited.keys().filter(|name| !wanted.contains_key(*name)) {
        to.remove_xattr(name).map_err(|error| failed(name, error))?;
    }
    // Reversed, because `user.*` needs write permission, which the ACL in `system.*` may revoke.
    for (name, value) in wanted.iter().rev().filter(|(name, value)| inherited.get(*name) != Some(*value)) {
        to.set_xattr(name, value).map_err(|error| failed(name, error))?;
    }
    let mode = old.mode() & PERMISSION_BITS;
    if mode != to.metadata()?.mode() & PERMISSION_BITS {
        to.set_permissions(Permissions::from_mode(mode))
            .map_err(|error| not_kept(&format!("the mode {mode:04o}"), &error))?;
    }
    Ok(())
}

fn extended(file: &File) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let names = match file.list_xattr() {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(BTreeMap::new()),
        names => names?,
    };
    let mut attributes = BTreeMap::new();
    for name in names.filter(|name| !CONTENT_BOUND.iter().any(|bound| name == bound)) {
        attributes.extend(file.get_xattr(&name)?.map(|value| (name, value)));
    }
    Ok(attributes)
}
