//! Packages a `wasm32-unknown-unknown` build for the browser.
//!
//! `pack bind <release|dev> <name>.wasm <output folder>` writes `<name>.js` and `<name>_bg.wasm`. With `release`, it
//! also splits functions marked `wasm_split` into lazily loaded modules and writes their loader, `parts.js`.
//!
//! `pack compress <file>...` writes `<file>.br` next to each file that Brotli makes smaller.

mod bindings;
#[cfg(feature = "release")]
mod optimise;

use std::path::Path;

use anyhow::bail;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["bind", "dev", input, output] => bindings::generate(Path::new(input), Path::new(output), true),
        #[cfg(feature = "release")]
        ["bind", "release", input, output] => optimise::bind(Path::new(input), Path::new(output)),
        #[cfg(feature = "release")]
        ["compress", files @ ..] => files.iter().try_for_each(|file| optimise::compress(file)),
        _ => bail!("usage: pack bind <release|dev> <name>.wasm <output folder> | pack compress <file>..."),
    }
}
