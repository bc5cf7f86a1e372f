//! A field for a whole number, which says what it accepts and has no value while it holds anything else.

use dashboard::api::RestError;
use leptos::html::Input;
use leptos::prelude::*;

use crate::components::reactive::{flag, text};

/// Copies share state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NumberField {
    label: &'static str,
    min: u64,
    max: u64,
    value: RwSignal<Option<u64>>,
    input: NodeRef<Input>,
}

impl NumberField {
    pub(crate) fn new(label: &'static str, min: u64, max: u64, initial: u64) -> Self {
        Self { label, min, max, value: RwSignal::new(Some(initial)), input: NodeRef::new() }
    }

    /// Fails with the message for an action that needs the number. Reactive.
    pub(crate) fn get<T: TryFrom<u64>>(self) -> Result<T, RestError> {
        let value = self.value.get().and_then(|value| value.try_into().ok());
        value.ok_or_else(|| RestError::refusal(&format!("{} must be {}", self.label, self.accepted())))
    }

    pub(crate) fn set(self, value: u64) {
        self.value.set(Some(value));
        if let Some(input) = self.input.get_untracked() {
            input.set_value(&value.to_string());
        }
    }

    fn accepted(self) -> String {
        format!("a whole number from {} to {}", self.min, self.max)
    }

    pub(crate) fn view(self) -> AnyView {
        let Self { label, min, max, value, input } = self;
        let edit =
            move |event| value.set(event_target_value(&event).parse().ok().filter(|it| (min..=max).contains(it)));
        view! {
            <label>
                {label}
                <input
                    type="number"
                    min=min.to_string()
                    max=max.to_string()
                    value=value.get_untracked().map(|value| value.to_string()).unwrap_or_default()
                    aria-invalid=text(move || value.get().is_none().to_string())
                    node_ref=input
                    on:input=edit
                />
                <small class="error" hidden=flag(move || value.get().is_some())>{format!("Enter {}.", self.accepted())}</small>
            </label>
        }
        .into_any()
    }
}
