//! The form that sets and clears a name's policy.

use dashboard::releases::policy::PolicyText;
use grapevine_control::wire::policy::Policy;
use leptos::ev::SubmitEvent;
use leptos::prelude::*;

use super::state::NamePage;
use crate::components::focus;
use crate::components::list_controls::text_field;
use crate::components::reactive::{click, text};
use crate::rest;

pub(super) const BUTTON_ID: &str = "policy-button";

pub(super) fn form(page: NamePage, is_open: RwSignal<bool>) -> AnyView {
    let stored = untrack(|| page.release.map(|release| release.stored_policy.clone())).flatten();
    let has_policy = stored.is_some();
    let declared = untrack(|| page.release.map(|release| release.service_policy.clone())).flatten();
    let initial = PolicyText::of(&stored.or(declared).unwrap_or_default());
    let stages = RwSignal::new(initial.stages);
    let max_parallel = RwSignal::new(initial.max_parallel);
    let max_failures = RwSignal::new(initial.max_failures);
    let soak = RwSignal::new(initial.soak);
    let is_by_zone = RwSignal::new(initial.one_zone_at_a_time);
    let error = RwSignal::new(String::new());
    let store = move |policy: Option<Policy>| {
        let done =
            if policy.is_some() { "Saved the policy. It applies to the next rollout." } else { "Cleared the policy." };
        page.send(done, async move |user, id| rest::releases::set_policy(&user, &id, policy.as_ref()).await);
        is_open.set(false);
        focus::when_lost(|| focus::by_id(BUTTON_ID));
    };
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        let entered = PolicyText {
            stages: stages.get_untracked(),
            max_parallel: max_parallel.get_untracked(),
            max_failures: max_failures.get_untracked(),
            soak: soak.get_untracked(),
            one_zone_at_a_time: is_by_zone.get_untracked(),
        };
        match entered.parse() {
            Ok(policy) => store(Some(policy)),
            Err(reason) => error.set(format!("Cannot save the policy: {reason}.")),
        }
    };
    view! {
        <form class="inline policy" aria-label="Policy" on:submit=submit>
            {text_field("Stages", "policy-stages", stages)}
            {text_field("At once", "policy-parallel", max_parallel)}
            {text_field("Failures allowed", "policy-failures", max_failures)}
            {text_field("Soak", "policy-soak", soak)}
            <label>
                <input
                    type="checkbox"
                    id="policy-zones"
                    prop:checked=move || is_by_zone.get()
                    on:change=move |_| is_by_zone.update(|is_set| *is_set = !*is_set)
                />
                " One zone at a time"
            </label>
            <button type="submit" class="primary">"Save"</button>
            <button type="button" hidden=!has_policy on:click=click(move |_| store(None))>"Clear the policy"</button>
            <p class="error" role="alert" data-testid="policy-error">{text(move || error.get())}</p>
        </form>
    }
    .into_any()
}
