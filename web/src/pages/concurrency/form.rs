//! The parameters of a lab run.

use std::ops::RangeInclusive;

use dashboard::api::RestError;
use leptos::prelude::*;
use shared::wire::lab::LabConfig;

use crate::components::number_field::NumberField;

type Number = fn(&mut LabConfig) -> &mut u32;

const PARAMETERS: [(&str, RangeInclusive<u32>, Number); 8] = [
    ("Producers", LabConfig::THREADS, |config| &mut config.producers),
    ("Permits", LabConfig::THREADS, |config| &mut config.permits),
    ("Consumers", LabConfig::THREADS, |config| &mut config.consumers),
    ("Items per producer", LabConfig::PACKETS, |config| &mut config.packets),
    ("Queue capacity", LabConfig::PACKETS, |config| &mut config.queue_capacity),
    ("Work (ms)", LabConfig::WORK_MS, |config| &mut config.work_ms),
    ("Race threads", LabConfig::THREADS, |config| &mut config.race_threads),
    ("Race (ms)", LabConfig::RACE_MS, |config| &mut config.race_ms),
];

/// Copies share state.
#[derive(Clone, Copy)]
pub(super) struct Form([(NumberField, Number); PARAMETERS.len()]);

impl Form {
    pub(super) fn new() -> Self {
        Self(PARAMETERS.map(|(label, range, number)| {
            let initial = *number(&mut LabConfig::default());
            (NumberField::new(label, (*range.start()).into(), (*range.end()).into(), initial.into()), number)
        }))
    }

    /// Reactive.
    pub(super) fn config(&self) -> Result<LabConfig, RestError> {
        let mut config = LabConfig::default();
        for (field, number) in self.0 {
            *number(&mut config) = field.get()?;
        }
        Ok(config)
    }

    pub(super) fn show(&self, mut config: LabConfig) {
        for (field, number) in self.0 {
            field.set((*number(&mut config)).into());
        }
    }

    pub(super) fn view(&self) -> AnyView {
        view! { <div class="fields experiment">{self.0.map(|(field, _)| field.view())}</div> }.into_any()
    }
}
