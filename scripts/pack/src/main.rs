//! Packages a `wasm32-unknown-unknown` build for the browser.
//!
//! `pack bind <release|dev> <name>.wasm <output folder>` writes `<name>.js` and `<name>_bg.wasm`. With `release`, it
//! also splits functions marked `wasm_split` into lazily loaded modules and writes their loader, `parts.js`.
//!
//! `pack compress <file>...` writes `<file>.br` next to each file that Brotli makes smaller.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use brotli::CompressorWriter;
use wasm_bindgen_cli_support::Bindgen;
use wasm_split_cli_support::Options;

/// The script that fetches lazily loaded modules.
const LOADER_SCRIPT: &str = "parts.js";

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["bind", "release", input, output] => bind(false, input, output),
        ["bind", "dev", input, output] => bind(true, input, output),
        ["compress", files @ ..] => files.iter().try_for_each(|file| compress(file)),
        _ => bail!("usage: pack bind <release|dev> <name>.wasm <output folder> | pack compress <file>..."),
    }
}

fn bind(dev: bool, input: &str, output: &str) -> anyhow::Result<()> {
    let (input, output) = (Path::new(input), Path::new(output));
    let split = || split_module(input, output).with_context(|| format!("failed to split {}", input.display()));
    let main_wasm = if dev { input.to_owned() } else { split()? };
    let mut bindgen = Bindgen::new();
    bindgen.input_path(&main_wasm).web(true)?.typescript(false).omit_default_module_path(false);
    // Lazily loaded modules call the main module through the linker's function table.
    bindgen.keep_debug(dev).keep_lld_exports(true);
    bindgen.generate(output).with_context(|| format!("failed to generate bindings for {}", input.display()))?;
    if dev {
        return Ok(());
    }
    strip(&output.join(LOADER_SCRIPT))?;
    strip(&output.join(main_wasm.with_extension("js").file_name().context("module path has no file name")?))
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
fn compress(file: &str) -> anyhow::Result<()> {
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
