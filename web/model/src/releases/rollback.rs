//! Puts the server's plan for a rollback into words. They follow those of `grapevine rollback`.

use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollback::{RollbackAction, RollbackPlan};

use super::{qualified, rollout_warning};
use crate::format::counted;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Prompt {
    /// `confirm` is the label of the button that carries out the plan.
    Question { warning: String, question: String, confirm: &'static str },
    /// The plan changes nothing. `further` is the last good version below the latest, if that is worth offering.
    Nothing { reason: String, further: Option<u64> },
}

impl Prompt {
    pub fn of(release: &ReleaseOut, plan: &RollbackPlan) -> Self {
        let warning = plan.warnings().iter().map(|text| sentence(text)).collect::<Vec<_>>().join(" ");
        let ask = |question, confirm| Self::Question { warning, question, confirm };
        let refuse = |reason: &str| Self::Nothing { reason: reason.to_owned(), further: None };

        match plan.action {
            RollbackAction::Publish if plan.to == plan.latest => ask(retry(release, plan), "Try again"),
            RollbackAction::Publish => ask(replacement(release, plan), "Roll back"),
            RollbackAction::Choose => ask(
                replacement(release, plan) + " To return to another version, choose it in the history.",
                "Roll back",
            ),
            RollbackAction::Join => join(release, plan),
            RollbackAction::NoEarlierVersion => refuse("No earlier version is retained."),
            RollbackAction::NoGoodVersion => {
                refuse("No earlier version is known to be good. Choose one in the history.")
            }
            RollbackAction::Ambiguous => {
                refuse(&format!("Several contents have been v{}. Choose a version in the history.", plan.from))
            }
            RollbackAction::Discard | RollbackAction::Past | RollbackAction::NotCurrent => {
                refuse("The name has changed in the meantime. Look at it again.")
            }
        }
    }
}

/// A version keeps its lower-case letter.
fn sentence(phrase: &str) -> String {
    phrase.strip_prefix("skipping").map_or_else(|| format!("{phrase}."), |rest| format!("Skipping{rest}."))
}

fn retry(release: &ReleaseOut, plan: &RollbackPlan) -> String {
    format!("Try {} {} again on the machines where it has failed?", qualified(release), plan.target())
}

fn replacement(release: &ReleaseOut, plan: &RollbackPlan) -> String {
    let limit = release.policy.as_ref().map(|policy| policy.parallel(release.total() as usize));
    let speed = limit.map_or_else(|| "all at once".to_owned(), |limit| format!("{limit} at a time"));
    let machines = format!("{}, {speed}", counted(release.total().into(), "machine"));
    let machines = if release.is_deployed() { &machines } else { "every machine" };

    let change = format!("{} v{} with the content of {}", qualified(release), plan.latest, plan.target());
    format!("Replace {change} on {machines}?{}", rollout_warning(release))
}

fn join(release: &ReleaseOut, plan: &RollbackPlan) -> Prompt {
    let RollbackPlan { latest, from, finished, .. } = *plan;
    let name = qualified(release);
    let target = plan.target();
    let is_discard = from > latest;

    let reason = if is_discard {
        let verb = if finished { "stay on" } else { "return to" };
        format!("The candidate v{from} of {name} is already discarded. The machines {verb} {target}.")
    } else if finished {
        format!("{name} is already rolled back from v{from} to {target}, as v{latest}, so nothing changes.")
    } else {
        format!("{name} is already being rolled back from v{from} to {target}, as v{latest}.")
    };
    Prompt::Nothing { reason, further: plan.further.filter(|_| finished || is_discard).map(|it| it.to) }
}

#[cfg(test)]
mod tests {
    use grapevine_control::wire::rollback::{Further, SkippedVersion};

    use super::*;
    use crate::releases::tests::release;

    fn plan(action: RollbackAction, from: u64, to: u64) -> RollbackPlan {
        let message = Some("Fix the cart".to_owned());
        let further = Some(Further { to: 2, from: None });
        RollbackPlan { action, latest: 7, from, to, message, further, ..RollbackPlan::default() }
    }

    fn prompt(plan: &RollbackPlan) -> Prompt {
        Prompt::of(&release("shop", &[("live", 2)], None), plan)
    }

    #[test]
    fn question_names_the_skipped_version_and_the_message_of_the_target() {
        let skipped = vec![SkippedVersion { version: 6, objection: "failed on 1 machine".to_owned(), pruned: false }];
        let choice = prompt(&RollbackPlan { skipped, ..plan(RollbackAction::Choose, 7, 5) });

        let Prompt::Question { warning, question, .. } = choice else { panic!("{choice:?}") };
        assert_eq!(warning, "Skipping v6, which failed on 1 machine.");
        assert!(question.starts_with("Replace ci/shop v7 with the content of v5 \"Fix the cart\" on "), "{question}");
        assert!(question.ends_with("choose it in the history."), "{question}");
    }

    #[test]
    fn failed_rollback_is_tried_again() {
        let retry = prompt(&plan(RollbackAction::Publish, 7, 7));
        assert!(matches!(retry, Prompt::Question { confirm: "Try again", .. }), "{retry:?}");
    }

    #[test]
    fn earlier_rollback_is_not_undone_and_leads_further_once_it_has_finished() {
        for (from, to, finished, words, expected) in [
            (6, 5, true, "already rolled back from v6 to v5 \"Fix the cart\", as v7, so nothing changes", Some(2)),
            (6, 5, false, "already being rolled back from v6 to v5", None),
            (8, 7, true, "v8 of ci/shop is already discarded. The machines stay on v7", Some(2)),
            (8, 7, false, "The machines return to v7", Some(2)),
        ] {
            let joined = prompt(&RollbackPlan { finished, ..plan(RollbackAction::Join, from, to) });

            let Prompt::Nothing { reason, further } = joined else { panic!("{joined:?}") };
            assert!(reason.contains(words), "{reason}");
            assert_eq!(further, expected, "{reason}");
        }
    }
}
