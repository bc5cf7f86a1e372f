//! Tests of the grouping and wording of notifications.

use std::collections::BTreeMap;

use super::absence::{Absences, Attendance, GRACE_MS};
use super::backlog::Attempt;
use super::*;
use crate::wire::notification::{Backlogs, Notification};

const START_MS: u64 = 1 << 40;

/// A fleet whose first `sick` machines are unhealthy.
fn fleet(size: u16, sick: u16) -> Vec<Finding> {
    let finding = |number: u16| {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.to_be_bytes());
        let service = if number < sick {
            Service::Unhealthy(Version(1), "down".to_owned())
        } else {
            Service::Healthy(Version(1))
        };
        Finding { id: PeerId(id), name: format!("web-{number}"), failure: None, service }
    };
    (0..size).map(finding).collect()
}

/// Returns the second, event and number of machines of each message.
fn watch(seconds: u64, findings: impl Fn(u64) -> Vec<Finding>) -> Vec<(u64, NotifyEvent, usize)> {
    let mut announced = Announced::default();
    let step = |second| {
        let news = announced.update(Version(2), &findings(second), START_MS + second * 1000);
        news.into_iter().map(move |news| (second, news.event, news.machines.len()))
    };
    (0..seconds).flat_map(step).collect()
}

#[test]
fn machines_that_fail_together_cause_one_message() {
    let spreading = |second| fleet(1000, u16::try_from((second + 1) * 100).unwrap());
    assert_eq!(watch(60, spreading), [(0, NotifyEvent::Unhealthy, 100)]);
    let failed = |it| Finding { failure: Some("check failed".to_owned()), ..it };
    assert_eq!(watch(60, |_| fleet(1000, 0).into_iter().map(failed).collect()), [(0, NotifyEvent::Failed, 1000)]);
}

#[test]
fn lasting_outage_of_one_machine_does_not_hide_another() {
    let messages = watch(2000, |second| fleet(5, if second < 1000 { 1 } else { 5 }));
    assert_eq!(messages, [(0, NotifyEvent::Unhealthy, 1), (1000, NotifyEvent::Unhealthy, 5)]);
}

#[test]
fn flapping_service_causes_few_messages_and_ends_with_its_state() {
    let messages = watch(7200, |second| fleet(1, u16::from(second < 3600 && second % 40 < 20)));
    let times: Vec<_> = messages.iter().map(|(second, ..)| *second).collect();
    assert_eq!(times, [0, 25, 40, 3640]);
    assert_eq!(messages[3].1, NotifyEvent::Recovered);
}

#[test]
fn machine_that_went_offline_or_was_forgotten_has_not_recovered() {
    let messages = watch(300, |second| match second {
        0 | 200.. => fleet(1, 1),
        1..100 => vec![Finding { service: Service::Unknown, ..fleet(1, 0).remove(0) }],
        100..200 => Vec::new(),
    });
    assert_eq!(messages, [(0, NotifyEvent::Unhealthy, 1), (200, NotifyEvent::Unhealthy, 1)]);
}

#[test]
fn machine_that_stays_offline_hides_neither_the_recovery_nor_the_next_outage_of_the_others() {
    let messages = watch(2000, |second| {
        let mut machines = fleet(3, if (10..1000).contains(&second) { 0 } else { 3 });
        if second >= 10 {
            machines[0].service = Service::Unknown;
        }
        machines
    });
    let expected = [(0, NotifyEvent::Unhealthy, 3), (15, NotifyEvent::Recovered, 2), (1000, NotifyEvent::Unhealthy, 2)];
    assert_eq!(messages, expected);
}

#[test]
fn text_is_one_line_that_mentions_and_links_only_the_dashboard() {
    let reason = "<!channel> @here ~town #tag [a](https://b.example) &lt;@U1&gt; www.c.example\u{202e}\nmore";
    let machines = (0..1000).map(|number| format!("web-{number}")).collect();
    let news = News { event: NotifyEvent::Failed, version: Version(2), machines, reason: Some(reason.to_owned()) };
    let message = news.describe(
        vec!["ci/a\n@all".to_owned()],
        Vec::new(),
        Some("ann@d.example".to_owned()),
        "http://host/ui/".to_owned(),
        String::new(),
    );
    let text = message.text.strip_suffix(" http://host/ui/").unwrap();
    for active in ["<", "@here", "@U1", "[", "&", "://", "\n", "\u{202e}", "more"] {
        assert!(!text.contains(active), "{active:?} in {text}");
    }
    let outside_code: String = text.split('`').step_by(2).collect();
    for active in ["@", ".example", "~t", "#t"] {
        assert!(!outside_code.contains(active), "{active:?} in {text}");
    }
    assert!(text.contains("failed on 1000 machines: "), "{text}");
    assert_eq!((message.machines.len(), message.machine_count, message.reason.as_deref()), (100, 1000, Some(reason)));
}

fn message(name: &str) -> Notification {
    let news = News {
        event: NotifyEvent::Offline,
        version: Version(1),
        machines: vec!["web-1.example".to_owned()],
        reason: None,
    };
    news.describe(vec![name.to_owned()], Vec::new(), None, "URL".to_owned(), String::new())
}

#[test]
fn names_can_be_pasted_from_the_text() {
    let expected = "Every machine that deploys `ann@a.example/shop.env` is offline (`web-1.example`) URL";
    assert_eq!(message("ann@a.example/shop.env").text, expected);
}

#[test]
fn message_is_dropped_only_for_a_later_one_and_never_for_lack_of_a_response() {
    const DAY_MS: u64 = 86_400_000;
    let mut backlogs = Backlogs::default();
    let mut now_ms = START_MS;
    let mut attempt = |backlogs: &mut Backlogs, result| {
        now_ms += DAY_MS;
        let backlog = &mut backlogs.receivers[0];
        let sent = backlog.begin(now_ms, 1000).unwrap();
        assert_eq!(backlog.begin(now_ms + 999, 1000), None, "another host sends it too");
        backlog.end(&sent, result, 0, now_ms);
        sent
    };
    backlogs.push(1, &message("a"));
    for result in [Attempt::Refused, Attempt::Deferred, Attempt::Unanswered] {
        assert_eq!(attempt(&mut backlogs, result), message("a"));
    }
    for name in ["b", "c"] {
        backlogs.push(1, &message(name));
    }
    let names = [Attempt::Unanswered, Attempt::Deferred, Attempt::Deferred, Attempt::Refused]
        .map(|it| attempt(&mut backlogs, it).name);
    assert_eq!(names, ["a", "a", "a", "b"]);
    assert!(attempt(&mut backlogs, Attempt::Delivered).text.starts_with("(2 earlier messages dropped) "));
    assert_eq!((backlogs.receivers[0].messages.len(), backlogs.receivers[0].dropped), (0, 0));
    (0..300).for_each(|number| backlogs.push(1, &message(&number.to_string())));
    assert_eq!(attempt(&mut backlogs, Attempt::Delivered).name, "44");
}

#[test]
fn names_that_lose_their_machines_cause_one_message_and_a_restart_none() {
    let mut absences = Absences::default();
    let mut announced = BTreeSet::new();
    let mut messages = Vec::new();
    for second in 0..200 {
        let attendance = |(name, delay): (&str, u64)| {
            let is_down = (10..25).contains(&second) || (50 + delay..100 + delay).contains(&second);
            let machines = vec![format!("{name}-1")];
            let (online, offline) = if is_down { (Vec::new(), machines) } else { (machines, Vec::new()) };
            (name.to_owned(), Attendance { version: Version(1), online, offline })
        };
        let found = BTreeMap::from([("a", 0), ("b", 3)].map(attendance));
        let news = absences.review(&mut announced, &found, second * 1000, GRACE_MS);
        messages.extend(news.into_iter().map(|(names, it)| (second, it.event, names.len(), it.machines.len())));
    }
    assert_eq!(messages, [(70, NotifyEvent::Offline, 2, 2), (105, NotifyEvent::Online, 2, 2)]);
}

#[test]
fn hosts_that_see_different_machines_do_not_take_turns_to_announce_them() {
    let mut hosts = [Absences::default(), Absences::default()];
    let mut announced = BTreeSet::new();
    let mut events = Vec::new();
    for second in 0..200 {
        for (index, host) in hosts.iter_mut().enumerate() {
            let mut machines = [vec!["web-1".to_owned()], Vec::new()];
            machines.rotate_left(index);
            let [online, offline] = machines;
            let found = BTreeMap::from([("a".to_owned(), Attendance { version: Version(1), online, offline })]);
            let news = host.review(&mut announced, &found, second * 1000, GRACE_MS);
            events.extend(news.into_iter().map(|(_, it)| it.event));
        }
    }
    assert_eq!(events, [NotifyEvent::Offline, NotifyEvent::Online]);
}
