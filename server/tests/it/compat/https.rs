//! Checks that clients which trust the HTTPS CA of release 0.5.0 keep working.

use std::fs;

use grapevine_base::log_lines::READY;

use super::V0_5;
use super::data_dirs::with_restored_server;
use super::installation::{Installation, logged_address};

mod slow {
    use super::*;

    #[test]
    fn renewed_certificate_comes_from_the_stored_ca() {
        // A client may have a copy of either file.
        let original = Installation::of(V0_5);
        let trusted = ["server/tls-ca.crt", "server/tls.crt"].map(|name| original.read(name));

        for installation in [original, with_restored_server(V0_5)] {
            // The new host name forces a renewal, whatever the certificate's age.
            let flags =
                "--peers 0 --disk-reserve-bytes 0 --data-dir server --tls-self-signed --allowed-host new.example";
            let server = installation.start(&format!("serve --port 0 --peer-port 0 {flags}"));
            let url = format!("https://{}", logged_address(&server, READY));
            assert_eq!(installation.read("server/tls-ca.crt"), trusted[0]);
            assert_ne!(installation.read("server/tls.crt"), trusted[1]);

            let token = installation.expected["tokens"]["alice"].as_str().unwrap();
            for certificates in &trusted {
                fs::write(installation.path("trusted.crt"), certificates).unwrap();
                let names = installation.run(&format!("ls --url {url} --token {token} --ca-file trusted.crt"));
                assert!(names.contains("shop/app"), "{names}");
            }
        }
    }
}
