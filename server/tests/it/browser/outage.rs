//! The dashboard while the server is out of reach.

use grapevine_testbed::fleet::Fleet;

use crate::support::browser::Browser;

mod slow {
    use grapevine_testbed::nginx::Nginx;
    use grapevine_testbed::ports::free_ports;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn proxy_that_drops_the_upgrade_is_named_as_the_cause() {
        let fleet = Fleet::open(0, &[]);
        let [port] = free_ports();
        let forward = format!("proxy_set_header Host $http_host; location / {{ proxy_pass {}; }}", fleet.url);
        let _proxy = Nginx::start(&format!("server {{ listen 127.0.0.1:{port}; {forward} }}\n"), port).await;

        let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
        browser.wait_for_text("stale", "A proxy in between must forward the Upgrade").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn queued_uploads_resume_and_failed_ones_can_be_retried() {
        const FILES: usize = 8;
        let mut fleet = Fleet::open(5, &[]);
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        browser.wait_for_text("headline", "5 of 5 machines").await;
        browser.throttle_uploads(Some(50_000)).await;
        let choose = format!(
            "const data = new DataTransfer();
         for (let n = 0; n < {FILES}; n++) data.items.add(new File(['x'.repeat(200000 + n)], `${{n}}.txt`));
         document.querySelector('h1').dispatchEvent(
             new DragEvent('drop', {{ dataTransfer: data, bubbles: true, cancelable: true }}))"
        );
        browser.eval(&choose).await.unwrap();
        browser.wait_for_text("upload-progress", " left").await;

        // Returns true if the tab could close without a confirmation prompt.
        let may_go = "return window.dispatchEvent(new Event('beforeunload', { cancelable: true }))";
        assert_eq!(browser.eval(may_go).await.unwrap(), false);

        fleet.server.kill();
        let failed = browser.wait_for_count("[data-testid='upload-retry']", 3).await.len();
        browser.throttle_uploads(None).await;
        fleet.server.restart();
        browser.open_view("files").await;
        browser.wait_for_count("[data-testid='file-row']", FILES - failed).await;
        browser.open_view("live").await;
        for _ in 0..failed {
            browser.click("[data-testid='upload-retry']").await;
        }
        browser.open_view("files").await;
        browser.wait_for_count("[data-testid='file-row']", FILES).await;
        browser.wait_until(may_go).await;
    }
}
