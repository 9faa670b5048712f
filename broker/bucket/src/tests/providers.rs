//! What differs among providers, and the way through a proxy.

use millrace_backup::{Bucket as _, BucketError};

use super::failures::serve;
use super::mock::{Mock, QUICK, SECRET, error, settings};
use crate::BucketCredentials::{AzureKey, AzureSas, GoogleKey};
use crate::cloud::{CloudBucket, Proxy};
use crate::location::Location;
use crate::{BucketCredentials, BucketSettings, S3Options, open};

fn proxy(url: &str, direct: &str) -> Proxy {
    let variable = |name: &str| match name {
        "https_proxy" => Some(url.to_owned()),
        "NO_PROXY" => Some(direct.to_owned()),
        _ => None,
    };
    Proxy::from_variables(&variable).unwrap()
}

#[tokio::test]
async fn google_keeps_the_contract_with_a_token_that_the_key_has_signed() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256)
        .unwrap()
        .serialize_pem();
    let key = format!(r#"{{"private_key":{key:?},"private_key_id":"1","client_email":"a@b"}}"#);
    let mut mock = Mock::of_s3().await;
    mock.settings.url = "gs://backups/main".into();
    mock.settings.credentials = GoogleKey(key);
    super::contract::check(&*open(&mock.settings).unwrap()).await;
    let requests = mock.requests();
    assert!(
        requests
            .iter()
            .all(|it| it.head.contains("authorization: Bearer ey"))
    );
}

#[tokio::test]
async fn azure_tells_a_missing_object_from_a_missing_container() {
    let codes = ["BlobNotFound", "ContainerNotFound"];
    let mut mock = Mock::new(move |_, before| error(404, codes[before])).await;
    mock.settings.url = "az://backups/main".into();
    mock.settings.endpoint += "/account";
    mock.settings.credentials = AzureSas("?sv=1&sig=hush\n".into());
    let bucket = open(&mock.settings).unwrap();
    assert_eq!(
        bucket.get("a", None).await,
        Err(BucketError::Missing("a".into()))
    );
    let said = bucket.get("a", None).await.unwrap_err().to_string();
    assert!(
        said.contains("backups does not exist") && !said.contains(SECRET),
        "{said}"
    );
    let head = &mock.requests()[0].head;
    assert!(
        head.starts_with("GET /account/backups/main/a?sv=1&sig=hush "),
        "{head}"
    );
}

#[test]
fn wrong_credentials_and_settings_are_refused_before_any_request() {
    let bad = || format!("{SECRET}!");
    for (url, path, credentials, reason) in [
        ("gs://b", "", BucketCredentials::None, "no credentials"),
        ("gs://b", "", AzureKey(bad()), "no credentials"),
        ("gs://b", "", GoogleKey(bad()), "not the JSON key"),
        ("az://b", "/a", BucketCredentials::None, "no credentials"),
        ("az://b", "/a", AzureKey(bad()), "not an account key"),
        ("az://b", "/a", AzureSas(bad()), "or a SAS token"),
        ("az://b", "", AzureKey(SECRET.into()), "account's endpoint"),
    ] {
        let mut settings = settings(&format!("http://127.0.0.1:1{path}"));
        (settings.url, settings.credentials) = (url.into(), credentials);
        let said = format!("{} {settings:?}", open(&settings).unwrap_err());
        assert!(said.contains(reason) && !said.contains(SECRET), "{said}");
        settings.s3.kms_key_id = "key".into();
        assert!(
            open(&settings)
                .unwrap_err()
                .to_string()
                .ends_with("s3:// only")
        );
    }
}

#[test]
fn only_the_variables_of_the_urls_provider_count() {
    let filled = |url: &str| {
        let settings = BucketSettings {
            url: url.into(),
            ..BucketSettings::default()
        };
        let settings = settings.with_variables(&|name| Some(name.into())).unwrap();
        format!("{:?} {}", settings.credentials, settings.endpoint)
    };
    assert_eq!(filled("s3://b"), "Keys(..) AWS_ENDPOINT_URL");
    assert_eq!(filled("gs://b"), "GoogleKey(..) ");
    assert_eq!(filled("az://b"), "AzureKey(..) ");
    assert_eq!(filled("/b"), "None ");
}

#[tokio::test]
async fn the_options_of_s3_arrive_through_a_proxy() {
    let mut mock = serve("backups.s3.localdomain").await;
    let proxy = proxy(
        &mock.settings.endpoint.replace("https://", "me:p%40ss@"),
        "",
    );
    mock.settings.endpoint = "https://s3.localdomain".into();
    // The name is the mock's, and is never looked up.
    assert!(proxy.is_for(&"https://backups.s3.localdomain".parse().unwrap()));
    mock.settings.s3 = S3Options {
        kms_key_id: "alias/backups".into(),
        virtual_hosted: true,
        checksums: true,
    };
    let Ok(Location::Cloud(place)) = Location::parse(&mock.settings.url) else {
        panic!("the mock is no directory");
    };
    let bucket = CloudBucket::new(place, &mock.settings, QUICK, Some(proxy)).unwrap();
    bucket.put("a", vec!["x".into()]).await.unwrap();
    let heads: String = mock.requests().into_iter().map(|it| it.head).collect();
    for line in [
        "CONNECT backups.s3.localdomain:443 ",
        "Proxy-Authorization: Basic bWU6cEBzcw==",
        "PUT /main/a ",
        "x-amz-checksum-sha256: ",
        "x-amz-server-side-encryption: aws:kms",
        "x-amz-server-side-encryption-aws-kms-key-id: alias/backups",
    ] {
        assert!(heads.contains(line), "{line} is not in {heads}");
    }
}

/// Only compares texts, and opens no connection.
#[test]
fn the_proxy_is_for_https_to_hosts_that_are_not_excepted() {
    for (direct, url, expected) in [
        ("", "https://s3.test", true),
        ("", "http://s3.test", false),
        ("", "https://169.254.0.1", false),
        ("", "https://[::1]:9000", false),
        ("*", "https://s3.test", false),
        ("a, .TEST", "https://s3.test", false),
        ("3.test", "https://s3.test", true),
        ("s3.test:9000", "https://s3.test:9000", false),
        ("s3.test:9000", "https://s3.test", true),
        ("192.0.2.0/25", "https://192.0.2.1", false),
        ("192.0.2.0/25", "https://192.0.2.200", true),
    ] {
        let is_for = proxy("proxy", direct).is_for(&url.parse().unwrap());
        assert_eq!(is_for, expected, "{direct} {url}");
    }
}
