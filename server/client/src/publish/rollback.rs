//! `grapevine rollback`: gets the server's plan, describes it and carries it out.

use grapevine_base::hint::Hint;
use grapevine_base::names::{Name, QualifiedName};
use grapevine_control::rollout::rollback::Goal;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::rollback::{RollbackAction, RollbackMember, RollbackPlan};
use reqwest::StatusCode;
use shared::format::{listed, printable};
use shared::wire::rest::FileOut;

use crate::client::names::Restore;
use crate::error::ClientError;
use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

/// A plan that changes, joins or reports something.
#[derive(Debug)]
pub struct Planned {
    pub plan: RollbackPlan,
    name: Name,
    goal: Goal,
    /// The version `plan.latest`.
    latest: FileOut,
}

impl Planned {
    fn hint(&self) -> Hint {
        Hint::for_name("rollback", &self.latest.owner_id, &self.latest.filename)
    }

    /// Says what the command does. A discard and a join also say what stays, and how to leave that.
    pub fn describe(&self) -> String {
        let RollbackPlan { action, latest, from, to, can_go_further, with, services, .. } = &self.plan;
        let name = &self.name;
        let further = if *can_go_further && from > latest {
            format!("; to leave v{latest} too, run {}", self.hint().flag("from", latest))
        } else {
            String::new()
        };
        let others: Vec<_> = with.iter().map(|it| it.name.clone()).collect();

        printable(&match action {
            RollbackAction::Publish if to == latest => {
                format!("{name} stays on v{latest}; machines where it has failed try it again")
            }
            RollbackAction::Publish => {
                let used = if services.is_empty() { String::new() } else { format!(" (used by {})", listed(services)) };
                let others = with.iter().map(RollbackMember::describe);
                let text = others
                    .fold(format!("rolling {name} back from v{from} to v{to}{used}"), |text, it| text + "; " + &it);
                if self.goal == Goal::Latest {
                    format!("{text}; to repeat or hurry this, add --from {from}")
                } else {
                    text
                }
            }
            RollbackAction::Discard if others.is_empty() => {
                format!("discarding the candidate v{from} of {name}; the machines stay on v{latest}{further}")
            }
            RollbackAction::Discard => format!(
                "discarding the candidates of {name} and {}; the machines stay on {name} v{latest}{further}",
                others.join(", ")
            ),
            RollbackAction::Join if from > latest => {
                format!(
                    "the candidate v{from} of {name} is already discarded; the machines return to v{latest}{further}"
                )
            }
            RollbackAction::Join => format!("{name} is already rolled back from v{from} to v{to}, as v{latest}"),
            _ => format!("{name} was already rolled back from v{from} to v{to}, and has changed again since"),
        })
    }

    /// Returns the question to ask before a doubtful plan. It names the other choice.
    pub fn question(&self) -> Option<String> {
        let RollbackPlan { latest, to, skipped, with, .. } = &self.plan;
        let others: String = with.iter().map(|it| it.describe() + ". ").collect();
        let otherwise = match skipped.first() {
            Some(newest) => {
                format!("To return to v{} instead, run {}.", newest.version, self.hint().flag("to", newest.version))
            }
            None => format!("To keep v{latest}, answer no."),
        };
        self.plan
            .is_doubtful()
            .then(|| format!("{others}{otherwise}\nReplace {} v{latest} with the content of v{to}?", self.name))
    }
}

impl Session {
    /// Prints the plan's warnings. Fails if there is nothing to return to.
    pub async fn plan_rollback(&self, name: &Name, goal: Goal) -> Result<Planned, PublishError> {
        let mut latest = match self.latest(name).await {
            Err(missing @ PublishError::Refused(_)) => return Err(self.explain_service(name).await.unwrap_or(missing)),
            found => found?,
        };
        if let Goal::To(version) = goal {
            self.version(name, &latest, version).await?;
        }

        let mut plan = self.client.rollback_plan(&latest.id, goal).await?;
        if plan.latest != latest.version {
            latest = self.version(name, &latest, plan.latest).await?;
        }
        if matches!(goal, Goal::To(_)) {
            plan.with.clear();
        }
        plan.warnings().iter().for_each(|warning| warn(warning));

        let history = self.history_hint(name);
        let problem = match plan.action {
            RollbackAction::Publish | RollbackAction::Discard | RollbackAction::Join | RollbackAction::Past => {
                return Ok(Planned { plan, name: name.clone(), goal, latest });
            }
            RollbackAction::NoEarlierVersion => "has no earlier version whose content is retained".to_owned(),
            RollbackAction::NoGoodVersion => {
                format!("has no earlier version that is known to be good; see {history}, and pass --to")
            }
            RollbackAction::NotCurrent if plan.from > plan.latest => format!("has no v{}; see {history}", plan.from),
            RollbackAction::NotCurrent => {
                format!("has changed since v{}, so nothing was rolled back; see {history}", plan.from)
            }
        };
        Err(PublishError::Refused(format!("{name} {problem}")))
    }

    /// Carries out a plan. Fails if the name has changed since, unless by the same rollback.
    pub async fn restore(&self, planned: &Planned, is_now: bool) -> Result<PublishOut, PublishError> {
        let result = self.send_rollback(planned, is_now).await;
        let Err(PublishError::Client(ClientError::Rejected { status: StatusCode::PRECONDITION_FAILED, .. })) = result
        else {
            return result;
        };

        // Two operators may have typed the same command.
        match self.plan_rollback(&planned.name, Goal::From(planned.plan.from)).await {
            Ok(again) if again.plan.action == RollbackAction::Join && again.plan.to == planned.plan.to => {
                self.send_rollback(&again, is_now).await
            }
            Ok(_) | Err(_) => result,
        }
    }

    async fn send_rollback(&self, planned: &Planned, is_now: bool) -> Result<PublishOut, PublishError> {
        let Planned { plan, name, goal, latest } = planned;
        let unchanged = |file, with| PublishOut { file, changed: false, stages: None, with };
        let mut joined = Vec::new();
        for member in plan.with.iter().filter(|_| plan.action == RollbackAction::Join) {
            let Ok(QualifiedName { owner, name }) = member.name.parse() else { continue };
            let client = self.client.acting_for(Some(owner));
            let file = client.named(&name).await?;
            joined.extend(file.map(|file| unchanged(file, Vec::new())));
        }
        // A request without `now` would end the hurry of an earlier one.
        if plan.action == RollbackAction::Past || (plan.action == RollbackAction::Join && !is_now) {
            return Ok(unchanged(latest.clone(), joined));
        }

        let target = self.version(name, latest, plan.version()).await?;
        let options =
            Restore { is_now, is_alone: matches!(goal, Goal::To(_)), if_changed_at: plan.changed_at.as_deref() };
        let mut published = self.client.restore(latest, target.version, options).await?;
        published.with.extend(joined);
        Ok(published)
    }

    /// Lists the commands for a service's names. It chooses none, because a name may belong to many other services.
    async fn explain_service(&self, name: &Name) -> Option<PublishError> {
        let service = self.client.once().service(name.as_str()).await.ok()?;
        let published = service.names.iter().filter(|it| it.version.is_some());
        let names = published.filter_map(|it| it.name.parse::<QualifiedName>().ok());
        let commands = names.map(|it| Hint::for_name("rollback", it.owner.as_str(), it.name.as_str()).to_string());
        let commands = commands.reduce(|earlier, next| format!("{earlier} or {next}"))?;
        Some(PublishError::Refused(format!("{name} is a service; to roll back one of its artifacts, run {commands}")))
    }
}
