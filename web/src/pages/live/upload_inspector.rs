//! The panel beside the trace, which lists the machines that lack the file.

use dashboard::route::{self, Tab};
use dashboard::views;
use grapevine_control::wire::delivery::DeliveryOut;
use leptos::prelude::*;
use shared::ids::FileId;

use crate::components::reactive::{Flag, flag, memo, part, text};
use crate::refetch::Fetched;
use crate::session::Session;

pub(super) fn upload_inspector(session: Session, rollout: Fetched<DeliveryOut>, is_hidden: Flag) -> AnyView {
    let file = memo(move || rollout.map(|rollout| rollout.id.parse::<FileId>().ok()).flatten());
    // The Files view shows only the current user's files. Other files have a rollout page.
    let page = move |file: FileId| {
        let is_listed = session.names.with(|names| names.has(&file.to_string()));
        if is_listed { format!("{}/{file}", Tab::Files.address()) } else { route::rollout(&file) }
    };
    view! {
        <section class="upload-inspector" aria-label="Upload inspector" data-testid="upload-inspector" hidden=is_hidden>
            {part(move || rollout.status("the delivery"))}
            {part(move || rollout.map(views::inspector::upload::overview))}
            <a hidden=flag(move || file.with(Option::is_none)) href=text(move || file.get().map(page).unwrap_or_default())>"Open the file"</a>
        </section>
    }
    .into_any()
}
