//! Every size, rate, duration and path accepts the same spellings as a flag, as a variable and in the file.

use std::any::TypeId;
use std::path::PathBuf;
use std::time::Duration;

use super::{Flag, flags};

/// Placeholders of integers that have no unit.
const UNITLESS: [&str; 6] = ["COUNT", "N", "PEER_PORT", "PERCENT", "PORT", "S"];

fn has_type<T: 'static>(flag: &Flag) -> bool {
    flag.arg.get_value_parser().type_id() == TypeId::of::<T>()
}

/// Returns two spellings of one value that is within the flag's range.
fn spellings(flag: &Flag) -> Option<(&'static str, String)> {
    let placeholder = flag.arg.get_value_names().map_or("", |names| names[0].as_str());
    let (typed, plain) = match (placeholder, flag.name()) {
        (_, "config" | "on-held") => return None, // These files must exist; see `config_file`.
        _ if has_type::<PathBuf>(flag) => {
            return Some(("~/a", std::env::home_dir().unwrap().join("a").display().to_string()));
        }
        ("SIZE", "payload") => ("0.5 kib", "512"),
        ("SIZE", _) => ("1.5 kb", "1500"),
        ("RATE", _) => ("1.5MiB/s", "1572864"),
        ("DURATION", "pace" | "race-ms") => ("0.5s", "500"),
        ("DURATION", "expires") => ("1y", "8766h"),
        ("DURATION", _) => ("1h30m", "5400"),
        _ => {
            let types = [has_type::<u16>, has_type::<u32>, has_type::<u64>, has_type::<usize>, has_type::<f64>];
            let is_quantity = types.iter().any(|has| has(flag)) && !UNITLESS.contains(&placeholder);
            assert!(!is_quantity && !has_type::<Duration>(flag), "{}: use SIZE, RATE or DURATION", flag.full_name());
            return None;
        }
    };
    Some((typed, plain.to_owned()))
}

#[test]
fn list_variables_allow_spaces_and_empty_items() {
    for flag in flags().iter().filter(|flag| flag.arg.get_value_delimiter().is_some()) {
        let item = flag.sample();
        let expected = flag.read(&flag.to_args(&format!("{item},{item}")), None).unwrap();
        for list in [format!("{item}, {item},"), format!("'{item}', '{item}'")] {
            assert_eq!(flag.read(&[], Some(&list)).unwrap(), expected, "{}", flag.full_name());
        }
        assert_eq!(flag.read(&[], Some("''")).ok(), flag.read(&[], None).ok(), "{}", flag.full_name());
    }
}

mod slow {
    use super::*;

    #[test]
    fn every_quantity_and_path_uses_the_shared_parser() {
        for flag in flags() {
            let Some((typed, plain)) = spellings(&flag) else { continue };
            let expected = flag.read(&flag.to_args(&plain), None).unwrap();
            let variable = flag.read(&[], Some(&format!("\"{typed}\"\r")));
            for read in [flag.read(&flag.to_args(typed), None), variable, flag.read_with_file(typed)] {
                assert_eq!(read.unwrap(), expected, "{}", flag.full_name());
            }
        }
    }
}
