//! Lets root work in another user's data directory with that user's permissions. New files then have the right owner,
//! and that user's symlinks cannot redirect root's reads and writes.
//!
//! Linux keeps credentials per thread, and new threads inherit them.

use std::io;

use rustix::process::{Gid, Uid, getegid, geteuid, getgid, getuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// Switches this thread's effective user and groups. Call it before starting other threads.
///
/// # Errors
/// Fails unless the process may change its credentials.
pub fn assume(user: Uid, group: Gid, other_groups: &[Gid]) -> io::Result<()> {
    set_thread_groups(other_groups)?;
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
    set_thread_res_uid(None, Uid::ROOT, None)?;
    let result = set_thread_res_gid(None, getgid(), None).map_err(io::Error::from).and_then(|()| work());
    switch(user, group).and(result)
}

fn switch(user: Uid, group: Gid) -> io::Result<()> {
    // Only root may change the group, so it comes first.
    set_thread_res_gid(None, group, None)?;
    Ok(set_thread_res_uid(None, user, None)?)
}
