//! Caching and redirects of the dashboard's static assets, and the Content-Security-Policy of all pages.

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::ports::free_ports;
use reqwest::Method;

use crate::support::app::{App, assert_problem};
use crate::support::browser::Browser;

/// Returns the quoted asset paths in `page`, such as those in `href="…"` and `from "…"`.
pub(crate) fn asset_paths(page: &str) -> Vec<&str> {
    let quoted = page.split('"').skip(1).step_by(2);
    quoted.filter(|name| [".js", ".wasm", ".css", ".svg"].iter().any(|end| name.ends_with(end))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_needs_no_token_on_either_listener() {
    let [ops] = free_ports();
    let ops = format!("127.0.0.1:{ops}");
    let fleet = Fleet::open(0, &["--ops-listen", &ops, "--trusted-proxy", "127.0.0.1", "--user-header", "Remote-User"]);
    assert_eq!(reqwest::get(format!("{}/files", fleet.url)).await.unwrap().status(), 401);

    for (url, has_dashboard) in [(fleet.url.clone(), true), (format!("http://{ops}"), false)] {
        for (path, title) in [
            ("/manual", "Grapevine manual"),
            ("/manual/guides/", "Grapevine manual"),
            ("/manual/guides/roll-back/", "Roll back"),
            ("/manual/guides/roll-back.md", "Roll back"),
            ("/manual/search?q=%FF", "Search"),
            ("/docs/troubleshooting", "Troubleshooting"),
        ] {
            let response = reqwest::get(format!("{url}{path}")).await.unwrap();
            let address = response.url().clone();
            let page = response.text().await.unwrap();
            assert!(page.contains(&format!("<title>{title} · ")), "{path}: {page}");
            assert_eq!(page.contains(">Dashboard</a>\n</header>"), has_dashboard, "{path}");
            let index = page.split_once("<header>\n  <a href=\"").unwrap().1.split_once('"').unwrap().0;
            assert_eq!(address.join(index).unwrap().path(), "/manual/", "{path}");
        }

        let missing = reqwest::get(format!("{url}/manual/guides/no/such-page")).await.unwrap();
        let address = missing.url().clone();
        assert_eq!(missing.status(), 404);
        assert_eq!(missing.headers()["content-type"], "text/html; charset=utf-8");
        let page = missing.text().await.unwrap();
        assert!(page.contains("<h1>Page not found</h1>"), "{page}");
        let search = page.split_once("<form role=\"search\" action=\"").unwrap().1.split_once('"').unwrap().0;
        assert_eq!(address.join(search).unwrap().path(), "/manual/search");
    }
}

#[tokio::test]
async fn page_is_revalidated_and_assets_are_immutable() {
    let app = App::start().await;
    let page = app.request(Method::GET, "/ui/").send().await.unwrap();
    assert_eq!((page.status().as_u16(), page.headers()["cache-control"].to_str().unwrap()), (200, "no-cache"));
    let page = page.text().await.unwrap();
    let names = asset_paths(&page);
    assert!(names.len() >= 5, "{page}");
    for name in names {
        assert!(!name.starts_with('/'), "{name} must be relative to work under a base path");
        let response =
            app.request(Method::GET, &format!("/ui/{}", name.trim_start_matches("./"))).send().await.unwrap();
        let policy = response.headers()["cache-control"].to_str().unwrap();
        assert_eq!((response.status().as_u16(), policy), (200, "public, max-age=31536000, immutable"), "{name}");
    }
}

#[tokio::test]
async fn stale_asset_returns_404() {
    let app = App::start().await;
    for path in ["/ui/web.js", "/ui/web-0123456789abcdef.js", "/ui/a/style.css"] {
        let response = app.request(Method::GET, path).send().await.unwrap();
        assert!(
            !response
                .headers()
                .get("cache-control")
                .is_some_and(|policy| policy.to_str().unwrap().contains("immutable"))
        );
        assert_problem(response, 404, "no-such-page").await;
    }
}

#[tokio::test]
async fn other_paths_redirect_to_dashboard() {
    let app = App::start().await;
    for (path, to) in [("/ui", "/ui/"), ("/ui/a", "./"), ("/ui/a/", "../"), ("/ui/a/b", "../"), ("/ui/a/b/c", "../../")]
    {
        let response = app.request(Method::GET, path).send().await.unwrap();
        assert_eq!((response.status().as_u16(), response.headers()["location"].to_str().unwrap()), (307, to), "{path}");
    }
}

#[tokio::test]
async fn revalidation_keeps_the_content_security_policy() {
    let app = App::start().await;
    let download = format!("/files/{}", app.upload("alice", "a.html", "<p>").await.id);
    for (path, directive) in [("/ui/", "default-src 'none'"), (&download, "sandbox")] {
        let headers = app.get("alice", path).await.headers().clone();
        let policy = &headers["content-security-policy"];
        assert!(policy.to_str().unwrap().contains(directive), "{path}: {policy:?}");
        let request = app.request_as("alice", Method::GET, path).header("if-none-match", &headers["etag"]);
        let cached = request.send().await.unwrap();
        assert_eq!((cached.status().as_u16(), &cached.headers()["content-security-policy"]), (304, policy));
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn pages_load_under_their_policy_and_block_inline_handlers() {
        let app = App::start().await;
        for (path, text) in [("/signin", "API token"), ("/docs/", "/machines"), ("/ui/", "Connected")] {
            let browser = Browser::open(&app.url(path)).await;
            browser.wait_until(&format!("return document.body.innerText.includes('{text}')")).await;
            let errors = browser.console_errors().await;
            assert!(!errors.iter().any(|error| error.contains("Content Security Policy")), "{path}: {errors:?}");
            let click = r#"document.body.insertAdjacentHTML('beforeend', '<p onclick="window.ran = true"></p>');
            document.body.lastElementChild.click();
            return window.ran === true"#;
            assert_eq!(browser.eval(click).await.unwrap(), false, "{path}");
        }
    }
}
