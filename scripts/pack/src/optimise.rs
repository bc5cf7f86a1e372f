//! Code splitting, minification and compression for release builds.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use brotli::CompressorWriter;
use wasm_split_cli_support::Options;

use crate::bindings;

/// The script that fetches lazily loaded modules.
const LOADER_SCRIPT: &str = "parts.js";

pub fn bind(input: &Path, output: &Path) -> anyhow::Result<()> {
    let main_wasm = split_module(input, output).with_context(|| format!("failed to split {}", input.display()))?;
    bindings::generate(&main_wasm, output, false)?;

    let name = main_wasm.file_stem().context("module path has no file name")?.display();
    let script = output.join(format!("{name}.js"));
    shorten_imports(&output.join(format!("{name}_bg.wasm")), &script)?;
    strip(&output.join(LOADER_SCRIPT))?;
    strip(&script)
}

/// Numbers the functions that `wasm` imports from `script`. Their generated names end in hashes, which do not compress.
fn shorten_imports(wasm: &Path, script: &Path) -> anyhow::Result<()> {
    let mut module = walrus::Module::from_file(wasm)?;
    let mut text = fs::read_to_string(script)?;

    let generated = module.imports.iter_mut().filter(|import| import.name.starts_with("__wbg_"));
    for (number, import) in generated.enumerate() {
        let short = format!("i{number}");
        text = text.replace(&import.name, &short);
        import.name = short;
    }

    module.emit_wasm_file(wasm)?;
    Ok(fs::write(script, text)?)
}

/// Writes the lazily loaded modules to `output`. Returns the path of the main module, which keeps its file name and
/// goes into a directory next to `input`.
fn split_module(input: &Path, output: &Path) -> anyhow::Result<PathBuf> {
    let (name, module) = (input.file_name().context("input path has no file name")?, fs::read(input)?);
    let main_wasm = input.with_file_name("first").join(name);
    fs::create_dir_all(main_wasm.with_file_name(""))?;
    let (link, main) = (format!("./{LOADER_SCRIPT}"), format!("./{}", Path::new(name).with_extension("js").display()));
    let mut options = Options::new(&module);
    (options.output_dir, options.main_out_path) = (output, &main_wasm);
    (options.link_name, options.main_module) = (&link, &main);
    // The error type does not implement `std::error::Error`.
    wasm_split_cli_support::transform(options).map_err(|error| anyhow::anyhow!("{error:?}"))?;
    Ok(main_wasm)
}

/// Removes comment lines and indentation from a script, which must not contain multi-line strings.
fn strip(script: &Path) -> anyhow::Result<()> {
    let text = fs::read_to_string(script).with_context(|| format!("failed to read {}", script.display()))?;
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !["//", "/*", "*"].iter().any(|prefix| line.starts_with(prefix)));
    fs::write(script, lines.collect::<Vec<_>>().join("\n") + "\n")
        .with_context(|| format!("failed to write {}", script.display()))
}

/// Writes `<file>.br` at maximum Brotli quality, if the result is smaller.
pub fn compress(file: &str) -> anyhow::Result<()> {
    let plain = fs::read(file).with_context(|| format!("failed to read {file}"))?;
    let mut writer = CompressorWriter::new(Vec::new(), 4096, 11, 22);
    writer.write_all(&plain)?;
    let compressed = writer.into_inner();
    if compressed.len() < plain.len() {
        let file = format!("{file}.br");
        fs::write(&file, compressed).with_context(|| format!("failed to write {file}"))?;
    }
    Ok(())
}
