//! An HTTP server that gives prepared answers in the place of a cloud.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

const SECRET: &str = "do-not-print-this";

/// Starts a server that gives one answer per connection. Returns its URL.
async fn server(answers: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for answer in answers {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !is_complete(&request) {
                assert_ne!(connection.read_buf(&mut request).await.unwrap(), 0);
            }
            connection.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    endpoint
}

async fn bucket(answers: Vec<String>) -> Cloud {
    bucket_at(&server(answers).await)
}

fn bucket_at(endpoint: &str) -> Cloud {
    let settings = [
        ("aws_endpoint", endpoint),
        ("aws_allow_http", "true"),
        ("aws_access_key_id", "somebody"),
        ("aws_secret_access_key", SECRET),
    ];
    Cloud::s3(&settings, "logs", "prod/".to_owned()).unwrap()
}

/// Whether the headers and as many bytes as they state have arrived.
fn is_complete(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request).to_lowercase();
    let Some((headers, body)) = text.split_once("\r\n\r\n") else { return false };
    let stated = headers.split_once("content-length: ").and_then(|(_, rest)| rest.lines().next());
    body.len() >= stated.map_or(0, |digits| digits.parse().unwrap())
}

fn answer(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len())
}

fn refusal(status: &str, code: &str) -> String {
    let body = format!("<Error><Code>{code}</Code><Message>So it is.</Message><Key>{SECRET}</Key></Error>");
    answer(status, &body)
}

#[tokio::test]
async fn each_refusal_gets_its_error() {
    let object = || "s3://logs/prod/x".to_owned();
    let said = |code: &str| format!("{code}: So it is.");
    let cases = [
        (
            "403 Forbidden",
            "InvalidAccessKeyId",
            ObjectError::Denied { object: object(), said: said("InvalidAccessKeyId") },
        ),
        (
            "400 Bad Request",
            "ExpiredToken",
            ObjectError::Denied { object: object(), said: said("ExpiredToken") },
        ),
        ("404 Not Found", "NoSuchKey", ObjectError::Missing { object: object() }),
        (
            "404 Not Found",
            "NoSuchBucket",
            ObjectError::NoBucket { object: "s3://logs".to_owned(), said: said("NoSuchBucket") },
        ),
        (
            "400 Bad Request",
            "InvalidRequest",
            ObjectError::Rejected { object: object(), said: said("InvalidRequest") },
        ),
    ];

    for (status, code, expected) in cases {
        let cloud = bucket(vec![refusal(status, code)]).await;
        assert_eq!(cloud.get("x", 10).await, Err(expected));
        assert!(!format!("{cloud:?}").contains(SECRET));
    }
}

#[tokio::test]
async fn an_operation_is_repeated_while_the_server_is_overloaded() {
    let overloaded = refusal("503 Service Unavailable", "SlowDown");
    // The connection breaks after half of the object.
    let cut = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\nconnection: close\r\n\r\nda".to_owned();
    let cloud = bucket(vec![overloaded.clone(), cut, overloaded, answer("200 OK", "data")]).await;
    assert_eq!(cloud.get("x", 4).await, Ok(Bytes::from_static(b"data")));
}

#[tokio::test]
async fn a_long_object_is_refused_before_it_is_read() {
    let endless = "HTTP/1.1 200 OK\r\ncontent-length: 99999999999999\r\n\r\n".to_owned();
    let cloud = bucket(vec![endless]).await;
    let object = "s3://logs/prod/x".to_owned();
    let len = 99_999_999_999_999;
    assert_eq!(cloud.get("x", 4).await, Err(ObjectError::TooLong { object, len, bytes_max: 4 }));
}

#[tokio::test]
async fn a_range_is_used_only_if_the_server_has_sent_that_range() {
    let part =
        |range: &str, body| answer(&format!("206 Partial Content\r\ncontent-range: bytes {range}/9"), body);
    let cloud = bucket(vec![part("0-3", "some"), part("5-8", "data")]).await;
    assert_eq!(cloud.get_range("x", 5..9).await, Ok(Bytes::from_static(b"data")));

    // After these two, the reader downloads the whole piece.
    for no_range in [refusal("416 Range Not Satisfiable", "InvalidRange"), answer("200 OK", "some data")] {
        let cloud = bucket(vec![no_range]).await;
        assert!(matches!(cloud.get_range("x", 5..9).await, Err(ObjectError::Rejected { .. })));
    }
}

/// Regression: object_store 0.14.3 sends even one deletion for Google as a batch, unless that is disabled
/// (`findings/object-store-google-delete.sh`).
#[tokio::test]
async fn removing_a_missing_object_succeeds() {
    let answers = || {
        vec![
            answer("204 No Content", ""),
            refusal("404 Not Found", "NoSuchKey"),
            refusal("404 Not Found", "NoSuchBucket"),
        ]
    };

    let endpoint = server(answers()).await;
    let settings = [
        ("google_base_url", endpoint.as_str()),
        ("google_allow_http", "true"),
        ("google_bearer_token", SECRET),
    ];

    for cloud in [bucket(answers()).await, Cloud::google(&settings, "logs", String::new()).unwrap()] {
        cloud.delete("x").await.unwrap();
        cloud.delete("x").await.unwrap();
        assert!(matches!(cloud.delete("x").await, Err(ObjectError::NoBucket { .. })), "{cloud:?}");
    }
}

/// Story: Azure reports a missing object within a batch that succeeds. The node took that for an outage, repeated
/// the deletion for ever, and archived nothing more.
#[tokio::test]
async fn a_deletion_in_azure_has_the_status_of_its_part_of_the_batch() {
    let batch = |status: &str| {
        let part = format!(
            "Content-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\nx-ms-version: 1\r\n\r\n"
        );
        answer(
            "202 Accepted\r\ncontent-type: multipart/mixed; boundary=part",
            &format!("--part\r\n{part}--part--\r\n"),
        )
    };

    let statuses = [
        "503 The server is busy.",
        "404 The specified blob does not exist.",
        "404 The specified container does not exist.",
        "403 This request is not authorized.",
        "409 The blob is immutable.",
    ];

    let endpoint = server(statuses.map(batch).to_vec()).await;
    let settings = [
        ("azure_endpoint", endpoint.as_str()),
        ("azure_allow_http", "true"),
        ("account_name", "test"),
        ("access_key", "a2V5"),
    ];

    let cloud = Cloud::azure(&settings, "logs", String::new()).unwrap();
    assert_eq!(cloud.delete("x").await, Ok(()));
    assert!(matches!(cloud.delete("x").await, Err(ObjectError::NoBucket { .. })));
    assert!(matches!(cloud.delete("x").await, Err(ObjectError::Denied { .. })));
    assert!(matches!(cloud.delete("x").await, Err(ObjectError::Rejected { .. })));
}

/// Story: behind a wrong endpoint, an upload failed with "the object does not exist".
#[tokio::test]
async fn an_upload_or_a_listing_never_misses_an_object() {
    let cloud = bucket(vec![answer("404 Not Found", "page not found"); 2]).await;
    assert!(matches!(cloud.put("x", Bytes::new()).await, Err(ObjectError::NoBucket { .. })));
    assert!(matches!(cloud.list("").await, Err(ObjectError::NoBucket { .. })));
}

/// S3 answers with the status 400 if an upload stalls.
#[tokio::test]
async fn the_code_decides_whether_a_refused_upload_is_repeated() {
    let answers =
        vec![refusal("400 Bad Request", "RequestTimeout"), refusal("501 Not Implemented", "NotImplemented")];
    let error = bucket(answers).await.put("x", Bytes::new()).await.unwrap_err();
    assert!(
        matches!(&error, ObjectError::Rejected { said, .. } if said.starts_with("NotImplemented")),
        "{error}"
    );
}

/// Story: each of 11 attempts waited for a server that hung, so the first error came after 6 minutes.
#[tokio::test(start_paused = true)]
async fn a_server_that_hangs_causes_an_error_within_a_minute() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cloud = bucket_at(&format!("http://{}", listener.local_addr().unwrap()));
    let began = Instant::now();
    assert!(cloud.get("x", 4).await.unwrap_err().is_worth_a_retry());
    assert!(began.elapsed() <= Duration::from_secs(66), "{:?}", began.elapsed());
}
