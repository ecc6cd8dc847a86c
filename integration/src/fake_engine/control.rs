//! The control port of a fleet, for programs outside this process.
//!
//! | request | does |
//! | --- | --- |
//! | `POST /n7/silent`, `/n7/gone`, `/n7/well` | sets the [`Condition`] of an engine; `all` names every engine |
//! | `GET /requests` | counts the requests so far, by route |

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use fake_engine::{ResponseBody, error};
use http::{Method, Response};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use super::Condition;
use super::serve::{ServedEngine, Shared};

struct Control {
    engines: Vec<Arc<ServedEngine>>,
    shared: Arc<Shared>,
}

/// Listens on loopback for as long as the runtime lives. Returns the URL.
pub(super) async fn open(engines: Vec<Arc<ServedEngine>>, shared: Arc<Shared>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let control = Arc::new(Control { engines, shared });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(Arc::clone(&control).serve(stream));
        }
    });
    Ok(url)
}

impl Control {
    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let service = service_fn(|request| {
            let reply = self.answer(request.method(), request.uri().path());
            async { Ok::<_, Infallible>(reply) }
        });
        let serving = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        // A broken connection is detected at the other end.
        drop(serving.await);
    }

    fn answer(&self, method: &Method, path: &str) -> Response<ResponseBody> {
        match (method, &path.split('/').collect::<Vec<_>>()[..]) {
            (&Method::GET, ["", "requests"]) => self.requests(),
            (&Method::POST, ["", name, "well"]) => self.set(name, Condition::Well),
            (&Method::POST, ["", name, "silent"]) => self.set(name, Condition::Silent),
            (&Method::POST, ["", name, "gone"]) => self.set(name, Condition::Gone),
            _ => error(
                404,
                "ask for GET /requests, or POST /ENGINE/well, silent or gone",
            ),
        }
    }

    fn requests(&self) -> Response<ResponseBody> {
        let counts = serde_json::json!(self.shared.requests.read().by_name());
        Response::new(ResponseBody::Whole(format!("{counts:#}\n").into()))
    }

    fn set(&self, name: &str, condition: Condition) -> Response<ResponseBody> {
        let mut reply = error(404, &format!("no such engine: {name}"));
        let is_target = |one: &&Arc<ServedEngine>| name == "all" || one.engine.name() == name;
        for one in self.engines.iter().filter(is_target) {
            one.condition.send_replace(condition);
            reply = Response::new(ResponseBody::Whole(Bytes::new()));
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::fake_engine::{Fleet, Spec, Transport};
    use crate::{http, wait};

    const LIMIT: Duration = Duration::from_secs(30);

    #[test]
    fn the_control_port_injects_and_clears_faults() {
        let spec = Spec {
            transport: Transport::Tcp,
            ..Spec::sized(2, 0)
        };
        let fleet = Fleet::start(&spec).unwrap();
        let control = fleet.open_control_port().unwrap();
        let ping = |index: usize| {
            let limit = Duration::from_millis(300);
            match http::get(&fleet.endpoints()[index], "/_ping", limit) {
                Ok(_) => "well",
                Err(error) if error.to_string().starts_with("cannot reach") => "gone",
                Err(_) => "silent",
            }
        };
        for condition in ["silent", "well", "gone", "well"] {
            http::request(&control, "POST", &format!("/n1/{condition}"), b"", LIMIT).unwrap();
            wait::until_true(condition, LIMIT, || {
                Ok([ping(0), ping(1)] == ["well", condition])
            })
            .unwrap();
        }
        http::get(&fleet.endpoints()[0], "/v1.51/volumes", LIMIT).unwrap();
        let counts = http::get(&control, "/requests", LIMIT).unwrap();
        assert_eq!(counts.json().unwrap()["volume.list"], 1);
    }
}
