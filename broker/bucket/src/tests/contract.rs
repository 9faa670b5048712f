//! What the trait `Bucket` promises, for all kinds.

use bytes::Bytes;
use millrace_backup::{Bucket, BucketError};

use super::mock::Mock;
use crate::{BucketSettings, open};

#[tokio::test]
async fn a_directory_keeps_the_contract() {
    let parent = tempfile::tempdir().unwrap();
    let url = format!("{}/new/", parent.path().display());
    let bucket = open(&BucketSettings {
        url,
        ..BucketSettings::default()
    })
    .unwrap();
    assert_eq!(
        bucket.url(),
        format!("file://{}/new", parent.path().display())
    );
    check(&*bucket).await;
}

#[tokio::test]
async fn s3_keeps_the_contract_and_signs_each_request() {
    let mock = Mock::of_s3().await;
    let bucket = open(&mock.settings).unwrap();
    assert_eq!(bucket.url(), "s3://backups/main");
    check(&*bucket).await;
    for request in mock.requests() {
        assert!(request.head.contains("Credential=hush-id/"), "{request:?}");
        assert!(
            request.head.contains("x-amz-security-token: hush-token"),
            "{request:?}"
        );
        assert!(!request.head.contains("hush-key"), "{request:?}");
    }
}

pub(super) async fn check(bucket: &dyn Bucket) {
    for key in ["a/x/2", "a/x/1", "a/y/1", "a-b/1", "a/z", "top"] {
        let parts = ["012", "", "3456"].map(Bytes::from);
        bucket.put(key, parts.to_vec()).await.unwrap();
    }
    bucket.put("top", Vec::new()).await.unwrap();

    assert_eq!(bucket.get("a/z", None).await.unwrap(), "0123456");
    assert_eq!(bucket.get("top", None).await.unwrap(), "");
    let far = u64::MAX;
    let ranges = [
        (2..5, "234"),
        (5..far, "56"),
        (7..9, ""),
        (3..3, ""),
        (far - 1..far, ""),
    ];
    for (range, expected) in ranges {
        assert_eq!(bucket.get("a/z", Some(range)).await.unwrap(), expected);
    }
    for key in ["none", "a", "a/z/below"] {
        let missing = Err(BucketError::Missing(key.to_owned()));
        assert_eq!(bucket.get(key, None).await, missing);
        assert_eq!(bucket.get(key, Some(0..0)).await, missing);
    }

    let listed = async |directory| -> Vec<String> {
        let objects = bucket.list(directory).await.unwrap().into_iter();
        objects
            .map(|it| format!("{} {}", it.key, it.bytes))
            .collect()
    };
    assert_eq!(listed("a/x/").await, ["a/x/1 7", "a/x/2 7"]);
    assert_eq!(
        listed("a").await,
        ["a/x/1 7", "a/x/2 7", "a/y/1 7", "a/z 7"]
    );
    assert_eq!(
        listed("").await,
        ["a-b/1 7", "a/x/1 7", "a/x/2 7", "a/y/1 7", "a/z 7", "top 0"]
    );
    assert!(listed("none").await.is_empty() && listed("top").await.is_empty());
    assert_eq!(bucket.directories("").await.unwrap(), ["a", "a-b"]);
    assert_eq!(bucket.directories("a").await.unwrap(), ["x", "y"]);

    for key in ["a/y/1", "a/y/1", "a/x/1", "never/was"] {
        bucket.delete(key).await.unwrap();
    }
    assert_eq!(listed("a").await, ["a/x/2 7", "a/z 7"]);
    assert_eq!(bucket.directories("a").await.unwrap(), ["x"]);
    check_invalid_keys(bucket).await;
}

async fn check_invalid_keys(bucket: &dyn Bucket) {
    for key in [
        "",
        "../out",
        "/absolute",
        "a//b",
        "a/./b",
        "a/",
        "line\nbreak",
    ] {
        let calls = [
            bucket.put(key, Vec::new()).await,
            bucket.get(key, None).await.map(drop),
            bucket.delete(key).await,
        ];
        assert!(
            calls
                .iter()
                .all(|it| matches!(it, Err(BucketError::Refused(_)))),
            "{key}"
        );
    }
    assert!(matches!(
        bucket.list("..").await,
        Err(BucketError::Refused(_))
    ));
}
