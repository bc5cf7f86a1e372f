//! Explains why a program cannot run. The kernel's errors mislead: a script with CRLF line endings is "not found".

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use grapevine_base::os;
use rustix::fs::{Access, AtFlags, CWD, accessat};

/// Linux reads this much of a script to find its interpreter.
const HEADER_BYTES: u64 = 256;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    #[error("program not found")]
    NotFound,
    #[error("program not found in PATH; use ./{0} for the file in the current directory")]
    NotInPath(PathBuf),
    #[error("program not found; to pass arguments, wrap the command in a script")]
    HasArguments,
    #[error("the path is a directory or special file, not a program")]
    NotAFile,
    #[error("the program is not executable; run `chmod +x {0}`, and check that its disk is not mounted noexec")]
    NotExecutable(PathBuf),
    #[error("the script begins with a byte order mark (BOM); save it as UTF-8 without a BOM")]
    ByteOrderMark,
    #[error("the script has Windows (CRLF) line endings; save it with LF line endings")]
    Crlf,
    #[error("the script names no interpreter; begin it with a line such as #!/bin/sh")]
    NoShebang,
    #[error("the interpreter {0} is missing or not executable; install it or correct the script's #! line")]
    Interpreter(PathBuf),
}

/// Checks a program, given as a path or a name in `PATH`, without running it. Blocking.
///
/// # Errors
/// Fails if the program cannot start.
pub fn check(program: &Path) -> Result<(), ProgramError> {
    let path = locate(program).ok_or_else(|| match program {
        _ if program.is_file() => ProgramError::NotInPath(program.to_owned()),
        _ if program.is_dir() => ProgramError::NotAFile,
        _ if program.as_os_str().as_bytes().contains(&b' ') => ProgramError::HasArguments,
        _ => ProgramError::NotFound,
    })?;
    if !is_executable(&path) {
        return Err(if path.is_file() { ProgramError::NotExecutable(path) } else { ProgramError::NotAFile });
    }
    let mut header = Vec::new();
    if File::open(&path).and_then(|file| file.take(HEADER_BYTES).read_to_end(&mut header)).is_err() {
        // A binary can run without read permission.
        return Ok(());
    }
    match header.as_slice() {
        [b'#', b'!', rest @ ..] => check_shebang(rest.split(|byte| *byte == b'\n').next().unwrap_or_default()),
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err(ProgramError::ByteOrderMark),
        // Other systems may fall back to a shell.
        text if os::IS_LINUX && !text.contains(&0) => Err(ProgramError::NoShebang),
        _binary => Ok(()),
    }
}

fn check_shebang(line: &[u8]) -> Result<(), ProgramError> {
    let words: Vec<_> = line.split(|byte| b" \t".contains(byte)).filter(|word| !word.is_empty()).collect();
    let require = |name: &[u8]| match Path::new(OsStr::from_bytes(name)) {
        _ if name.contains(&b'\r') => Err(ProgramError::Crlf),
        path if locate(path).is_some_and(|found| is_executable(&found)) => Ok(()),
        path => Err(ProgramError::Interpreter(path.to_owned())),
    };
    match words.as_slice() {
        [] => Err(ProgramError::NoShebang),
        [env, name] if env.ends_with(b"/env") && !name.starts_with(b"-") => require(env).and(require(name)),
        // Shells reject a carriage return after their options, but Perl, for example, does not.
        [shell, ..] if shell.ends_with(b"sh") && line.ends_with(b"\r") => Err(ProgramError::Crlf),
        [interpreter, ..] => require(interpreter),
    }
}

/// Finds `program` as `execvp` does, but falls back to a file that is not executable. Blocking.
pub fn locate(program: &Path) -> Option<PathBuf> {
    if program.as_os_str().as_bytes().contains(&b'/') {
        return program.exists().then(|| program.to_owned());
    }
    let dirs = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let files = std::env::split_paths(&dirs).map(|dir| dir.join(program)).filter(|path| path.is_file());
    files.min_by_key(|path| !is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    // Other errors mean that the check itself is unavailable, as under some seccomp filters.
    path.is_file() && accessat(CWD, path, Access::EXEC_OK, AtFlags::EACCESS) != Err(rustix::io::Errno::ACCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_is_rejected_only_if_it_cannot_work() {
        for line in ["/bin/sh", " /bin/sh\t-eu ", "/usr/bin/env sh", "/usr/bin/env -S sh -e", "/bin/cat -w\r"] {
            assert_eq!(check_shebang(line.as_bytes()), Ok(()), "{line}");
        }
        for line in ["/bin/sh\r", "/bin/sh -e\r", "/usr/bin/env sh\r"] {
            assert_eq!(check_shebang(line.as_bytes()), Err(ProgramError::Crlf), "{line}");
        }
        assert_eq!(check_shebang(b"/usr/bin/env absent"), Err(ProgramError::Interpreter("absent".into())));
    }
}
