//! Settings that are refused before any request.

use super::mock::{SECRET, settings};
use crate::{BucketCredentials, BucketSettings, open};

const ENDPOINT: &str = "http://127.0.0.1:1";

fn assert_refused(settings: &BucketSettings, reason: &str) {
    let said = open(settings).unwrap_err().to_string();
    assert!(said.contains(reason), "{said}");
    let shown = format!("{said} {settings:?} {}", settings.shown_url());
    assert!(!shown.contains(SECRET), "{shown}");
}

#[test]
fn a_bad_url_is_refused_and_not_repeated() {
    for (url, reason) in [
        ("", "is empty"),
        ("backups/hush", "not an absolute path"),
        ("file://user:hush@host/x", "not an absolute path"),
        ("ftp://user:hush@backups", "unknown scheme"),
        (
            "https://user:hush@host/backups",
            "give the server as the endpoint",
        ),
        ("s3://user:hush@backups/main", "must not have a user"),
        ("s3://user:hush/more@backups/main", "must not have a user"),
        ("s3://backups/main?secret=hush", "must not have a user"),
        ("s3://user:hush", "no valid name of a bucket"),
        ("s3:///main", "no valid name of a bucket"),
        ("s3://backups/a/../b", "has a prefix with"),
        ("/backups\n", "control character"),
    ] {
        let url = url.to_owned();
        assert_refused(
            &BucketSettings {
                url,
                ..settings(ENDPOINT)
            },
            reason,
        );
    }
}

#[test]
fn a_bad_endpoint_is_refused_and_not_repeated() {
    assert_refused(&settings("https://user:hush@host"), "must not have a user");
    assert_refused(&settings("host:9000"), "must begin with https://");
    for rest in [
        "",
        "user:hush",
        "host:99999",
        "a b",
        "1.2.3.456",
        "[::1",
        "host/a b",
        "é",
    ] {
        assert_refused(&settings(&format!("http://{rest}")), "not a valid URL");
    }
    for rest in [
        "minio.storage:9000/",
        "[::1]:9000",
        "[::1]",
        "127.0.0.1",
        "host/s3",
    ] {
        open(&settings(&format!("http://{rest}"))).unwrap();
    }
}

#[test]
fn s3_is_refused_without_a_whole_key() {
    let keys = |[id, secret, session_token]: [&str; 3]| BucketCredentials::Keys {
        id: id.to_owned(),
        secret: secret.to_owned(),
        session_token: session_token.to_owned(),
    };
    for (credentials, reason) in [
        (BucketCredentials::None, "there are no credentials"),
        (keys(["", "hush", ""]), "no access key id"),
        (keys(["hush", " ", ""]), "no secret"),
        (keys(["hush", "hush", "hu\nsh"]), "invalid character"),
    ] {
        assert_refused(
            &BucketSettings {
                credentials,
                ..settings(ENDPOINT)
            },
            reason,
        );
    }
}

#[test]
fn a_bad_region_or_ca_is_refused() {
    let region = "hush/ west".to_owned();
    assert_refused(
        &BucketSettings {
            region,
            ..settings(ENDPOINT)
        },
        "the region",
    );
    let ca_pem = "hush".to_owned();
    assert_refused(
        &BucketSettings {
            ca_pem,
            ..settings(ENDPOINT)
        },
        "not a certificate in PEM",
    );
}
