//! Generates a module's JavaScript bindings with wasm-bindgen.

use std::path::Path;

use anyhow::Context as _;
use wasm_bindgen_cli_support::Bindgen;

pub fn generate(input: &Path, output: &Path, keep_debug: bool) -> anyhow::Result<()> {
    let mut bindgen = Bindgen::new();
    bindgen.input_path(input).web(true)?.typescript(false).omit_default_module_path(false);
    // Lazily loaded modules call the main module through the linker's function table.
    bindgen.keep_debug(keep_debug).keep_lld_exports(true);
    bindgen.generate(output).with_context(|| format!("failed to generate bindings for {}", input.display()))
}
