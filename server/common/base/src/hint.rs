//! Formats the commands that messages suggest, so that they reach the same server, user or data directory as this process.

use std::fmt;
use std::sync::OnceLock;

use shared::format::printable;

use crate::spelling::is_reader;

static CONTEXT: OnceLock<Context> = OnceLock::new();

/// The settings of this process that a suggested command needs. Flags are pairs of a long name and a value.
#[derive(Debug, Clone, Default)]
pub struct Context {
    /// The flags that select a server and a user, except those from the environment, which the next command inherits.
    pub connection: Vec<(&'static str, String)>,
    /// The same for the flags that select a data directory.
    pub directory: Vec<(&'static str, String)>,
    /// The user that the environment selects.
    pub inherited_user: Option<String>,
    /// Whether the data directory belongs to a packaged service.
    pub needs_sudo: bool,
    /// Whether the command can connect to a server. The hints of a server reach clients on other machines.
    pub is_client: bool,
}

impl Context {
    /// Applies to all later hints of this process. Only the first call has an effect.
    pub fn install(self) {
        CONTEXT.get_or_init(|| self);
    }

    fn current() -> Self {
        CONTEXT.get().cloned().unwrap_or_default()
    }
}

/// A suggested command. It is displayed in backticks, quoted for a POSIX shell.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Hint {
    needs_sudo: bool,
    command: &'static str,
    operands: Vec<String>,
    options: Option<&'static str>,
    flags: Vec<(&'static str, String)>,
}

impl Hint {
    /// Suggests a command that connects to the server.
    pub fn client(command: &'static str) -> Self {
        Self { command, flags: Context::current().connection, ..Self::default() }
    }

    /// Suggests a command for one of `owner`'s names, with the owner unless that is known to be the reader.
    pub fn for_name(command: &'static str, owner: &str, name: &str) -> Self {
        if is_reader(owner) {
            return Self::client(command).operand(name);
        }
        if owner.contains('/') {
            // `OWNER/NAME` ends the owner at its first slash.
            return Self::client(command).operand(name).user(owner);
        }
        Self::client(command).operand(&format!("{owner}/{name}"))
    }

    /// Suggests a command that works in the data directory.
    pub fn local(command: &'static str) -> Self {
        let Context { directory, needs_sudo, .. } = Context::current();
        Self { needs_sudo, command, flags: directory, ..Self::default() }
    }

    /// Suggests a command for accounts. A server sends it to a client, which cannot use the server's data directory.
    pub fn for_accounts(command: &'static str) -> Self {
        if Context::current().is_client { Self::local(command) } else { Self::client(command) }
    }

    pub fn operand(self, operand: &str) -> Self {
        self.operands([operand])
    }

    pub fn operands<const N: usize>(self, operands: [&str; N]) -> Self {
        Self { operands: operands.map(str::to_owned).into(), ..self }
    }

    /// Adds literal text after the operand, such as `--wait 1h`.
    pub fn options(self, options: &'static str) -> Self {
        Self { options: Some(options), ..self }
    }

    /// Suggests undoing a `change` of one of `owner`'s names, which is safe to repeat. That is an operation or a version.
    pub fn rollback(owner: &str, name: &str, change: impl fmt::Display) -> Self {
        Self::for_name("rollback", owner, name).flag("from", change)
    }

    /// Adds a flag before those of the connection.
    pub fn flag(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.flags.insert(0, (name, value.to_string()));
        self
    }

    /// Acts for `user`, whichever user this process acts for.
    pub fn user(mut self, user: &str) -> Self {
        self.flags.retain(|(flag, _)| *flag != "user");
        if Context::current().inherited_user.as_deref() != Some(user) {
            self.flags.insert(0, ("user", user.to_owned()));
        }
        self
    }
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = self.flags.iter().map(|(flag, value)| {
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            // A switch has no value.
            if value.is_empty() { format!("--{flag}") } else { format!("--{flag}{separator}{}", quote(value)) }
        });
        let mut words: Vec<_> = self.options.map(str::to_owned).into_iter().chain(flags).collect();
        let operands = self.operands.iter().map(|operand| quote(operand));
        if self.operands.iter().any(|operand| operand.starts_with('-')) {
            words.push("--".to_owned());
            words.extend(operands);
        } else {
            words.splice(..0, operands);
        }
        words.insert(0, self.command.to_owned());

        let sudo = if self.needs_sudo { "sudo " } else { "" };
        write!(f, "`{sudo}grapevine {}`", words.join(" "))
    }
}

/// Returns untrusted text as one printable word of a POSIX shell.
pub fn quote(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "+,-./:@_".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", printable(text).replace('\'', r"'\''")) }
}
