//! Reads the TOML configuration file and selects the values that apply to one command.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command};
use grapevine_base::text;
use toml::{Table, Value};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::config::ConfigError;
use crate::config::keys::{DATA_DIR, arg_name, dotted, find_arg, normalise};
use crate::config::lines::Lines;

/// Limit on the keys, values, arrays and tables of a file. Parsing takes up to 2 KiB of memory for each.
const MAX_ITEMS: usize = 50_000;

/// A configuration file whose keys are all known. Values are checked only for the command that runs.
pub(super) struct ConfigFile<'a> {
    pub(super) path: &'a Path,
    /// Values by table and flag name. A table is named by its dotted command path, and the top level by `""`.
    tables: BTreeMap<String, BTreeMap<String, Setting<Value>>>,
    pub(super) lines: Lines,
}

/// A value, with its dotted key as the file spells it.
pub(super) struct Setting<T> {
    pub(super) key: String,
    pub(super) value: T,
}

impl<'a> ConfigFile<'a> {
    pub(super) fn read(path: &'a Path, root: &Command) -> Result<Self, ConfigError> {
        let text = text::read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let table =
            parse(&text).map_err(|(line, reason)| ConfigError::Syntax { path: path.to_owned(), line, reason })?;
        let mut file = Self { path, tables: BTreeMap::new(), lines: Lines::new(&text) };
        file.add_table("", "", table, root)?;
        Ok(file)
    }

    /// `spelling` is the table's `name` as the file has it, which may be an alias.
    fn add_table(&mut self, name: &str, spelling: &str, table: Table, command: &Command) -> Result<(), ConfigError> {
        let mut values = BTreeMap::new();
        for (key, value) in table {
            let flag = normalise(&key);
            let key = dotted(spelling, &key);
            match (value, command.find_subcommand(&flag)) {
                (Value::Table(table), Some(child)) => {
                    self.add_table(&dotted(name, child.get_name()), &key, table, child)?;
                }
                (value, _) if find_arg(command, &flag).is_some() || (name.is_empty() && flag == DATA_DIR) => {
                    if values.insert(flag, Setting { key: key.clone(), value }).is_some() {
                        return Err(self.invalid(&key, "it is set twice with different spellings"));
                    }
                }
                _ => return Err(ConfigError::UnknownKey { path: self.path.to_owned(), key }),
            }
        }
        self.tables.entry(name.to_owned()).or_default().extend(values);
        Ok(())
    }

    pub(super) fn has_shared_storage(&self) -> bool {
        self.tables
            .get("serve")
            .is_some_and(|table| table.contains_key("database-url") || table.contains_key("blob-url"))
    }

    /// Returns the names of the tables that belong to a runnable command.
    pub(super) fn command_tables<'s>(&'s self, root: &'s Command) -> impl Iterator<Item = &'s str> {
        self.tables.keys().map(String::as_str).filter(move |table| {
            table.split('.').try_fold(root, Command::find_subcommand).is_some_and(|command| !command.has_subcommands())
        })
    }

    /// Returns the values of `arg` for the command whose table is `table`, or `None` if the file does not set it.
    pub(super) fn values(&self, table: &str, arg: &Arg) -> Result<Option<Vec<Setting<String>>>, ConfigError> {
        let flag = arg_name(arg);
        let fallbacks = match (table, flag) {
            (_, DATA_DIR) | ("cluster.join", "machine-name") => self.data_dir_tables(table),
            ("migrate", "database-url" | "blob-url") => &["serve"],
            _ => &[],
        };
        let mut tables = std::iter::once(&table).chain(fallbacks);
        let found = tables.find_map(|table| self.tables.get(*table)?.get(flag));
        let values = |Setting { key, value }: &Setting<Value>| {
            to_arg_values(key, value, arg).map_err(|reason| self.invalid(key, reason))
        };
        found.map(values).transpose()
    }

    /// Returns the tables from which a command inherits `data-dir`, in order. Administrative commands must reach the
    /// directory of the process that this file starts.
    fn data_dir_tables(&self, table: &str) -> &'static [&'static str] {
        match table.split('.').next() {
            Some("serve" | "peer" | "bridge") => &[""],
            Some("cluster" | "fsck") if !self.tables.contains_key("serve") => &["peer", "bridge", ""],
            _ => &["serve", ""],
        }
    }

    fn invalid(&self, key: &str, reason: &str) -> ConfigError {
        let place = self.lines.place(self.path, key);
        ConfigError::Flags(format!("the configuration file {place} has an invalid {key:?}: {reason}"))
    }
}

/// Fails with a line number and a reason. The error's `Display` would quote the line, which may contain a secret.
pub(super) fn parse(text: &str) -> Result<Table, (usize, String)> {
    let line_at = |offset: usize| text.get(..offset).map_or(1, |before| before.split('\n').count());
    if let Some(offset) = item_offsets(text).nth(MAX_ITEMS) {
        return Err((line_at(offset), format!("the file has more than {MAX_ITEMS} keys and values")));
    }
    text.parse().map_err(|error: toml::de::Error| {
        (error.span().map_or(1, |span| line_at(span.start)), error.message().replace('\n', "; "))
    })
}

/// Finds the keys, values, arrays and tables without parsing them.
pub(super) fn item_offsets(text: &str) -> impl Iterator<Item = usize> {
    // One of these precedes each item.
    let starts = [TokenKind::Dot, TokenKind::Equals, TokenKind::Comma, TokenKind::LeftSquareBracket];
    Source::new(text).lex().filter(move |token| starts.contains(&token.kind())).map(|token| token.span().start())
}

/// Converts a TOML value to argument values, rejecting types that would be misread as text.
fn to_arg_values(key: &str, value: &Value, arg: &Arg) -> Result<Vec<Setting<String>>, &'static str> {
    let is_path = arg.get_value_parser().type_id() == TypeId::of::<PathBuf>();
    // `export = 0` is an attempt to switch exports off, whereas `data-dir = 1` can only name a directory.
    let needs_string = is_path && arg_name(arg) != DATA_DIR;
    let text = match value {
        // Their parsers keep the spaces of names that exist.
        Value::String(text) if is_path || arg_name(arg) == "exclude" => text.clone(),
        Value::String(text) => text.trim().to_owned(),
        Value::Boolean(switch) if matches!(arg.get_action(), ArgAction::SetTrue) => switch.to_string(),
        Value::Boolean(_) => return Err("it is not a switch; give it a value or remove the key"),
        Value::Integer(_) | Value::Float(_) if needs_string => return Err("expected a path in quotes, not a number"),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(items) if items.len() > 1 && !matches!(arg.get_action(), ArgAction::Append) => {
            return Err("expected one value, not a list");
        }
        Value::Array(items) => {
            let mut values = Vec::new();
            for (index, item) in items.iter().enumerate() {
                values.extend(to_arg_values(&dotted(key, &index.to_string()), item, arg)?);
            }
            return Ok(values);
        }
        Value::Table(table) if arg_name(arg) == "deploy" => Value::Table(trim_deployment(table.clone())).to_string(),
        Value::Table(_) if arg_name(arg) == "service" => value.to_string(),
        Value::Table(_) => return Err("expected a value, not a table"),
    };
    Ok(vec![Setting { key: key.to_owned(), value: text }])
}

/// Leaves the path to its parser, and the arguments of commands as they are.
fn trim_deployment(mut table: Table) -> Table {
    for (key, value) in &mut table {
        if let Value::String(text) = value
            && normalise(key) != "path"
        {
            *text = text.trim().to_owned();
        }
    }
    table
}
