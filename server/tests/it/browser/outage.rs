//! Dashboard uploads during a server outage.

use crate::browser::serve;
use crate::support::browser::Browser;
use crate::support::ports::free_ports;

#[tokio::test(flavor = "multi_thread")]
async fn queued_uploads_resume_and_failed_ones_can_be_retried() {
    const FILES: usize = 8;
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let server = serve(port, dir.path());
    let browser = Browser::open(&format!("http://127.0.0.1:{port}/ui/")).await;
    browser.sees("headline", "5 of 5 peers").await;
    browser.sends_slowly(Some(50_000)).await;
    let choose = format!(
        "const data = new DataTransfer();
         for (let n = 0; n < {FILES}; n++) data.items.add(new File(['x'.repeat(200000 + n)], `${{n}}.txt`));
         document.querySelector('h1').dispatchEvent(
             new DragEvent('drop', {{ dataTransfer: data, bubbles: true, cancelable: true }}))"
    );
    browser.runs(&choose).await.unwrap();
    browser.sees("upload-progress", " left").await;

    // Returns true if the tab could close without a confirmation prompt.
    let may_go = "return window.dispatchEvent(new Event('beforeunload', { cancelable: true }))";
    assert_eq!(browser.runs(may_go).await.unwrap(), false);

    drop(server);
    let failed = browser.counts("[data-testid='upload-retry']", 3).await.len();
    browser.sends_slowly(None).await;
    let _server = serve(port, dir.path());
    browser.goes_to("files").await;
    browser.counts("[data-testid='file-row']", FILES - failed).await;
    browser.goes_to("live").await;
    for _ in 0..failed {
        browser.clicks("[data-testid='upload-retry']").await;
    }
    browser.goes_to("files").await;
    browser.counts("[data-testid='file-row']", FILES).await;
    browser.is_so(may_go).await;
}
