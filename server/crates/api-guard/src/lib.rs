//! Checks that a source tree keeps the public Rust items of a release, including `#[doc(hidden)]` ones, and makes no
//! other item visible. This crate is an internal tool, and its own items may change.
//!
//! [`snapshot`] describes each public item as a list of facts, such as its fields or signature, and [`check`] looks
//! for those facts in a later tree. Types are named by a released path, so a definition can move behind a re-export.
//!
//! An item is visible if another crate can name it by a path on which nothing is `#[doc(hidden)]`: no crate, module or
//! re-export, and not the item itself. The fields, variants, methods and constants of a visible type are items too.
//!
//! The guard parses the source and does not compile it, which sets these limits:
//!
//! - It expands a crate's own `macro_rules!` in item position, and knows what derives and Leptos's `#[component]`
//!   declare. It does not see exported macros, the output of other macros, impls inside function bodies, or
//!   re-exported enum variants.
//! - It treats every `cfg` except `test` as true, so it misses a new feature gate.
//! - It does not compare inferred properties (`Send`, `Sync`, dyn compatibility), the order of variants, `serde`
//!   attributes, the versions of dependencies, or the value of a constant unless it is an array's length.
//! - It accepts a new trait impl on a visible type, because a derived one cannot be hidden.
//! - It rejects some compatible changes: a looser bound, `async fn` rewritten as `impl Future`, a second path to a
//!   dependency's type, and a new name for a type that has no public path.
#![doc(hidden)]

mod additions;
mod compare;
mod error;
mod facts;
mod generated;
mod macros;
mod render;
mod resolve;
mod snapshot;
mod source;

use std::path::Path;

pub use crate::error::GuardError;
use crate::snapshot::Snapshot;
use crate::source::Workspace;

/// Returns the snapshot of the workspace at `root`, for the guard's own tests. It includes internal items, so it must
/// not be stored as a release's snapshot.
///
/// # Errors
/// Fails if the source cannot be read or parsed.
pub fn snapshot(root: &Path) -> Result<String, GuardError> {
    Ok(Snapshot::of(&Workspace::load(root)?).to_string())
}

/// Checks the workspace at `root` against the text of a snapshot.
///
/// # Errors
/// Returns [`GuardError::Incompatible`] if a released item has changed, and otherwise [`GuardError::Visible`] if an
/// item that is not released is visible. Also fails on unreadable source.
pub fn check(root: &Path, snapshot: &str) -> Result<(), GuardError> {
    let released = snapshot.parse()?;
    let workspace = Workspace::load(root)?;
    let changes = compare::breaking_changes(&released, &workspace);
    if !changes.is_empty() {
        return Err(GuardError::Incompatible(changes));
    }
    let additions = additions::visible(&released, &workspace);
    if additions.is_empty() { Ok(()) } else { Err(GuardError::Visible(additions)) }
}
