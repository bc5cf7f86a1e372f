//! `grapevine rollback`: gets the server's plan, describes it and carries it out.

use grapevine_base::hint::Hint;
use grapevine_base::names::{Name, QualifiedName};
use grapevine_base::spelling::spelled;
use grapevine_control::rollout::rollback::Goal;
use grapevine_control::wire::facts::{FleetFacts, HealthState};
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::rollback::{Further, RollbackAction, RollbackMember, RollbackPlan};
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
    fn spelled(&self) -> String {
        spelled(&self.latest.owner_id, &self.latest.filename)
    }

    fn hint(&self) -> Hint {
        Hint::for_name("rollback", &self.latest.owner_id, &self.latest.filename)
    }

    /// Returns whether an earlier rollback or discard has left nothing to do.
    pub fn is_finished(&self) -> bool {
        self.plan.action == RollbackAction::Join && self.plan.finished
    }

    /// Says what the command has done. A discard and a finished rollback also say how to go further back.
    pub fn describe(&self, has_published: bool) -> String {
        let RollbackPlan { action, latest, from, to, finished, with, services, .. } = &self.plan;
        let name = self.spelled();
        let target = self.plan.target();
        let further = self.further();
        let others: Vec<_> = with.iter().map(|it| it.name.clone()).collect();

        printable(&match action {
            RollbackAction::Publish if to == latest => {
                format!("{name} stays on {target}; machines where it has failed try it again")
            }
            RollbackAction::Publish | RollbackAction::Choose if !has_published => {
                format!("{name} already has the content of {target}")
            }
            RollbackAction::Publish | RollbackAction::Choose => {
                let used = if services.is_empty() { String::new() } else { format!(" (used by {})", listed(services)) };
                let others = with.iter().map(RollbackMember::describe);
                others.fold(format!("rolling {name} back from v{from} to {target}{used}"), |text, it| text + "; " + &it)
            }
            RollbackAction::Discard if others.is_empty() => {
                format!("discarding the candidate v{from} of {name}; the machines stay on {target}{further}")
            }
            RollbackAction::Discard => format!(
                "discarding the candidates of {name} and {}; the machines stay on {name} {target}{further}",
                others.join(", ")
            ),
            RollbackAction::Join if from > latest => {
                let verb = if *finished { "stay on" } else { "return to" };
                format!("the candidate v{from} of {name} is already discarded; the machines {verb} {target}{further}")
            }
            RollbackAction::Join if *finished => {
                format!(
                    "{name} is already rolled back from v{from} to {target}, as v{latest}, so nothing has changed{further}"
                )
            }
            RollbackAction::Join => {
                format!("{name} is already being rolled back from v{from} to {target}, as v{latest}")
            }
            _ => format!("{name} was already rolled back from v{from} to v{to}, and has changed again since"),
        })
    }

    fn further(&self) -> String {
        let hint = match self.plan.further {
            None => return String::new(),
            Some(Further { from: Some(operation), .. }) => self.hint().flag("from", operation),
            Some(Further { to, .. }) => self.hint().flag("to", to),
        };
        format!("; to leave v{} too, run {hint}", self.plan.latest)
    }

    /// Says what may help if the service is not healthy although there is nothing left to roll back.
    pub fn remedy(&self, facts: &FleetFacts) -> String {
        if facts.count(HealthState::Offline) + facts.count(HealthState::Stopped) == facts.total() {
            return printable(&format!("no machine of {} is online; see {}", self.name, Hint::client("machines")));
        }

        let restart = |service: &String| Hint::client("restart").operand(service).options("--now").to_string();
        let restarts: Vec<_> = self.plan.services.iter().map(restart).collect();
        let restart = if restarts.is_empty() {
            "push a fix".to_owned()
        } else {
            format!("if it hangs, run {}", restarts.join(" and "))
        };
        printable(&format!("{} is not healthy; {restart}{}", self.name, self.further()))
    }

    /// Returns the command for each retained version that the operator could mean.
    fn choices(&self) -> String {
        let command = |version| self.hint().flag("to", version);
        let good = (self.plan.action == RollbackAction::Choose)
            .then(|| format!("{} for the last good one, {}", command(self.plan.to), self.plan.target()));
        let skipped = self
            .plan
            .skipped
            .iter()
            .filter(|it| !it.pruned)
            .map(|it| format!("{} despite its warning", command(it.version)));
        good.into_iter().chain(skipped).collect::<Vec<_>>().join(", or ")
    }

    /// Refuses a plan that needs a choice, when nobody can be asked.
    pub fn undecided(&self) -> PublishError {
        let name = self.spelled();
        PublishError::Refused(format!(
            "a rollback of {name} would skip a version, so nothing was done; run {}",
            self.choices()
        ))
    }

    /// Returns the question to ask, if the plan needs a choice. It names the other one.
    pub fn question(&self) -> Option<String> {
        let RollbackPlan { action, latest, skipped, with, .. } = &self.plan;
        let others: String = with.iter().map(|it| it.describe() + ". ").collect();
        let otherwise = match skipped.iter().find(|it| !it.pruned) {
            Some(newest) => {
                format!("To return to v{} instead, run {}.", newest.version, self.hint().flag("to", newest.version))
            }
            None => format!("To keep v{latest}, answer no."),
        };
        (*action == RollbackAction::Choose).then(|| {
            format!("{others}{otherwise}\nReplace {} v{latest} with the content of {}?", self.name, self.plan.target())
        })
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
        if !matches!(plan.action, RollbackAction::Discard | RollbackAction::Join) {
            plan.warnings().iter().for_each(|warning| warn(warning));
        }

        let history = self.history_hint(name);
        let planned = Planned { plan, name: name.clone(), goal, latest };
        let RollbackPlan { action, from, latest, operation, .. } = planned.plan;
        let problem = match (action, goal) {
            (
                RollbackAction::Publish
                | RollbackAction::Choose
                | RollbackAction::Discard
                | RollbackAction::Join
                | RollbackAction::Past,
                _,
            ) => {
                return Ok(planned);
            }
            (RollbackAction::NoEarlierVersion, _) => "has no earlier version whose content is retained".to_owned(),
            (RollbackAction::NoGoodVersion, _) => {
                let choices = planned.choices();
                let remedy = if choices.is_empty() { choices } else { format!(", and run {choices}") };
                format!("has no earlier version that is known to be good; see {history}{remedy}")
            }
            (RollbackAction::Ambiguous, _) => {
                let current = operation.map_or_default(|id| {
                    format!(", or to undo the later one, run {}", planned.hint().flag("from", id))
                });
                format!("has had several contents as v{from}, so nothing was rolled back; see {history}{current}")
            }
            (RollbackAction::NotCurrent, Goal::FromOperation(id)) if from == 0 => {
                format!("has no release {id}; see {history}")
            }
            (RollbackAction::NotCurrent, Goal::From(_)) if from > latest => format!("has no v{from}; see {history}"),
            (RollbackAction::NotCurrent, _) => {
                format!("has changed since v{from}, so nothing was rolled back; see {history}")
            }
        };
        Err(PublishError::Refused(format!("{} {problem}", planned.spelled())))
    }

    /// Returns the present facts about the artifact of a plan, if machines deploy it.
    pub async fn facts(&self, planned: &Planned) -> Result<Option<FleetFacts>, PublishError> {
        Ok(self.release(&planned.latest).await?.map(|release| release.facts).filter(|facts| facts.total() > 0))
    }

    /// Carries out a plan. Fails if the name has changed since, unless by the same rollback.
    pub async fn restore(&self, planned: &Planned, is_now: bool) -> Result<PublishOut, PublishError> {
        let result = self.send_rollback(planned, is_now).await;
        let Err(PublishError::Client(ClientError::Rejected { status: StatusCode::PRECONDITION_FAILED, .. })) = result
        else {
            return result;
        };

        // Two operators may have typed the same command.
        let is_same = |again: &RollbackPlan| {
            (again.action, again.from, again.to) == (RollbackAction::Join, planned.plan.from, planned.plan.to)
        };
        match self.plan_rollback(&planned.name, Goal::Latest).await {
            Ok(again) if is_same(&again.plan) => self.send_rollback(&again, is_now).await,
            Ok(_) | Err(_) => result,
        }
    }

    async fn send_rollback(&self, planned: &Planned, is_now: bool) -> Result<PublishOut, PublishError> {
        let Planned { plan, name, goal, latest } = planned;
        let unchanged = |file, with| PublishOut { file, changed: false, operation: plan.operation, stages: None, with };
        let mut joined = Vec::new();
        for member in plan.with.iter().filter(|_| plan.action == RollbackAction::Join) {
            let Ok(QualifiedName { owner, name }) = member.name.parse() else { continue };
            let client = self.client.acting_for(Some(owner));
            let file = client.named(&name).await?;
            joined.extend(file.map(|file| unchanged(file, Vec::new())));
        }
        // A request without `now` would end the hurry of an earlier one.
        if plan.action == RollbackAction::Past || (plan.action == RollbackAction::Join && (plan.finished || !is_now)) {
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
        self.client.reader().await.ok()?;

        let published = service.names.iter().filter(|it| it.version.is_some());
        let names = published.filter_map(|it| it.name.parse::<QualifiedName>().ok());
        let commands = names.map(|it| Hint::for_name("rollback", it.owner.as_str(), it.name.as_str()).to_string());
        let commands = commands.reduce(|earlier, next| format!("{earlier} or {next}"))?;
        Some(PublishError::Refused(format!("{name} is a service; to roll back one of its artifacts, run {commands}")))
    }
}
