//! Entry points of the lazily loaded views. `scripts/pack` moves the code that only they use into WASM modules.
//!
//! It writes another file for each set of modules that share code. With three modules, a view needs at most four files.

#![cfg_attr(not(debug_assertions), expect(clippy::unnecessary_wraps, reason = "`wasm_split` adds the failure to load"))]

use leptos::prelude::*;
use wasm_split_helpers::SplitLoaderError;

use crate::components::lazy::Constructor;
use crate::findings::Requests;
use crate::pages::concurrency::Concurrency;
use crate::pages::faults::Faults;
use crate::pages::files::Files;
use crate::pages::inspector::{Inspector, ServerPart};
use crate::pages::lessons::Lessons;
use crate::pages::machines::Machines;
use crate::pages::simulator::Simulator;
use crate::pages::time::Time;

/// Defines a loader function for each lazily loaded WASM module. Debug builds are not split into modules, because
/// splitting takes longer than an incremental compile.
macro_rules! parts {
    ($($(#[$doc:meta])* $name:ident in $module:ident: $make:expr;)*) => {$(
        $(#[$doc])*
        ///
        /// # Errors
        /// Fails if the WASM module cannot be loaded.
        #[cfg(not(debug_assertions))]
        #[wasm_split_helpers::wasm_split($module, fallible)]
        pub fn $name() -> Result<Constructor, SplitLoaderError> {
            Ok($make)
        }

        $(#[$doc])*
        ///
        /// # Errors
        /// Never fails in debug builds.
        #[cfg(debug_assertions)]
        pub async fn $name() -> Result<Constructor, SplitLoaderError> {
            Ok($make)
        }
    )*};
}

parts! {
    /// Loads the Lab view.
    lab in learn: |session| view! { <Concurrency session=session /> }.into_any();
    /// Loads the fault injection and inspector panels.
    faults in learn: |session| view! { <ServerPart session=session /><Faults session=session /><Inspector session=session /> }.into_any();
    /// Loads the Files view.
    files in operate: |session| view! { <Files session=session /> }.into_any();
    /// Loads the lessons panel.
    lessons in learn: |session| view! { <Lessons session=session /> }.into_any();
    /// Loads the shell commands of the Live view.
    live_commands in learn: crate::pages::live_commands::list;
    /// Loads the Machines view.
    machines in operate: |session| view! { <Machines session=session /> }.into_any();
    /// Loads the dialog that reviews content before it is published.
    publish in operate: crate::pages::publish::dialogs;
    /// Loads the Releases view.
    releases in operate: crate::pages::releases::view;
    /// Loads the panel that colours the map by a release.
    release_panel in operate: crate::pages::releases::map::panel;
    /// Loads the controls of the demonstration.
    demo in operate: crate::pages::demo::controls;
    /// Loads the Simulator view.
    simulator in simulator: |session| view! { <Simulator session=session /> }.into_any();
    /// Loads the Time view.
    time in learn: |session| view! { <Time session=session /> }.into_any();
}

/// Loads the requests for the deployed names and the machines' conditions, with the parsers of their responses.
#[cfg(not(debug_assertions))]
#[wasm_split_helpers::wasm_split(operate, fallible)]
pub(crate) fn requests() -> Result<Requests, SplitLoaderError> {
    Ok(Requests::new())
}

#[cfg(debug_assertions)]
pub(crate) async fn requests() -> Result<Requests, SplitLoaderError> {
    Ok(Requests::new())
}
