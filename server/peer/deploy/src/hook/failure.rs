//! Why a hook failed, with the part of its output that explains it.

use std::path::Path;

use shared::format::truncated;

/// With more, the whole report would not fit in a status message.
const MAX_HEADLINE_BYTES: usize = 200;
/// How much standard output is kept if there is standard error too.
const MAX_MINOR_BYTES: usize = 256;

#[derive(Debug, Clone, Default)]
pub(crate) struct HookFailure {
    pub(crate) reason: String,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl From<String> for HookFailure {
    fn from(reason: String) -> Self {
        Self { reason, ..Self::default() }
    }
}

impl HookFailure {
    /// Returns the lines at the end of the standard output and of the standard error.
    pub(crate) fn output(&self) -> impl Iterator<Item = &str> {
        let cut = if self.stderr.trim().is_empty() { 0 } else { self.stdout.len().saturating_sub(MAX_MINOR_BYTES) };
        let stdout = self.stdout.get(self.stdout.ceil_char_boundary(cut)..).unwrap_or_default();
        lines(stdout).chain(lines(&self.stderr))
    }

    /// Returns the line that is most likely to explain the failure.
    pub(crate) fn headline(&self) -> &str {
        let is_traceback = lines(&self.stderr).any(|line| line.starts_with("  File \""));
        let is_unindented = |line: &&str| !line.starts_with(char::is_whitespace);
        let is_error = |line: &&str| is_unindented(line) && line.to_lowercase().contains("error");
        let exception = lines(&self.stderr).rfind(is_unindented).filter(|_| is_traceback);
        let of_stderr = exception.or_else(|| lines(&self.stderr).find(is_error)).or_else(|| lines(&self.stderr).next());
        let of_stdout = || lines(&self.stdout).find(is_error).or_else(|| lines(&self.stdout).next_back());
        truncated(of_stderr.or_else(of_stdout).unwrap_or(&self.reason), MAX_HEADLINE_BYTES)
    }

    /// Shortens paths in the release `dir`, whose name differs between machines, so that their reports can be grouped.
    pub(crate) fn relative_to(self, dir: &Path) -> Self {
        let replace = |text: String| text.replace(&*dir.to_string_lossy(), ".");
        Self { stdout: replace(self.stdout), stderr: replace(self.stderr), ..self }
    }
}

fn lines(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.lines().filter(|line| !line.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headline_is_the_line_that_explains_the_failure() {
        let python = "Traceback (most recent call last):\n  File \"a.py\", line 1\n    import b\nImportError: no b\n";
        let node = "/app/a.js:1\nthrow new Error\n      ^\n\nSyntaxError: bad\n    at x\n\nNode.js v22\n";
        for (stdout, stderr, expected) in [
            ("starting\n", python, "ImportError: no b"),
            ("", &node.replace("throw new Error", "let let"), "SyntaxError: bad"),
            ("", "nginx: [emerg] unknown directive\nnginx: test failed\n", "nginx: [emerg] unknown directive"),
            ("checking\nunexpected token\n\n", "", "unexpected token"),
            ("Error in line 7\n1 failed\n", " \n", "Error in line 7"),
            ("", "", "exit status 1"),
        ] {
            let failure = HookFailure { reason: "exit status 1".into(), stdout: stdout.into(), stderr: stderr.into() };
            assert_eq!(failure.headline(), expected);
        }
    }
}
