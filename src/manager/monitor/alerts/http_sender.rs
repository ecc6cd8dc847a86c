//! Posts to webhooks over HTTP or HTTPS. The system's certificate authorities are trusted.

use std::error::Error;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flotilla_model::monitoring_settings::Webhook;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use percent_encoding::percent_decode_str;

use super::{DeliveryError, DeliveryFailure, Sender};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a connection for each message, since they are rare. Redirects are not followed.
#[derive(Debug)]
pub struct HttpSender;

impl Sender for HttpSender {
    fn post<'a>(
        &'a self,
        webhook: &'a Webhook,
        body: String,
    ) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            let failure = match tokio::time::timeout(TIMEOUT, post(webhook, body)).await {
                Ok(Ok(status)) if status.is_success() => return Ok(()),
                Ok(Ok(status)) => DeliveryFailure::Status(status),
                Ok(Err(error)) => {
                    let first: &dyn Error = &*error;
                    let cause =
                        std::iter::successors(Some(first), |error| (*error).source()).last();
                    DeliveryFailure::Request(cause.unwrap_or(first).to_string())
                }
                Err(_) => DeliveryFailure::Timeout(TIMEOUT),
            };
            Err(DeliveryError::new(webhook, failure))
        })
    }
}

async fn post(webhook: &Webhook, body: String) -> Result<StatusCode, Box<dyn Error + Send + Sync>> {
    let (url, credentials) = webhook.target();
    let mut request = Request::post(&url)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("flotilla/", env!("CARGO_PKG_VERSION")));
    if let Some(credentials) = credentials {
        let decoded: Vec<_> = percent_decode_str(credentials).collect();
        request = request.header(
            AUTHORIZATION,
            format!("Basic {}", BASE64_STANDARD.encode(decoded)),
        );
    }
    let request = request.body(body)?;
    let client = Client::builder(TokioExecutor::new());
    // A machine without certificate authorities can still use plain HTTP.
    let response = match url.starts_with("https:") {
        true => {
            let provider = flotilla_transport::crypto_provider();
            let connector =
                HttpsConnectorBuilder::new().with_provider_and_platform_verifier(provider)?;
            client
                .build(connector.https_only().enable_http1().build())
                .request(request)
        }
        false => client.build_http().request(request),
    };
    Ok(response.await?.status())
}
