//! The content that waits for the user to review its changes before it is published.

use leptos::prelude::*;
use shared::ids::{UserId, Version};
use web_sys::File;

use super::{Job, Uploads};
use crate::rest::upload::{Target, Terms};

#[derive(Debug, Clone, Default)]
pub(crate) struct Draft {
    /// `OWNER/NAME`, or the beginning of it.
    pub(crate) name: String,
    pub(crate) message: String,
    pub(crate) content: Option<Content>,
}

#[derive(Debug, Clone)]
pub(crate) struct Content {
    /// For a folder, its archive.
    pub(crate) file: File,
    pub(crate) is_folder: bool,
}

impl Uploads {
    pub(crate) fn add_draft(self, draft: Draft) {
        if let Some(number) = self.next_id() {
            self.drafts.update(|drafts| drafts.push_back((number, draft)));
        }
    }

    /// Returns the draft to review now, with its unique number. Reactive.
    pub(crate) fn first_draft(self) -> Option<(u32, Draft)> {
        self.drafts.with(|drafts| drafts.front().cloned())
    }

    pub(crate) fn remove_draft(self, number: u32) {
        self.drafts.update(|drafts| drafts.retain(|(other, _)| *other != number));
    }

    /// Queues reviewed content, which replaces no other version than `base`.
    pub(crate) fn publish(self, owner: UserId, name: String, base: Option<Version>, content: Content, terms: Terms) {
        let Content { file, is_folder } = content;
        let title = if is_folder { format!("{name}/") } else { name.clone() };
        self.add_job(Job { name, title, terms, is_folder, ..Job::new(owner, file, Target::Publish { version: base }) });
    }

    pub(super) fn hold_for_review(self, id: u32, Job { user, name, terms, file, is_folder, .. }: Job) {
        self.dismiss(id);
        self.add_draft(Draft {
            name: format!("{user}/{name}"),
            message: terms.message,
            content: Some(Content { file, is_folder }),
        });
    }
}
