//! Tests of the grouping and wording of notifications.

use serde_json::json;

use super::absence::{Absences, Attendance, Attendee, Contact, GRACE_MS};
use super::backlog::Attempt;
use super::*;
use crate::wire::notification::{Absent, Backlogs, Notification};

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
        None,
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
    news.describe(None, vec![name.to_owned()], Vec::new(), None, "URL".to_owned(), String::new())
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
fn version_in_the_text_of_a_set_belongs_to_its_first_name() {
    let news = News { event: NotifyEvent::Promoted, version: Version(4), machines: Vec::new(), reason: None };
    let names = vec!["ci/cert".to_owned(), "ci/key".to_owned()];
    let message =
        news.describe(None, names, vec!["web".to_owned()], Some("ann".to_owned()), "URL".to_owned(), String::new());
    assert_eq!(message.text, "Service web: ci/cert v4 (with ci/key) by ann was promoted URL");
}

#[test]
fn stored_backlog_keeps_its_order_also_if_it_was_stored_in_two_lists() {
    let mut backlogs = Backlogs::default();
    backlogs.absent.machines.insert(PeerId([1; 32]));
    for event in [NotifyEvent::MachinesOffline, NotifyEvent::Offline, NotifyEvent::MachinesOnline] {
        backlogs.push(1, &Notification { event, ..message("a") });
    }

    let mut stored = json!(backlogs);
    assert_eq!(serde_json::from_str::<Backlogs>(&stored.to_string()).unwrap(), backlogs);

    let all = stored["receivers"][0]["messages"].take();
    stored["receivers"][0]["messages"] = json!([all[1]]);
    stored["receivers"][0]["more_messages"] = json!([[0, all[0]], [2, all[2]]]);
    assert_eq!(serde_json::from_str::<Backlogs>(&stored.to_string()).unwrap(), backlogs);
}

#[test]
fn news_of_operations_is_stored_apart_from_what_an_older_host_reads() {
    let mut backlogs = Backlogs::default();
    for event in [NotifyEvent::Operation, NotifyEvent::Aborted, NotifyEvent::Operation] {
        let news = News { event, version: Version(1), machines: Vec::new(), reason: None };
        backlogs.push(1, &news.describe(None, Vec::new(), Vec::new(), None, String::new(), String::new()));
    }

    let stored = serde_json::to_value(&backlogs).unwrap();
    assert_eq!(stored["receivers"][0]["messages"], json!([backlogs.receivers[0].messages[1]]));
    assert_eq!(serde_json::from_str::<Backlogs>(&stored.to_string()).unwrap(), backlogs);
}

/// Each machine deploys one name.
fn attendance(machines: &[(&str, Contact)]) -> Attendance {
    let mut found = Attendance::default();
    for (number, &(name, contact)) in (0..).zip(machines) {
        let (_, best) = found.names.entry(name.to_owned()).or_insert((Version(1), contact));
        *best = contact.min(*best);
        let attendee = Attendee { name: format!("web-{number}"), contact, deploys: [name.to_owned()].into() };
        found.machines.insert(PeerId([number; 32]), attendee);
    }
    found
}

fn offline_if(is_down: bool) -> Contact {
    if is_down { Contact::Offline } else { Contact::Online }
}

/// Returns the second, event, and numbers of names and machines of each message.
fn watch_absences<const N: usize>(
    mut announced: Absent,
    machines: impl Fn(u64) -> [(&'static str, Contact); N],
) -> Vec<(u64, NotifyEvent, usize, usize)> {
    let mut absences = Absences::default();
    let step = |second| {
        let news = absences.review(&mut announced, &attendance(&machines(second)), second * 1000, GRACE_MS);
        news.into_iter().map(move |(names, it)| (second, it.event, names.len(), it.machines.len()))
    };
    (0..200).flat_map(step).collect()
}

#[test]
fn names_that_lose_their_machines_cause_one_message_and_a_restart_none() {
    let messages = watch_absences(Absent::default(), |second| {
        let is_down = |delay: u64| (10..25).contains(&second) || (50 + delay..100 + delay).contains(&second);
        [("a", offline_if(is_down(0))), ("b", offline_if(is_down(3)))]
    });
    assert_eq!(messages, [(70, NotifyEvent::Offline, 2, 2), (105, NotifyEvent::Online, 2, 2)]);
}

#[test]
fn machines_that_die_together_cause_one_message_without_the_one_that_restarts() {
    let messages = watch_absences(Absent::default(), |second| {
        [50..100, 53..103, 65..75, 0..0].map(|down| ("a", offline_if(down.contains(&second))))
    });
    assert_eq!(messages, [(70, NotifyEvent::MachinesOffline, 1, 2), (105, NotifyEvent::MachinesOnline, 1, 2)]);
}

#[test]
fn machine_is_announced_with_its_name_or_on_its_own_but_not_twice() {
    let machines = |second| [0..150, 15..100].map(|down| ("a", offline_if(down.contains(&second))));
    let expected =
        [(35, NotifyEvent::Offline, 1, 2), (105, NotifyEvent::Online, 1, 1), (155, NotifyEvent::MachinesOnline, 1, 1)];
    assert_eq!(watch_absences(Absent::default(), machines), expected);

    let of_older_server = Absent { names: ["a".to_owned()].into(), ..Absent::default() };
    assert_eq!(watch_absences(of_older_server, |second| machines(second.max(15))), expected[1..]);
}

#[test]
fn excused_machine_has_neither_gone_nor_returned() {
    let messages = watch_absences(Absent::default(), |second| {
        let contact = if (50..100).contains(&second) { Contact::Offline } else { Contact::Excused };
        [("a", contact), ("a", Contact::Online), ("b", Contact::Excused)]
    });
    assert_eq!(messages, [(70, NotifyEvent::MachinesOffline, 1, 1)]);
}

#[test]
fn hosts_that_see_different_machines_do_not_take_turns_to_announce_them() {
    for (other, expected) in [
        ("b", [NotifyEvent::Offline, NotifyEvent::Online]),
        ("a", [NotifyEvent::MachinesOffline, NotifyEvent::MachinesOnline]),
    ] {
        let mut hosts = [Contact::Online, Contact::Offline].map(|contact| (contact, Absences::default()));
        let mut announced = Absent::default();
        let mut events = Vec::new();
        for second in 0..200 {
            for (contact, host) in &mut hosts {
                let found = attendance(&[("a", *contact), (other, Contact::Online)]);
                let news = host.review(&mut announced, &found, second * 1000, GRACE_MS);
                events.extend(news.into_iter().map(|(_, it)| it.event));
            }
        }
        assert_eq!(events, expected);
    }
}
