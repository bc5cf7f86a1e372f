//! Wrong settings for shared storage, and TLS to the database.

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Variables;
use grapevine_testbed::postgres::{PASSWORD, Postgres};
use grapevine_testbed::proxy::Proxy;
use grapevine_testbed::seaweed::SECRET_KEY;

use crate::multi_host::{Storage, run};

pub(super) fn assert_refused(args: &[&str], variables: &[(String, String)], reason: &str) {
    let outcome = run(args, variables);
    assert!(outcome.status == Some(2) && outcome.stderr.contains(reason), "expected {reason:?}: {outcome:?}");
    assert_eq!((outcome.stderr.lines().count(), &*outcome.stdout), (1, ""), "{outcome:?}");
    assert!(!outcome.stderr.contains(PASSWORD) && !outcome.stderr.contains(SECRET_KEY), "{outcome:?}");
}

/// Asserts that a server with a new data directory is refused and does not create it.
pub(super) fn assert_new_host_refused(variables: &[(String, String)], reason: &str) {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    assert_refused(
        &["serve", "--port", "0", "--peer-port", "0", "--data-dir", dir.to_str().unwrap()],
        variables,
        reason,
    );
    assert!(!dir.exists(), "{reason}");
}

pub(super) fn with(storage: &Storage, name: &str, value: &str) -> Variables {
    [storage.variables(), vec![(name.to_owned(), value.to_owned())]].concat()
}

#[test]
fn each_start_probes_the_bucket_once() {
    let storage = Storage::new();
    let storage = Storage { bucket_proxy: Proxy::recording(storage.bucket.s3_port), ..storage };
    let _host = storage.first_host(&[]);
    let path = storage.bucket.url().replace("s3:/", "");
    assert_eq!(storage.bucket_proxy.count(&format!("PUT {path}/write-test-")), 1);
}

mod slow {
    use super::*;

    #[test]
    fn wrong_urls_and_credentials_change_nothing() {
        let storage = Storage::new();
        let (url, port) = (storage.database.url(), storage.database.port.to_string());
        for (name, value, reason) in [
            (
                "GRAPEVINE_DATABASE_URL",
                url.replace(PASSWORD, &format!("{PASSWORD}x")),
                "password authentication failed",
            ),
            ("GRAPEVINE_DATABASE_URL", format!("{url}x"), "does not exist"),
            ("GRAPEVINE_DATABASE_URL", url.replace(&port, "9"), "refused"),
            ("GRAPEVINE_DATABASE_URL", format!("{url}?sslmode=verify-full"), "TLS"),
            ("GRAPEVINE_BLOB_URL", "s3://absent/prefix".to_owned(), "--blob-url"),
            ("AWS_SECRET_ACCESS_KEY", format!("{SECRET_KEY}x"), "SignatureDoesNotMatch"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:9".to_owned(), "refused"),
            ("AWS_ENDPOINT_URL", "127.0.0.1:9".to_owned(), "AWS_ENDPOINT_URL"),
        ] {
            assert_new_host_refused(&with(&storage, name, &value), reason);
        }
        assert_eq!(
            (storage.count("pg_tables WHERE schemaname = 'public'"), storage.bucket.read("installation")),
            (0, None)
        );
    }

    #[test]
    fn parts_of_different_installations_are_refused() {
        let (storage, empty) = (Storage::new(), Storage::new());
        let mut host = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], storage.variables());
        host.server.stop();
        assert_eq!(storage.count("hosts"), 0);
        assert_new_host_refused(&with(&empty, "GRAPEVINE_BLOB_URL", &storage.bucket.url()), "another installation");
        assert_new_host_refused(
            &with(&storage, "GRAPEVINE_BLOB_URL", &empty.bucket.url()),
            "lacks this database's objects",
        );
        let dir = host.server.dir().to_str().unwrap();
        let serve = ["serve", "--port", "0", "--data-dir", dir];
        assert_refused(&serve, &empty.variables(), "belongs to another database");
        assert_refused(&serve, &[], "pass --database-url");
        assert_refused(&["fsck", "--data-dir", dir], &[], "PostgreSQL and S3");
        assert_refused(&["backup", &format!("{dir}.backup"), "--data-dir", dir], &[], "PostgreSQL and S3");
        assert_eq!(
            (empty.count("pg_tables WHERE schemaname = 'public'"), empty.bucket.read("installation")),
            (0, None)
        );

        // With settings that have worked before, an outage is not bad input, so a service manager tries again.
        storage.database_proxy.set_down(true);
        assert_eq!(run(&serve, &storage.variables()).status, Some(1));
        storage.database_proxy.set_down(false);
        storage.database.query("UPDATE meta SET value = '99' WHERE key = 'schema'");
        assert_refused(&serve, &storage.variables(), "newer grapevine (schema version 99");
    }

    #[test]
    fn host_outside_the_cluster_is_refused() {
        let storage = Storage::new();
        let _host = storage.first_host(&[]);
        assert_new_host_refused(&storage.variables(), "the other hosts are members of the cluster");
    }

    #[test]
    fn hosts_that_start_together_create_one_installation() {
        let storage = Storage::new();
        let start = || Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], storage.variables());
        let _hosts = std::thread::scope(|scope| [(); 3].map(|()| scope.spawn(start)).map(|host| host.join().unwrap()));
        assert_eq!(storage.count("hosts"), 3);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn database_certificate_must_be_trusted_and_name_the_host() {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let server = Postgres::start(Some([&identity.cert.pem(), &identity.signing_key.serialize_pem()]));
        let (storage, ca_file) = (Storage::on(&server), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&ca_file, identity.cert.pem()).unwrap();
        let variables = |host: &str, query: &str| {
            let url = storage.database.url().replace("127.0.0.1", host);
            with(&storage, "GRAPEVINE_DATABASE_URL", &format!("{url}?{query}"))
        };
        let trusted = format!("sslrootcert={}", ca_file.path().display());
        assert_new_host_refused(&variables("localhost", "sslmode=require"), "UnknownIssuer");
        assert_new_host_refused(&variables("127.0.0.1", &trusted), "sslmode=verify-ca");
        let other = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let other_file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&other_file, other.cert.pem()).unwrap();
        let untrusted = format!("sslmode=verify-ca&sslrootcert={}", other_file.path().display());
        assert_new_host_refused(&variables("127.0.0.1", &untrusted), "invalid peer certificate");
        let mut any_name = variables("127.0.0.1", "sslmode=verify-ca");
        any_name.push(("PGSSLROOTCERT".to_owned(), ca_file.path().display().to_string()));
        let _other_host = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], any_name);
        let host = Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], variables("localhost", &trusted));
        host.upload("a", b"one").await;
        assert_eq!(
            storage.count(
                "pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'grapevine' AND NOT ssl"
            ),
            0
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn host_presents_its_client_certificate() {
        let [identity, client] =
            ["localhost", "client"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
        let server = Postgres::start(Some([&identity.cert.pem(), &identity.signing_key.serialize_pem()]));
        let storage = Storage::on(&server);
        storage.database.query(&format!("CREATE ROLE certified LOGIN SUPERUSER PASSWORD '{PASSWORD}'"));
        server.require_certificate("certified", &client.cert.pem());
        let dir = tempfile::tempdir().unwrap();
        let parameter = |name: &str, pem: String| {
            std::fs::write(dir.path().join(name), pem).unwrap();
            format!("&{name}={}", dir.path().join(name).display())
        };
        let mut url = storage.database.url().replace("//grapevine:", "//certified:") + "?sslmode=verify-ca";
        url += &parameter("sslrootcert", identity.cert.pem());
        assert_new_host_refused(&with(&storage, "GRAPEVINE_DATABASE_URL", &url), "client certificate");

        url += &parameter("sslcert", client.cert.pem());
        url += &parameter("sslkey", client.signing_key.serialize_pem());
        let variables = with(&storage, "GRAPEVINE_DATABASE_URL", &url);
        Fleet::start_with(tempfile::tempdir().unwrap(), false, 0, &[], variables).upload("a", b"one").await;
    }
}
