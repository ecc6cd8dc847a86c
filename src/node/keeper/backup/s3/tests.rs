//! Responses that the S3 server of the tests on real engines does not send.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::thread;

use flotilla_protocol::agent::Secret;

use super::*;

fn bucket(endpoint: &str, name: &str, prefix: &str) -> keeper::Bucket {
    keeper::Bucket {
        endpoint: endpoint.to_owned(),
        name: name.to_owned(),
        prefix: prefix.to_owned(),
        region: "home".to_owned(),
        access_key: Secret("id".to_owned()),
        secret_key: Secret("key".to_owned()),
        is_virtual_hosted: false,
        proxy: None,
    }
}

/// Runs `work` against a server with these responses. Returns its result, and the headers of the requests.
fn exchange<T>(responses: &[(u16, &str)], work: impl FnOnce(&S3) -> T) -> (T, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let responses = Vec::from_iter(
        responses
            .iter()
            .map(|(status, body)| (*status, (*body).to_owned())),
    );
    let requests = std::sync::Arc::new(parking_lot::Mutex::new(Vec::new()));
    let received = std::sync::Arc::clone(&requests);
    thread::spawn(move || {
        for (status, body) in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head
                .lines()
                .find_map(|it| it.strip_prefix("content-length: "));
            stream
                .read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())])
                .unwrap();
            received.lock().push(head);
            let headers = format!("content-length: {}\r\nconnection: close", body.len());
            write!(
                stream.get_mut(),
                "HTTP/1.1 {status} \r\n{headers}\r\n\r\n{body}"
            )
            .unwrap();
        }
    });
    let result = work(&S3::new(&bucket(&endpoint, "backups", ""), BRIEF).unwrap());
    (result, requests.lock().clone())
}

#[test]
fn no_error_is_an_empty_listing() {
    let foreign = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                   <Contents><Key>other</Key><Size>1</Size></Contents></ListBucketResult>";
    for response in [
        (404, "<Code>NoSuchKey</Code>"),
        (404, "<Code>NoSuchBucket</Code>"),
        (404, ""),
        (200, ""),
        (200, foreign),
    ] {
        let error = exchange(&[response], |it| it.list("data")).0.unwrap_err();
        assert_ne!(error.kind(), io::ErrorKind::NotFound, "{response:?}");
    }
}

#[test]
fn only_failures_that_may_pass_are_retried() {
    for (response, is_retried) in [
        ((500, ""), true),
        ((503, "<Code>SlowDown</Code>"), true),
        ((429, ""), true),
        ((400, "<Code>RequestTimeout</Code>"), true),
        ((400, ""), false),
        ((403, ""), false),
    ] {
        let (result, _) = exchange(&[response, (200, "")], |it| it.write("index/ab", &[]));
        assert_eq!(result.is_ok(), is_retried, "{response:?}");
    }
}

#[test]
fn a_new_file_never_replaces_another() {
    let missing = (404, "<Code>NoSuchKey</Code>");
    let rows: [(&[(u16, &str)], bool); 6] = [
        (&[(200, "")], true),
        (&[(412, ""), (200, "other")], false),
        (&[(503, ""), (412, ""), (200, "new")], true),
        (&[(501, ""), missing, (200, "")], true),
        (&[(501, ""), (200, "other")], false),
        (&[(501, ""), (404, "")], false),
    ];
    for (responses, expected) in rows {
        let (result, requests) = exchange(responses, |it| it.write_new(CONFIG, &[b"new"]));
        assert_eq!(
            (result.is_ok(), requests.len()),
            (expected, responses.len()),
            "{responses:?}"
        );
        for header in ["if-none-match: *", "content-md5: Iq9kXRhZy1ym2gxITx836g=="] {
            assert!(requests[0].contains(header), "{}", requests[0]);
        }
    }
}

#[test]
fn requests_go_through_the_proxy_unless_the_host_is_an_exception() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut given = bucket("http://s3.lab.invalid", "backups", "");
    let url = Secret(format!(
        "http://user:p%40ss@{}",
        listener.local_addr().unwrap()
    ));
    let proxy = thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut head = String::new();
        while stream.read_line(&mut head).unwrap() > 2 {}
        head
    });
    for (exceptions, is_used) in [("other.invalid", true), ("localhost, lab.invalid", false)] {
        let url = url.clone();
        let exceptions = exceptions.to_owned();
        given.proxy = Some(keeper::Proxy { url, exceptions });
        let storage = S3::new(&given, Duration::ZERO).unwrap();
        assert_eq!(storage.client.route.contains("proxy"), is_used);
        assert!(!is_used || storage.list("data").is_err());
    }
    let head = proxy.join().unwrap();
    assert!(
        head.starts_with("GET http://s3.lab.invalid/backups/"),
        "{head}"
    );
    assert!(head.contains(&STANDARD.encode("user:p@ss")), "{head}");
}

#[test]
fn a_host_may_name_the_bucket() {
    for (given, name, expected) in [
        (
            ("https://a.s3.test:9000", "x", "y/"),
            None,
            Some("https://s3.test:9000 a x/y/"),
        ),
        (
            ("https://a.b.s3.test", "", ""),
            Some("a.b"),
            Some("https://s3.test a.b "),
        ),
        (("https://a.s3.test", "x", ""), Some("x"), None),
        (("http://10.0.0.1:9000", "x", ""), None, None),
        (("http://minio", "x", ""), None, None),
    ] {
        let found = as_virtual_hosted(&bucket(given.0, given.1, given.2), name);
        let found = found.map(|it| format!("{} {} {}", it.endpoint, it.name, it.prefix));
        assert_eq!(found.as_deref(), expected);
    }
}
