//! An engine and writers for tests.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use serde_json::Value;

use super::engine::{Engine, Writer};

/// Starts an engine in a directory. `respond` gets each request's container and verb, and returns a status and a body.
pub(super) fn engine(
    directory: &Path,
    respond: impl Fn(&str, &str) -> (u16, Value) + Send + Sync + 'static,
) -> Engine {
    let socket = directory.join("engine.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let respond = Arc::new(respond);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let respond = Arc::clone(&respond);
            thread::spawn(move || {
                let mut head = String::new();
                while stream.read_line(&mut head).unwrap() > 2 {}
                let path = Vec::from_iter(head.split(' ').nth(1).unwrap().split('/'));
                let (status, body) = respond(path[2], path[3]);
                // The client ignores some bodies, and may have closed the connection.
                let _ = write!(stream.get_mut(), "HTTP/1.0 {status} \r\n\r\n{body}");
            });
        }
    });
    Engine::at(socket)
}

/// Returns a writer whose cgroup is a new directory in `parent`.
pub(super) fn writer(parent: &Path, id: &str) -> Writer {
    let cgroup = parent.join(id);
    fs::create_dir(&cgroup).unwrap();
    fs::write(cgroup.join("cgroup.freeze"), "0").unwrap();
    Writer {
        id: id.to_owned(),
        name: id.to_owned(),
        created: 0,
        pid: 0,
        cgroup,
        can_restart: true,
    }
}
