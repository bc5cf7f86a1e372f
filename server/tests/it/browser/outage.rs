//! Dashboard uploads during a server outage.

use grapevine_testbed::ports::free_ports;

use crate::browser::serve;
use crate::support::browser::Browser;

#[tokio::test(flavor = "multi_thread")]
async fn queued_uploads_resume_and_failed_ones_can_be_retried() {
    const FILES: usize = 8;
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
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

    drop(server);
    let failed = browser.wait_for_count("[data-testid='upload-retry']", 3).await.len();
    browser.throttle_uploads(None).await;
    let _server = serve(port, dir.path());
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
