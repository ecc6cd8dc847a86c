//! Static files embedded in the binary.

/// Restricts pages to these assets and same-origin requests.
pub const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
     connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The name, type and content of each file.
pub const ALL: [(&str, &str, &str); 4] = [
    ("style.css", "text/css", include_str!("assets/style.css")),
    ("live.js", "text/javascript", include_str!("assets/live.js")),
    (
        "patch.js",
        "text/javascript",
        include_str!("assets/patch.js"),
    ),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];
