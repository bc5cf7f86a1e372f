//! Turns an event into a message, whose text mentions nobody and links only the dashboard.

use shared::format::{counted, natural, printable, truncated};
use shared::ids::Version;

use crate::notify::News;
use crate::wire::notification::{Notification, NotifiedOperation, NotifyEvent};
use crate::wire::operation::{Operation, OperationOutcome};

const MAX_LISTED: usize = 100;
const MAX_NAMED_IN_TEXT: usize = 3;
const MAX_TEXT_REASON_BYTES: usize = 300;

impl NotifyEvent {
    /// Returns whether it concerns one change. Several names are then a set or a service, and the version is that of the first.
    pub fn is_of_change(self) -> bool {
        matches!(self, Self::Promoted | Self::Aborted | Self::Paused | Self::Operation)
    }
}

impl From<&Operation> for News {
    fn from(operation: &Operation) -> Self {
        let machines = if operation.is_open() { &operation.absent } else { &operation.failed };
        Self {
            event: NotifyEvent::Operation,
            version: Version(operation.subject.as_ref().map_or(0, |it| it.version)),
            machines: machines.clone(),
            reason: operation.reason.clone(),
        }
    }
}

/// `place` names the machines that have failed, or are absent.
fn describe_operation(operation: &Operation, by: &str, place: &str) -> String {
    let result = match operation.outcome {
        OperationOutcome::Open => {
            format!("is done on {} of {}, and waits for {place}", operation.done, operation.total)
        }
        OperationOutcome::Succeeded => "has succeeded".to_owned(),
        OperationOutcome::Failed if place.is_empty() => "has failed".to_owned(),
        OperationOutcome::Failed => format!("has failed on {place}"),
        ending @ (OperationOutcome::Aborted | OperationOutcome::Superseded) => format!("was {}", ending.word()),
    };
    format!("The {}{by} {result}", operation.change(true))
}

impl News {
    /// `operation` is the one that it was made from, if any.
    pub fn describe(
        self,
        operation: Option<&Operation>,
        mut names: Vec<String>,
        services: Vec<String>,
        publisher: Option<String>,
        url: String,
        time: String,
    ) -> Notification {
        let Self { event, version, mut machines, reason } = self;
        machines.sort_by_cached_key(|name| natural(name));
        let machine_count = machines.len();
        let place = listed(&machines, "machine");
        let is = if machine_count == 1 { "is" } else { "are" };
        let name = abridged(&names);
        let content = match names.as_slice() {
            [first, others @ ..] if !others.is_empty() => format!("{first} v{version} (with {})", abridged(others)),
            _ => format!("{name} v{version}"),
        };
        let by = publisher.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
        let sentence = match event {
            NotifyEvent::Promoted => format!("{content}{by} was promoted"),
            NotifyEvent::Aborted => format!("The rollout of {content}{by} was aborted"),
            NotifyEvent::Paused => format!("The rollout of {content}{by} is paused"),
            NotifyEvent::Failed => format!("{content}{by} failed on {place}"),
            NotifyEvent::Unhealthy => format!("{content} is unhealthy on {place}"),
            NotifyEvent::Recovered => format!("{content} is healthy again on {place}"),
            NotifyEvent::Offline => format!("Every machine that deploys {name} is offline ({place})"),
            NotifyEvent::Online => format!("Machines that deploy {name} are online again ({place})"),
            NotifyEvent::MachinesOffline => format!("{place} {is} offline; other machines still deploy {name}"),
            NotifyEvent::MachinesOnline => format!("{place} {is} online again"),
            NotifyEvent::Operation => operation.map(|it| describe_operation(it, &by, &place)).unwrap_or_default(),
            NotifyEvent::Test => "This is a test message from Grapevine".to_owned(),
        };
        let cause = reason.as_deref().and_then(|reason| reason.lines().next());
        let cause = cause.map(|line| format!(": {}", truncated(line, MAX_TEXT_REASON_BYTES))).unwrap_or_default();
        // Not all names of several machines need belong to a service.
        let has_service = !services.is_empty() && (names.len() == 1 || event.is_of_change());
        let service = if has_service { format!("Service {}: ", listed(&services, "service")) } else { String::new() };
        let line = printable(&format!("{service}{sentence}{cause}"));
        let text = format!("{} {url}", line.split(' ').map(inert).collect::<Vec<_>>().join(" "));
        machines.truncate(MAX_LISTED);
        names.truncate(MAX_LISTED);
        Notification {
            event,
            time,
            name: names.first().cloned().unwrap_or_default(),
            names: if names.len() > 1 { names } else { Vec::new() },
            services,
            version: version.0,
            publisher,
            machines,
            machine_count,
            reason,
            operation: operation.map(|it| NotifiedOperation {
                id: it.id,
                kind: it.kind,
                outcome: it.outcome,
                now: it.now,
            }),
            url,
            text,
        }
    }
}

fn abridged(names: &[String]) -> String {
    let (first, others) = names.split_at(names.len().min(MAX_NAMED_IN_TEXT));
    let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    first.join(", ") + others.as_str()
}

fn listed(items: &[String], noun: &str) -> String {
    if items.len() <= MAX_NAMED_IN_TEXT { items.join(", ") } else { counted(items.len() as u64, noun) }
}

/// Returns a word in which chats find no mention, link or image. An ordinary name stays as it is, so that it can be pasted.
fn inert(word: &str) -> String {
    let mut previous = ' ';
    let replace = |character| match (std::mem::replace(&mut previous, character), character) {
        (_, '<') => '‹',
        (_, '>') => '›',
        (_, '[') => '［',
        (_, ']') => '］',
        (_, '&') => '＆',
        (_, '`') => '\'',
        (before, '@') if !before.is_alphanumeric() => '＠',
        _ => character,
    };
    // Slack links a URL even in code, unless an invisible word joiner splits it. No name has two slashes in a row.
    let word = word.chars().map(replace).collect::<String>().replace("://", ":\u{2060}//");
    let (core, end) = word.split_at(word.trim_end_matches(['.', ',', ':', ';', ')']).len());
    let (start, core) = core.split_at(core.len() - core.trim_start_matches('(').len());
    // Chats leave the host names, addresses, channels and hashtags in a code span alone.
    if core.contains(['.', ':', '~', '#', '@']) { format!("{start}`{core}`{end}") } else { word }
}
