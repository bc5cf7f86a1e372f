//! Lets root work in another user's data directory with that user's permissions. New files then have the right owner,
//! and that user's symlinks cannot redirect root's reads and writes.
//!
//! Linux keeps credentials per thread, and new threads inherit them.

use std::io;

use rustix::process::{Gid, Uid, getegid, geteuid, getgid, getuid};

use crate::os;

/// Switches this thread's effective user and groups. Call it before starting other threads.
///
/// # Errors
/// Fails unless the process may change its credentials.
pub fn assume(user: Uid, group: Gid, other_groups: &[Gid]) -> io::Result<()> {
    os::set_thread_other_groups(other_groups)?;
    switch(user, group)
}

/// Runs `work` as the user who started the process, for files named on the command line.
///
/// # Errors
/// Returns the error of `work`, or fails if the credentials cannot be switched.
pub fn as_invoker<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let user = geteuid();
    if user.is_root() || !getuid().is_root() {
        return work();
    }
    let group = getegid();
    os::set_thread_user(Uid::ROOT)?;
    let result = os::set_thread_group(getgid()).map_err(io::Error::from).and_then(|()| work());
    switch(user, group).and(result)
}

fn switch(user: Uid, group: Gid) -> io::Result<()> {
    // Only root may change the group, so it comes first.
    os::set_thread_group(group)?;
    Ok(os::set_thread_user(user)?)
}
