//! A package needs a target, and only `--all-targets` compiles this one.

fn main() {}
