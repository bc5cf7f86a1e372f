//! Entry points of the lazily loaded views. `scripts/pack` moves the code that only one of them uses into a WASM module
//! of the same name.

use leptos::prelude::*;
use wasm_split_helpers::SplitLoaderError;

use crate::components::lazy::Constructor;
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
    ($($(#[$doc:meta])* $name:ident: $make:expr;)*) => {$(
        $(#[$doc])*
        ///
        /// # Errors
        /// Fails if the WASM module cannot be loaded.
        #[cfg(not(debug_assertions))]
        #[wasm_split_helpers::wasm_split($name, fallible)]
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
    lab: |session| view! { <Concurrency session=session /> }.into_any();
    /// Loads the fault injection and inspector panels.
    faults: |session| view! { <ServerPart session=session /><Faults session=session /><Inspector session=session /> }.into_any();
    /// Loads the Files view.
    files: |session| view! { <Files session=session /> }.into_any();
    /// Loads the lessons panel.
    lessons: |session| view! { <Lessons session=session /> }.into_any();
    /// Loads the Machines view.
    machines: |session| view! { <Machines session=session /> }.into_any();
    /// Loads the dialog that reviews content before it is published.
    #[doc(hidden)] // internal
    publish: crate::pages::publish::dialogs;
    /// Loads the Releases view.
    #[doc(hidden)] // internal
    releases: crate::pages::releases::view;
    /// Loads the Simulator view.
    simulator: |session| view! { <Simulator session=session /> }.into_any();
    /// Loads the Time view.
    time: |session| view! { <Time session=session /> }.into_any();
}
