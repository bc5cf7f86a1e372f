//! Defines a released argument type as a subset of the current one, so that each flag is declared only once.

use clap::error::ErrorKind;

/// A released type whose values are a subset of `Current`'s.
pub(crate) trait Released<Current>: Sized {
    fn into_current(self) -> Current;

    /// Fails instead of dropping a setting: without `--dry-run` or `--readers`, a push would do harm.
    fn from_current(current: Current) -> Result<Self, Unreleased>;
}

impl<T> Released<T> for T {
    fn into_current(self) -> T {
        self
    }

    fn from_current(current: T) -> Result<Self, Unreleased> {
        Ok(current)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0} is available only in the grapevine binary")]
pub(crate) struct Unreleased(pub(super) String);

impl From<Unreleased> for clap::Error {
    fn from(error: Unreleased) -> Self {
        Self::raw(ErrorKind::UnknownArgument, error)
    }
}

pub(super) fn refuse_if_set<T: Default + PartialEq>(field: &str, value: &T) -> Result<(), Unreleased> {
    if *value == T::default() { Ok(()) } else { Err(Unreleased(format!("--{}", field.replace('_', "-")))) }
}

/// Defines a struct with the listed fields of `$current`. The fields after `without` are those that it lacks.
macro_rules! frozen_struct {
    ($(#[$meta:meta])* $name:ident = $current:ty { $($field:ident: $type:ty,)* } without { $($later:ident),* }) => {
        #[derive(Clone)]
        $(#[$meta])*
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl Released<$current> for $name {
            fn into_current(self) -> $current {
                type Current = $current;
                Current { $($field: self.$field.into_current(),)* $($later: Default::default(),)* }
            }

            fn from_current(current: $current) -> Result<Self, Unreleased> {
                $($crate::released::frozen::refuse_if_set(stringify!($later), &current.$later)?;)*
                Ok(Self { $($field: Released::from_current(current.$field)?,)* })
            }
        }

        impl clap::Args for $name {
            fn augment_args(command: clap::Command) -> clap::Command {
                <$current>::augment_args(command)
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                <$current>::augment_args_for_update(command)
            }
        }

        parsed_as!($name = $current);
    };
}

/// Defines an enum with the listed variants of `$current`.
macro_rules! frozen_enum {
    ($name:ident = $current:ty { $($variant:ident($type:ty),)* } renamed { $($old:ident($old_type:ty) => $new:ident)? }) => {
        #[derive(Debug, Clone)]
        pub enum $name {
            $($variant($type),)*
            $($old($old_type),)?
        }

        impl Released<$current> for $name {
            fn into_current(self) -> $current {
                type Current = $current;
                match self {
                    $(Self::$variant(flags) => Current::$variant(flags.into_current()),)*
                    $(Self::$old(flags) => Current::$new(flags),)?
                }
            }

            fn from_current(current: $current) -> Result<Self, Unreleased> {
                type Current = $current;
                match current {
                    $(Current::$variant(flags) => Released::from_current(flags).map(Self::$variant),)*
                    $(Current::$new(flags) => Ok(Self::$old(flags)),)?
                    #[allow(unreachable_patterns, clippy::allow_attributes, reason = "an enum may have no later variant")]
                    _ => Err(Unreleased("this command".to_owned())),
                }
            }
        }

        impl clap::Subcommand for $name {
            fn augment_subcommands(command: clap::Command) -> clap::Command {
                <$current>::augment_subcommands(command)
            }

            fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
                <$current>::augment_subcommands_for_update(command)
            }

            fn has_subcommand(name: &str) -> bool {
                <$current>::has_subcommand(name)
            }
        }

        parsed_as!($name = $current);
    };
}

macro_rules! parsed_as {
    ($name:ident = $current:ty) => {
        impl clap::FromArgMatches for $name {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
                Ok(Self::from_current(<$current>::from_arg_matches(matches)?)?)
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
                let mut current: $current = self.clone().into_current();
                current.update_from_arg_matches(matches)?;
                *self = Self::from_current(current)?;
                Ok(())
            }
        }
    };
}
