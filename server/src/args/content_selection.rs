//! The repeatable `--content` flag, whose values merge into one selection.

use std::str::FromStr;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use glob::Pattern;
use grapevine_base::name_filter::{NameFilter, mistake};

const FLAG: &str = "content";

/// Selects the files whose content a peer downloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContentSelection {
    All,
    None,
    /// Files whose names match a glob pattern.
    Matching(Pattern),
    /// Files whose names match any of several patterns.
    Filter(NameFilter),
}

impl ContentSelection {
    pub(crate) fn patterns(&self) -> Vec<Pattern> {
        match self {
            Self::All | Self::None => Vec::new(),
            Self::Matching(pattern) => vec![pattern.clone()],
            Self::Filter(filter) => filter.patterns().cloned().collect(),
        }
    }

    /// Returns a warning for each pattern that is valid but probably a mistake.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let warning = |pattern: &Pattern| {
            let text = pattern.as_str();
            let reason = if let Some(reason) = mistake(text) {
                reason
            } else if text.contains('/') && !text.starts_with("**/") {
                "matches only names that contain `/`; the owner is not part of the name"
            } else if ["all", "none"].iter().any(|keyword| text.eq_ignore_ascii_case(keyword)) {
                "is a file name when it is part of a comma-separated list"
            } else {
                return None;
            };
            Some(format!("--content {text:?} {reason}"))
        };
        self.patterns().iter().filter_map(warning).collect()
    }
}

impl FromStr for ContentSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let filter = match text.trim().to_lowercase().as_str() {
            "all" => return Ok(Self::All),
            "none" => return Ok(Self::None),
            "" => return Err("expected all, none or a pattern".to_owned()),
            _ => Self::Filter(NameFilter::parse(text).map_err(|error| error.to_string())?),
        };
        Ok(<[Pattern; 1]>::try_from(filter.patterns()).map_or(filter, |[only]| Self::Matching(only)))
    }
}

// clap derives a repeatable flag only for a `Vec` field.
impl Args for ContentSelection {
    fn augment_args(command: Command) -> Command {
        let flag = Arg::new(FLAG).long(FLAG).value_name("all|none|PATTERN").env("GRAPEVINE_CONTENT");
        command.arg(flag.action(ArgAction::Append).default_value("all").value_parser(Self::from_str).help(
            "Files to download: `all`, `none`, or comma-separated file name patterns such as `*.conf,*.{tar,zip}` \
             (repeatable). Peers always receive the metadata of every file",
        ))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ContentSelection {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut values: Vec<&Self> = matches.get_many(FLAG).into_iter().flatten().collect();
        values.dedup();
        let invalid = |message| Err(clap::Error::raw(ErrorKind::ValueValidation, message));
        match values.as_slice() {
            [] => invalid("--content is an empty list; use all, none or a pattern"),
            [only] => Ok((*only).clone()),
            _ if values.contains(&&Self::None) => invalid("--content none cannot be combined with other values"),
            _ if values.contains(&&Self::All) => Ok(Self::All),
            _ => Ok(Self::Filter(values.iter().flat_map(|value| value.patterns()).collect())),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_none_and_patterns() {
        assert_eq!(["ALL", "None "].map(str::parse), [Ok(ContentSelection::All), Ok(ContentSelection::None)]);
        let Ok(ContentSelection::Matching(pattern)) = "*.conf".parse() else { panic!("expected a pattern") };
        assert!(pattern.matches("a.conf") && !pattern.matches("a.txt"));
        assert!("a[".parse::<ContentSelection>().is_err() && "".parse::<ContentSelection>().is_err());
    }

    #[test]
    fn likely_mistakes_cause_a_warning() {
        let warnings = |text: &str| text.parse::<ContentSelection>().unwrap().warnings().len();
        assert_eq!(["ann/*", "*,!*.iso", "*.{a,b", "*.a *.b", "*.a;*.b", "all,*.a", "'*.a'"].map(warnings), [1; 7]);
        assert_eq!(["all", "*.a, *.{b,c}", "**/*.a", "annual report*"].map(warnings), [0; 4]);
    }
}
