//! The accepted differences, with their reasons. Any other difference is an error.

use integration::wire::RawResponse;

use crate::differential::compare::TestRequest;

/// An accepted difference.
pub(crate) struct Allowance {
    pub(crate) name: &'static str,
    /// Makes the two responses equal if they differ only in the accepted way.
    pub(crate) apply: fn(&TestRequest, &mut RawResponse, &mut RawResponse),
}

pub(crate) const LIST: &[Allowance] = &[
    // A cluster shows the node of a container in `Node`, as classic Swarm did.
    Allowance {
        name: "containers show their node",
        apply: |test_request, ours, _| {
            if test_request.path.starts_with("/containers/")
                || test_request.path.starts_with("/system/df")
            {
                ours.body = without(&ours.body, "Node");
            }
        },
    },
    // Lists and disk usage show the node as a label, for `--filter label=` and `{{.Label}}`.
    Allowance {
        name: "lists show the node as a label",
        apply: |_, ours, _| ours.body = without(&ours.body, "com.flotilla.node"),
    },
    // Events show their node, as in classic Swarm.
    Allowance {
        name: "events show the node",
        apply: |test_request, ours, _| {
            if test_request.path.starts_with("/events") {
                for member in ["node.name", "node.id", "node.addr", "node.ip"] {
                    ours.body = without(&ours.body, member);
                }
            }
        },
    },
    // A port published on all addresses is shown with the node's address, because the client is elsewhere.
    Allowance {
        name: "published ports have the node's address",
        apply: |test_request, ours, theirs| {
            if !test_request.path.starts_with("/containers/")
                && !test_request.path.starts_with("/system/df")
            {
                return;
            }
            let Some(address) = address(ours) else { return };
            let text = String::from_utf8_lossy(&theirs.body)
                .replace(r#","PublicPort":8080,"Type":"tcp"},{"IP":"::","PrivatePort":80,"PublicPort":8080,"Type":"tcp"}"#, r#","PublicPort":8080,"Type":"tcp"}"#)
                .replace(r#""HostPort":"8080"},{"HostIp":"::","HostPort":"8080"}"#, r#""HostPort":"8080"}"#)
                .replace(r#""IP":"0.0.0.0""#, &format!(r#""IP":"{address}""#))
                .replace(r#""HostIp":"0.0.0.0""#, &format!(r#""HostIp":"{address}""#));
            theirs.body = text.into_bytes();
        },
    },
    // `docker version` shows Flotilla.
    Allowance {
        name: "version names the product",
        apply: |test_request, ours, theirs| {
            if test_request.path == "/version" {
                for answer in [ours, theirs] {
                    let text = String::from_utf8_lossy(&answer.body).into_owned();
                    let text = match text.find(r#",{"Name":"Flotilla""#) {
                        Some(at) => {
                            let end = text[at..].find("}}").map_or(text.len(), |end| at + end + 2);
                            format!("{}{}", &text[..at], &text[end..])
                        }
                        None => text,
                    };
                    answer.body = without(text.as_bytes(), "Platform");
                }
            }
        },
    },
    // Values that change all the time: the clock, open files, goroutines.
    Allowance {
        name: "info has a moment's numbers",
        apply: |test_request, ours, theirs| {
            if test_request.path.ends_with("/info") {
                for answer in [ours, theirs] {
                    for member in ["SystemTime", "NFd", "NGoroutines", "NEventsListener"] {
                        answer.body = without(&answer.body, member);
                    }
                }
            }
        },
    },
    // An engine returns 500 for some invalid queries. The manager returns 400, because they are client errors.
    Allowance {
        name: "a wrong query is a 400",
        apply: |test_request, ours, theirs| {
            if test_request.method == "GET"
                && test_request.path.contains('?')
                && (ours.status, theirs.status) == (400, 500)
            {
                theirs.status = ours.status;
                theirs.reason.clone_from(&ours.reason);
            }
        },
    },
    // Times of events may be durations (`since=5m`), which the CLI also accepts; the error message says so.
    Allowance {
        name: "events take durations",
        apply: |test_request, ours, theirs| {
            let refused = theirs.text().contains("strconv.ParseInt: parsing");
            if test_request.path.starts_with("/events")
                && refused
                && ours
                    .text()
                    .contains("failed to parse value as time or duration")
            {
                theirs.body.clone_from(&ours.body);
            }
        },
    },
    // The engine's data in a raw stream is passed on unchanged, including errors, which contain the ID from our
    // request.
    Allowance {
        name: "a raw stream's error has the id",
        apply: |test_request, ours, _| {
            if test_request.body.ends_with("(raw)") && ours.status == 409 {
                ours.body = ours
                    .text()
                    .replace("container ID is paused", "container it is paused")
                    .into_bytes();
            }
        },
    },
];

/// Returns the node's address in the manager's response.
fn address(actual: &RawResponse) -> Option<String> {
    let text = String::from_utf8_lossy(&actual.body);
    let at = text.find("\"10.")? + 1;
    let end = text[at..].find('"')?;
    Some(text[at..at + end].to_owned())
}

/// Removes this member everywhere from the JSON text. The rest stays as it is, byte for byte.
pub(crate) fn without(body: &[u8], member: &str) -> Vec<u8> {
    let mut text = String::from_utf8_lossy(body).into_owned();
    if text.contains('\u{fffd}') {
        return body.to_vec();
    }
    let key = format!("\"{member}\":");
    let mut from = 0;
    while let Some(at) = text[from..].find(&key).map(|at| at + from) {
        let value = at + key.len();
        let mut end = value + value_length(&text[value..]);
        let mut start = at;
        if text[..start].ends_with(',') {
            start -= 1;
        } else if text[end..].starts_with(',') {
            end += 1;
        }
        text.replace_range(start..end, "");
        from = start;
    }
    text.into_bytes()
}

/// Returns the length of the JSON value at the beginning of this text.
fn value_length(text: &str) -> usize {
    let mut depth = 0_usize;
    let mut quoted = false;
    let mut escaped = false;
    for (at, byte) in text.bytes().enumerate() {
        if quoted {
            match byte {
                _ if escaped => escaped = false,
                b'\\' => escaped = true,
                b'"' => quoted = false,
                _ => {}
            }
            continue;
        }
        match byte {
            b'"' => quoted = true,
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth == 0 => return at,
            b'}' | b']' => {
                depth -= 1;
                if depth == 0 {
                    return at + 1;
                }
            }
            b',' if depth == 0 => return at,
            _ => {}
        }
    }
    text.len()
}
