//! Recognises the secrets that `push` and the dashboard keep out of an artifact without readers.

use memchr::memmem;
use shared::format::{listed, printable};
use shared::wire::names::{EntryKind, EntryOut};

/// Larger files are not searched for keys, so that a push need not read everything before it sends anything.
pub const MAX_SEARCHED_BYTES: u64 = 256 << 10;

const SECRET_NAMES: [&str; 6] = [".ssh", ".aws", ".netrc", ".pgpass", ".pypirc", ".git-credentials"];
/// PKCS #12.
const KEY_STORE_EXTENSIONS: [&str; 2] = [".p12", ".pfx"];
const BACKUP_SUFFIXES: [&str; 6] = ["~", ".bak", ".backup", ".old", ".orig", ".save"];
/// Marks a file such as `.env.example` or `.env.dist.local`, which lists variables without their values.
const TEMPLATE_WORDS: [&str; 8] = ["example", "sample", "template", "tmpl", "tpl", "dist", "defaults", "schema"];
const SEPARATORS: [char; 3] = ['.', '-', '_'];
/// Packages ship test keys and settings, which are public already.
const PACKAGE_DIRS: [&str; 3] = ["node_modules", "site-packages", "vendor"];

const BEGIN: &[u8] = b"-----BEGIN ";
const LABEL: &[u8] = b"PRIVATE KEY";
/// Covers `-----BEGIN ENCRYPTED `.
const MAX_BEGIN_BYTES: usize = 32;

/// Why a file or directory is taken for a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    Name,
    PrivateKey,
    /// A single file carries no permissions, so machines would let every user read it.
    OwnerOnly,
    /// The publisher has asked to omit what git ignores, but has not named the `.gitignore` that ignores this.
    IgnoredByGit,
    /// An exclusion that matches nothing differs from this path by a typing error.
    NearlyExcluded,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secret {
    /// The path in the directory, or the name of a single file.
    pub path: String,
    pub reason: Reason,
}

/// Returns whether the last component of `path` is a name under which tools keep credentials.
pub fn has_secret_name(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let name = BACKUP_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(&name);

    let is_secret = if let Some(variant) = name.strip_prefix(".env").and_then(|rest| rest.strip_prefix(SEPARATORS)) {
        !variant.split(SEPARATORS).any(|word| TEMPLATE_WORDS.contains(&word))
    } else if let Some(stem) = name.strip_suffix(".env") {
        !TEMPLATE_WORDS.contains(&stem.rsplit('.').next().unwrap_or_default())
    } else {
        SECRET_NAMES.contains(&name) || KEY_STORE_EXTENSIONS.iter().any(|extension| name.ends_with(extension))
    };
    is_secret && !is_in_package(path)
}

/// Returns whether the latest version's entry exempts a secret at the same path. A symlink or an empty placeholder has
/// passed without anyone's decision.
pub fn exempts(published: &EntryOut) -> bool {
    published.kind == EntryKind::Directory || published.size_bytes > 0
}

fn is_in_package(path: &str) -> bool {
    path.split('/').any(|name| PACKAGE_DIRS.contains(&name))
}

/// Returns whether the file at `path` in a directory must be searched with [`has_private_key`].
pub fn is_searched(path: &str, size_bytes: u64) -> bool {
    (1..=MAX_SEARCHED_BYTES).contains(&size_bytes) && !is_in_package(path)
}

/// Looks for a key in the PEM, OpenSSH or PGP format. Requires data after the header, so that code and documents
/// that only mention the header do not count.
pub fn has_private_key(bytes: &[u8]) -> bool {
    memmem::find_iter(bytes, LABEL).any(|at| {
        let before = bytes.get(at.saturating_sub(MAX_BEGIN_BYTES)..at).unwrap_or_default();
        let after = bytes.get(at + LABEL.len()..).unwrap_or_default();
        let after = after.strip_prefix(b" BLOCK").unwrap_or(after).strip_prefix(b"-----").unwrap_or_default();

        // A key in a JSON string has escaped line breaks.
        let ends = [&b"\n"[..], b"\r\n", b"\\n", b"\\r\\n"];
        let next_line = ends.iter().find_map(|end| after.strip_prefix(*end));
        let start = next_line.and_then(|line| line.trim_ascii_start().first_chunk::<4>());
        memmem::find(before, BEGIN).is_some() && start.is_some_and(|start| start.iter().all(u8::is_ascii_alphanumeric))
    })
}

/// Says that publishing `secrets` under `name` would expose them.
pub fn describe(name: &str, secrets: &[Secret]) -> String {
    let describe = |Secret { path, reason }: &Secret| match reason {
        Reason::Name => path.clone(),
        Reason::PrivateKey => format!("{path} (a private key)"),
        Reason::OwnerOnly => format!("{path} (which only its owner can read)"),
        Reason::IgnoredByGit => format!("{path} (which another .gitignore ignores)"),
        Reason::NearlyExcluded => format!("{path} (whose exclusion is misspelt)"),
    };
    let paths: Vec<_> = secrets.iter().map(describe).collect();
    printable(&format!("{name} has no readers, so every machine would get {}", listed(&paths)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_files_are_secret_and_their_templates_are_not() {
        let secret = ".env api/.ENV .env.production.local .env-prod .env~ prod.env.bak schema-registry.env home/.ssh example.pfx";
        for path in secret.split(' ') {
            assert!(has_secret_name(path), "{path}");
        }
        let harmless =
            ".env.example .env.local.Sample .env_dist example.env .envoy env .env/README a.ssh vendor/a/.env";
        for path in harmless.split(' ') {
            assert!(!has_secret_name(path), "{path}");
        }
    }

    #[test]
    fn only_small_files_outside_packages_are_searched() {
        assert!(is_searched("tls/vendor.key", MAX_SEARCHED_BYTES));
        assert!(!is_searched("tls/site.key", MAX_SEARCHED_BYTES + 1));
        for path in ["node_modules/a/key.pem", "venv/lib/site-packages/a/key.pem", "api/vendor/key.pem"] {
            assert!(!is_searched(path, 1), "{path}");
        }
    }

    #[test]
    fn key_is_found_in_each_format() {
        for header in [
            "PRIVATE KEY-----\n",
            "RSA PRIVATE KEY-----\r\n",
            "OPENSSH PRIVATE KEY-----\n    ",
            "ENCRYPTED PRIVATE KEY-----\\n",
            "PGP PRIVATE KEY BLOCK-----\n\n",
        ] {
            assert!(has_private_key(format!("key = -----BEGIN {header}MIIEvQ").as_bytes()), "{header:?}");
        }
    }

    #[test]
    fn mention_or_public_part_is_no_key() {
        let texts = [
            "if line == \"-----BEGIN PRIVATE KEY-----\" {",
            "-----BEGIN PRIVATE KEY-----\n...\n-----END PRIVATE KEY-----\nMore",
            "-----BEGIN CERTIFICATE-----\nMIIB",
            "-----BEGIN PUBLIC KEY-----\nMIIB",
        ];
        assert_eq!(texts.map(|text| has_private_key(text.as_bytes())), [false; 4]);
    }
}
