//! Flags that the released argument types have no field for. Internal.
//!
//! Define such flags in a private `Args` type, attach it to its command with `#[command(args = added::args::<T>())]`,
//! and read it with [`Added::get`].

use std::ffi::OsStr;
use std::fmt;

use clap::{Arg, ArgMatches, Args, Command};

/// The parsed arguments of the selected command. The default has none.
#[derive(Clone, Default)]
pub struct Added(Option<ArgMatches>);

impl Added {
    pub(crate) fn new(matches: ArgMatches) -> Self {
        Self(Some(matches))
    }

    /// Returns the flags of a type that is attached to the selected command.
    ///
    /// # Errors
    /// Fails if the type is not attached to it.
    pub fn get<T: Args + Default>(&self) -> Result<T, clap::Error> {
        self.0.as_ref().map_or_else(|| Ok(T::default()), T::from_arg_matches)
    }

    /// Returns the unparsed values of one of the selected command's arguments.
    pub(crate) fn raw(&self, id: &str) -> impl Iterator<Item = &OsStr> {
        self.0.iter().filter_map(move |matches| matches.get_raw(id)).flatten()
    }
}

impl fmt::Debug for Added {
    /// Omits the values, which include secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Added")
    }
}

pub(super) fn args<T: Args>() -> Vec<Arg> {
    T::augment_args(Command::default()).get_arguments().cloned().collect()
}
