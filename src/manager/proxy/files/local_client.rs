//! Reads the files of a client on the manager's Unix socket, as `flotilla connect` does for remote ones.
//!
//! **Invariant**: the manager never opens such a file. A child process does, with the client's credentials.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use flotilla_model::files::{
    Challenge, HEADER, LocalRead, MAX_ROUNDS, Process, READER_COMMAND, Report, concerns_files,
};
use http::{HeaderValue, StatusCode};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::Proxy;
use crate::forward::exchange::{Exchange, read_body};
use crate::forward::reply::Outcome;

/// Timeout for reading and uploading the files of one container.
const TIMEOUT: Duration = Duration::from_hours(1);

/// Returns true if the request comes from a local process and may depend on its files.
pub(crate) fn applies(exchange: &Exchange) -> bool {
    exchange.peer.process.is_some()
        && concerns_files(exchange.route.operation, exchange.raw_query())
        && !exchange.headers().contains_key(HEADER)
}

/// Handles a request, and responds to its challenges.
pub(crate) async fn handle(proxy: &Arc<Proxy>, mut exchange: Exchange) -> Outcome {
    let body = exchange.read_body().await?;
    let is_create = exchange.route.operation == Operation::ContainerCreate;
    // JSON may escape a slash.
    let has_path = || {
        [&b"\"/"[..], b"\"\\"]
            .iter()
            .any(|it| memchr::memmem::find(&body, it).is_some())
    };
    let reader = exchange.peer.process.zip(proxy.settings.socket.as_deref());
    if let Some((process, socket)) = reader.filter(|_| !is_create || has_path()) {
        let mut report = Report::first();
        for round in 1.. {
            let mut attempt = exchange.with_body(body.clone());
            let value = HeaderValue::try_from(report.to_header()).map_err(failed)?;
            attempt.request.headers_mut().insert(HEADER, value);
            let challenge = match proxy.execute(attempt).await {
                Err(error) if error.status == StatusCode::PRECONDITION_REQUIRED => {
                    error.json_body().into()
                }
                Ok(mut reply) if reply.status() == StatusCode::PRECONDITION_REQUIRED => {
                    read_body(reply.body_mut(), proxy.settings.max_body).await?
                }
                outcome => return outcome,
            };
            let challenge = Challenge::from_error(&challenge).filter(|_| round < MAX_ROUNDS);
            let challenge =
                challenge.ok_or_else(|| failed("the leader does not accept them: try again"))?;
            match read(process, socket, &body, challenge, report).await? {
                Some(longer) => report = longer,
                None => break,
            }
        }
    }
    *exchange.request.body_mut() = flotilla_transport::full(body);
    proxy.execute(exchange).await
}

/// Runs the child process. Returns `None` if it cannot act as the client.
async fn read(
    process: Process,
    socket: &Path,
    body: &[u8],
    challenge: Challenge,
    report: Report,
) -> Result<Option<Report>, ApiError> {
    let body = String::from_utf8_lossy(body).into_owned();
    let input = serde_json::to_vec(&LocalRead {
        process,
        socket: socket.to_owned(),
        body,
        challenge,
        report,
    })
    .map_err(failed)?;
    // This path stays valid if an upgrade has replaced the program.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("flotilla")
        .arg(READER_COMMAND)
        .env_clear()
        .kill_on_drop(true);
    let running = async {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(&input).await?;
        }
        let output = child.wait_with_output().await?;
        let outcome = serde_json::from_slice::<Result<Report, String>>(&output.stdout);
        outcome.map_err(|_| std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
    };
    match tokio::time::timeout(TIMEOUT, running)
        .await
        .map_err(failed)?
    {
        Ok(outcome) => outcome.map(Some).map_err(ApiError::bad_parameter),
        Err(error) => {
            tracing::info!(%error, process.uid, "cannot read a local client's files");
            Ok(None)
        }
    }
}

fn failed(why: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("failed to read the client's files: {why}"))
}
