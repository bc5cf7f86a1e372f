//! The map in the Live view, coloured by what peers in separate processes run.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::deployment::Deployment;
use grapevine_testbed::fleet::Fleet;
use serde_json::json;
use shared::wire::fleet::MachineState;

use super::directories::check_appearance;
use crate::support::browser::Browser;

/// Waits until the map has pixels in exactly these of the colours `sure`, `news` and `dead`.
async fn wait_for_colours(browser: &Browser, expected: &[&str]) {
    wait_for_colours_among(browser, &["sure", "news", "dead"], expected).await;
}

async fn wait_for_colours_among(browser: &Browser, all: &[&str], expected: &[&str]) {
    let script = format!(
        "const canvas = document.querySelector('.live:not([hidden]) canvas');
         const pixels = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height).data;
         const has = name => {{
             const colour = parseInt(getComputedStyle(canvas).getPropertyValue('--' + name).slice(1), 16);
             return pixels.some((red, at) => at % 4 == 0 && (red << 16 | pixels[at + 1] << 8 | pixels[at + 2]) == colour);
         }};
         return JSON.stringify({}.filter(has)) == JSON.stringify({})",
        json!(all), json!(expected)
    );
    browser.wait_until(&script).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn bad_release_drains_soaks_and_fails_on_the_canary_while_the_others_stay() {
        let fleet = Fleet::open(0, &[]);
        let workspace = Workspace::new(&fleet);
        let [gate, crash] = ["gate", "crash"].map(|name| workspace.path(name).display().to_string());
        workspace.write("gate", "");
        let mut machines = Vec::new();
        for name in ["web-1", "web-2", "web-10", "web-11"] {
            let deployment = Deployment::new("alice/site", workspace.path(name))
                .shell("health", &format!("grep -q good page || ! test -e {crash}"))
                .shell("drain", &format!("until test -e {gate}; do sleep 0.1; done"))
                .shell("undrain", "true")
                .with("canary", name == "web-2");
            machines.push(fleet.new_machine(name).deploy(&deployment).start().await);
        }
        workspace.write("site/page", "good");
        workspace.run("push site --wait 1m");
        workspace.run("policy site --stages 1,100% --soak 10m");
        workspace.run("machines hold web-11");
        let browser = Browser::open(&format!("{}/ui/#ripple", fleet.url)).await;
        browser.wait_for_text("file-way", "site v1").await;
        browser.wait_for_count("#map-choice option", 3).await;

        std::fs::remove_file(&gate).unwrap();
        workspace.write("site/page", "bad");
        workspace.run("push site --detach");
        browser.wait_for_text("map-machines", "web-11 held on v1 · web-2 updating on v1 · 2 waiting on v1").await;
        workspace.write("gate", "");
        browser.wait_for_text("map-machines", "web-11 held on v1 · web-2 soaking on v2 · 2 waiting on v1").await;
        wait_for_colours(&browser, &["sure", "news"]).await;
        check_appearance(&browser, "map-soaking").await;
        assert_eq!(fleet.wait_for_machine("web-2", MachineState::Online).await.files_behind, Some(0));

        workspace.write("crash", "");
        browser.wait_for_text("map-machines", "web-2 failed on v1 · web-11 held on v1 · 2 healthy on v1").await;
        browser.wait_for_text("map-release", "Stopped at web-2. The other three never ran it.").await;
        wait_for_colours(&browser, &["sure", "dead"]).await;
        check_appearance(&browser, "map-aborted").await;

        browser.eval("const choice = document.querySelector('#map-choice'); choice.value = 'Nothing'; choice.dispatchEvent(new Event('change'))").await.unwrap();
        wait_for_colours(&browser, &[]).await;
        let names = "return [...document.querySelectorAll('.peers strong')].map(it => it.innerText).join()";
        assert_eq!(browser.eval(names).await.unwrap(), "server,web-1,web-2,web-10,web-11");

        browser.open_view("releases").await;
        browser.click("[data-testid='release-row'] a").await;
        browser.wait_for_text("stages", "untouched").await;
        browser.wait_for_text("release-history", "v2 candidate").await;
        let errors = "return document.querySelector('.operation').innerText.split('health:').length - 1";
        assert_eq!(browser.eval(errors).await.unwrap(), 1);
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn zones_are_shaded_and_hover_or_focus_highlights_the_neighbours() {
        let fleet = Fleet::open(0, &[]);
        let _machines = [fleet.peer("web-1", &["--zone", "eu"]), fleet.peer("web-2", &["--zone", "us"])];
        let browser = Browser::open(&format!("{}/ui/", fleet.url)).await;
        wait_for_colours_among(&browser, &["zone-1", "zone-2", "zone-3"], &["zone-1", "zone-2"]).await;
        browser.wait_for_attribute("canvas", "data-links", "3").await;

        let hover = "const box = canvas.getBoundingClientRect();
        for (let x = 0; x < box.width; x += 10) for (let y = 0; y < box.height; y += 10) {
            canvas.dispatchEvent(new MouseEvent('mousemove', { clientX: box.x + x, clientY: box.y + y, bubbles: true }));
            await null;
            if (canvas.title.startsWith('web-1')) return;
        }";
        let leave = "canvas.dispatchEvent(new PointerEvent('pointerleave'))";
        let focus = "document.querySelector(`[aria-label='Select web-1']`).focus()";
        browser
            .eval("window.canvas = document.querySelector('canvas'); window.plain = canvas.toDataURL()")
            .await
            .unwrap();
        for (begin, end) in [(hover, leave), (focus, "document.activeElement.blur()")] {
            browser.eval(begin).await.unwrap();
            browser.wait_until(r"return /^web-1\nLinked to (server, web-2|web-2, server)$/.test(canvas.title)").await;
            browser.wait_until("return canvas.toDataURL() !== plain").await;
            browser.eval(end).await.unwrap();
            browser.wait_until("return canvas.toDataURL() === plain").await;
        }
        assert_eq!(browser.console_errors().await, Vec::<String>::new());
    }
}
