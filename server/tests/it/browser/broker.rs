//! The dashboard during a RabbitMQ outage.

use grapevine_pipeline::broker::{Broker as _, Message, Publisher as _};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::rabbit::Rabbit;
use grapevine_testbed::wait::eventually;
use uuid::Uuid;

use crate::browser::file;
use crate::support::browser::Browser;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn broker_outage_lesson_and_dead_letter_requeue() {
        let rabbit = Rabbit::start().await;
        let fleet = Fleet::open(5, &["--amqp-url", &rabbit.url()]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_count("[data-testid='peer-row'][data-state='up']", 5).await;
        browser.click("[data-testid='learn']").await;
        crate::browser::lessons::choose(&browser, "Upload during a broker outage (needs RabbitMQ)").await;
        browser.wait_for_attribute("[data-testid='lesson']", "data-done", "0").await;
        rabbit.ctl(&["stop_app"]).await;
        browser.wait_for_attribute("[data-testid='lesson']", "data-done", "1").await;
        browser.wait_for_text("headline", "Broker unreachable for ").await;
        let (song, name) = file("song", b"la la");
        browser.select_file("[data-testid='upload-input']", song.path()).await;
        browser.wait_for_attribute("[data-testid='lesson']", "data-done", "2").await;
        rabbit.ctl(&["start_app"]).await;
        browser.wait_for_text("lesson-done", "Lesson complete").await;
        browser.wait_for_text("file-way", &name).await;
        browser.click_button("Close").await;

        // This message is invalid, so it is dead-lettered again after a requeue.
        let mut publisher = rabbit.broker().publisher().await.unwrap();
        let nonsense =
            Message { id: Uuid::now_v7(), routing_key: "file.uploaded".to_owned(), body: b"nonsense".to_vec() };
        publisher.send(vec![nonsense]).await.unwrap();
        publisher.settled().await.unwrap();
        browser.wait_for_text("headline", "Dead letters").await;
        browser.click("[data-testid='problems-link']").await;
        browser.click("[data-testid='/requeue']").await;
        browser.wait_for_text("notice", "Requeued.").await;
        let events = async || fleet.get_response("/events?topic=broker").await.text().await.unwrap();
        eventually("the message is dead-lettered again", async || events().await.matches("dead_lettered").count() == 2)
            .await;
    }
}
