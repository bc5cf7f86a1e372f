//! The content that waits for the user to review its changes before it is published.

use std::rc::Rc;

use leptos::prelude::*;
use shared::ids::{UserId, Version};
use shared::wire::rest::FileOut;
use web_sys::File;

use super::{Job, Uploads};
use crate::folder::Folder;
use crate::rest::upload::{Target, Terms};

#[derive(Debug, Clone, Default)]
pub(crate) struct Draft {
    /// `OWNER/NAME`, or the beginning of it.
    pub(crate) name: String,
    pub(crate) terms: Terms,
    pub(crate) source: Option<Source>,
}

#[derive(Debug, Clone)]
pub(crate) enum Source {
    File(File),
    Folder(Rc<Folder>),
    /// A version of another name, to promote.
    Version(Box<FileOut>),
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

    pub(super) fn has_draft(self) -> bool {
        !self.drafts.read_untracked().is_empty()
    }

    pub(crate) fn remove_draft(self, number: u32) {
        self.offered.update(Vec::clear);
        self.drafts.update(|drafts| drafts.retain(|(other, _)| *other != number));
    }

    /// Queues a reviewed `file`, which replaces no other version than `base`. It may be the archive of `folder`.
    pub(crate) fn publish(
        self,
        (owner, name): (UserId, String),
        base: Option<Version>,
        file: File,
        folder: Option<Rc<Folder>>,
        terms: Terms,
    ) {
        let title = if folder.is_some() { format!("{name}/") } else { name.clone() };
        self.add_job(Job { name, title, terms, folder, ..Job::new(owner, file, Target::Publish { version: base }) });
    }

    pub(super) fn hold_for_review(self, Job { user, name, terms, file, folder, .. }: Job) {
        let source = Some(folder.map_or(Source::File(file), Source::Folder));
        self.add_draft(Draft { name: format!("{user}/{name}"), terms, source });
    }
}
