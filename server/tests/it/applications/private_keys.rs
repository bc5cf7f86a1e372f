//! A private key among an application's files, such as the test data of a dependency.

use grapevine_testbed::client::Workspace;
use grapevine_testbed::fleet::Fleet;

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEI\n-----END PRIVATE KEY-----\n";
const FILE: &str = "vendor/tests/sample.txt";

#[tokio::test(flavor = "multi_thread")]
async fn warning_and_refusal_name_the_file() {
    let fleet = Fleet::cluster(0, &[]);
    let workspace = Workspace::new(&fleet);
    workspace.write("code/app.py", "before the key");
    workspace.write(&format!("code/{FILE}"), KEY);
    workspace.write("code/wsgi.py", "after the key");
    workspace.write("empty.toml", "[push]\nreaders = []");
    for (args, status) in [("push code --config empty.toml", 2), ("push code --dry-run", 0), ("push code", 0)] {
        let report = workspace.expect(status, args).stderr;
        assert!(report.lines().any(|line| line.contains("private key") && line.contains(FILE)), "{args}: {report}");
        assert!(!report.contains("app.py") && !report.contains("wsgi.py"), "{args}: {report}");
    }
}
