//! Embeds the dashboard in the binary. Its files come from the first source that applies:
//!
//! 1. `GRAPEVINE_DASHBOARD_DIR`, which `scripts/build.sh` sets after building them.
//! 2. `web/dist`, for debug builds in a working copy, so that `cargo check` never compiles WASM.
//! 3. A build started from here, for `cargo install` and `cargo build --release`.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};

/// Older versions of `wasm-opt` succeed but produce a module that browsers reject.
const MIN_WASM_OPT: u32 = 116;
/// Inputs of the dashboard build, relative to the workspace root.
const SOURCES: &[&str] = &[
    "Cargo.lock",
    "Cargo.toml",
    "demo",
    "scripts",
    "shared/control",
    "shared/src",
    "web/Cargo.toml",
    "web/model",
    "web/src",
    "web/ui",
];
const PLACEHOLDER: &str = "<!doctype html><meta charset=utf-8><title>Grapevine</title>
<p>This debug build has no dashboard. Run <code>scripts/web-build.sh</code> and rebuild, or use <code>make run</code>.
";

fn main() -> ExitCode {
    let Err(error) = embed() else { return ExitCode::SUCCESS };
    println!("cargo::error={error}");
    ExitCode::FAILURE
}

fn embed() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?);
    let dir = dashboard_dir(&out)?;
    if !dir.join("index.html").is_file() {
        return Err(io::Error::other(format!("no dashboard in {}; run `make build`", dir.display())));
    }
    let mut assets = Vec::new();
    for entry in fs::read_dir(&dir)? {
        if let Some(name) = entry?.file_name().to_str().filter(|name| is_asset(name)) {
            assets.push(asset_expression(&dir, name));
        }
    }
    assets.sort();
    fs::write(out.join("dashboard.rs"), format!("&[\n{}]", assets.concat()))
}

fn dashboard_dir(out: &Path) -> io::Result<PathBuf> {
    let root = Path::new("..").canonicalize()?;
    let watch = |path: PathBuf| {
        println!("cargo::rerun-if-changed={}", path.display());
        path
    };
    println!("cargo::rerun-if-env-changed=GRAPEVINE_DASHBOARD_DIR");
    if let Some(dir) = env::var_os("GRAPEVINE_DASHBOARD_DIR") {
        return Ok(watch(root.join(dir)));
    }
    // Cargo marks the checkouts that it makes for `cargo install --git`.
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") && !root.join(".cargo-ok").exists() {
        let dist = watch(root.join("web/dist"));
        if !dist.join("index.html").exists() {
            fs::create_dir_all(&dist)?;
            fs::write(dist.join("index.html"), PLACEHOLDER)?;
        }
        return Ok(dist);
    }
    for source in SOURCES {
        watch(root.join(source));
    }
    build_dashboard(&root, out)
}

fn build_dashboard(root: &Path, out: &Path) -> io::Result<PathBuf> {
    let dist = out.join("dist");
    let mut build = Command::new("bash");
    build.arg(root.join("scripts/web-build.sh"));
    if !has_wasm_opt() {
        println!("cargo::warning=wasm-opt {MIN_WASM_OPT} or later not found; embedding a larger dashboard");
        build.arg("--quick");
    }
    // The outer cargo holds the lock on its own target directory, and its flags are meant for the server's target.
    build.arg(&dist).env("CARGO_TARGET_DIR", out.join("target")).env("CARGO_BUILD_BUILD_DIR", out.join("target"));
    for variable in ["CARGO_ENCODED_RUSTFLAGS", "CARGO_BUILD_TARGET", "RUSTC_WORKSPACE_WRAPPER"] {
        build.env_remove(variable);
    }
    match build.stdout(io::stderr()).status() {
        Ok(status) if status.success() => Ok(dist),
        Ok(status) => Err(io::Error::other(format!("failed to build the dashboard ({status})"))),
        Err(error) => Err(io::Error::other(format!("failed to run bash: {error}; run `apt-get install bash`"))),
    }
}

fn has_wasm_opt() -> bool {
    let output = Command::new("wasm-opt").arg("--version").output().map_or_default(|output| output.stdout);
    let version = String::from_utf8_lossy(&output).split_whitespace().find_map(|word| word.parse::<u32>().ok());
    version.is_some_and(|found| found >= MIN_WASM_OPT)
}

/// Excludes hidden files and the compressed variants of other files.
fn is_asset(name: &str) -> bool {
    let is_compressed = Path::new(name).extension().is_some_and(|extension| extension == "br" || extension == "gz");
    !name.starts_with('.') && !is_compressed
}

/// Returns the Rust expression that embeds a file and its compressed variants.
fn asset_expression(dir: &Path, name: &str) -> String {
    let [plain, brotli, gzip] = ["", ".br", ".gz"].map(|extension| {
        let path = dir.join(format!("{name}{extension}"));
        if path.exists() { format!("include_bytes!({:?})", path.display().to_string()) } else { "&[]".to_owned() }
    });
    format!("Asset {{ name: {name:?}, plain: {plain}, brotli: {brotli}, gzip: {gzip} }},\n")
}
