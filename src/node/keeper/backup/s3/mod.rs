//! A repository in an S3 bucket.
//!
//! **Invariant**: only a listing shows that a directory is empty. An error never does.

mod client;
#[cfg(test)]
mod tests;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flotilla_protocol::keeper;
use md5::{Digest as _, Md5};
use rusty_s3::actions::{ListObjectsV2, ListObjectsV2Response};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use ureq::http::Method;

use self::client::{Call, Client, Refusal, element};
use super::error::{Error, Result};
use super::retry::{BRIEF, Retry};
use super::storage::{CONFIG, Range, Storage};

/// The lifetime of a signature, which outlasts all attempts.
const VALIDITY: Duration = Duration::from_secs(3600);

pub(super) struct S3 {
    client: Client,
    bucket: Bucket,
    credentials: Credentials,
    prefix: String,
}

/// Finds out which bucket an address means, and whether its proxy is needed. With `may_create`, creates a missing bucket.
pub(super) fn locate(given: &keeper::Bucket, may_create: bool) -> Result<keeper::Bucket> {
    match locate_by_one_route(given, may_create) {
        // The proxy is that of the client's machine, which the nodes may not need.
        Err(Error::Io(error))
            if given.proxy.is_some() && error.kind() == io::ErrorKind::NotConnected =>
        {
            let direct = keeper::Bucket {
                proxy: None,
                ..given.clone()
            };
            locate_by_one_route(&direct, may_create).map_err(|other| match other {
                Error::Io(other) if other.kind() == io::ErrorKind::NotConnected => error.into(),
                other => other,
            })
        }
        located => located,
    }
}

fn locate_by_one_route(given: &keeper::Bucket, may_create: bool) -> Result<keeper::Bucket> {
    // If the host names a bucket, the server takes the whole path for a key. The text alone does not show that.
    if let Some(guess) = as_virtual_hosted(given, None) {
        match S3::new(&guess, BRIEF)?.page(CONFIG, None) {
            Ok((name, _)) => {
                if let Some(found) = name.and_then(|it| as_virtual_hosted(given, Some(&it))) {
                    return Ok(found);
                }
            }
            Err(error) if given.name.is_empty() || error.kind() == io::ErrorKind::NotConnected => {
                return Err(error.into());
            }
            Err(_) => {}
        }
    }
    if given.name.is_empty() {
        return Err(Error::NoBucketName);
    }
    let storage = S3::new(given, BRIEF)?;
    match storage.page(CONFIG, None) {
        Err(error) if Refusal::of(&error).is_some_and(|it| it.code == "NoSuchBucket") => {
            match may_create {
                true => storage
                    .call(
                        Method::PUT,
                        storage.bucket.create_bucket(&storage.credentials),
                        Vec::new(),
                        &[],
                    )
                    .map(drop)?,
                false => return Err(Error::MissingBucket(given.name.clone())),
            }
        }
        listed => drop(listed?),
    }
    Ok(given.clone())
}

/// Returns the address if its host begins with the bucket's name. By default, that is the first label of the host.
fn as_virtual_hosted(given: &keeper::Bucket, name: Option<&str>) -> Option<keeper::Bucket> {
    let (scheme, host) = given.endpoint.split_once("://")?;
    let is_address = host.starts_with('[') || host.split(':').next()?.parse::<IpAddr>().is_ok();
    let name = name
        .or_else(|| host.split('.').next())
        .filter(|_| !is_address)?;
    let server = host.strip_prefix(name)?.strip_prefix('.')?;
    let separator = if given.name.is_empty() { "" } else { "/" };
    Some(keeper::Bucket {
        endpoint: format!("{scheme}://{server}"),
        name: name.to_owned(),
        prefix: format!("{}{separator}{}", given.name, given.prefix),
        is_virtual_hosted: true,
        ..given.clone()
    })
}

impl S3 {
    /// `timeout` is how long a request is repeated.
    pub(super) fn new(given: &keeper::Bucket, timeout: Duration) -> io::Result<Self> {
        let invalid = |why: String| io::Error::other(format!("invalid S3 address: {why}"));
        let endpoint = given
            .endpoint
            .parse()
            .map_err(|it| invalid(format!("{it}")))?;
        let style = match given.is_virtual_hosted {
            true => UrlStyle::VirtualHost,
            false => UrlStyle::Path,
        };
        let bucket = Bucket::new(endpoint, style, given.name.clone(), given.region.clone());
        Ok(Self {
            client: Client::new(given, Retry::new(timeout, timeout))?,
            bucket: bucket.map_err(|it| invalid(it.to_string()))?,
            credentials: Credentials::new(&given.access_key.0, &given.secret_key.0),
            prefix: given.prefix.clone(),
        })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    fn call<'a>(
        &self,
        method: Method,
        mut action: impl S3Action<'a>,
        headers: Vec<(&'static str, String)>,
        body: &[u8],
    ) -> io::Result<Vec<u8>> {
        for (name, value) in &headers {
            action.headers_mut().insert(*name, value.clone());
        }
        let url = action.sign(VALIDITY).into();
        self.client.call(&Call {
            method,
            url,
            headers,
            body,
        })
    }

    /// Returns the name of the bucket according to the server, and one page of the keys that begin with a path.
    fn page(
        &self,
        path: &str,
        token: Option<String>,
    ) -> io::Result<(Option<String>, ListObjectsV2Response)> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.key(path));
        if let Some(token) = token {
            action.with_continuation_token(token);
        }
        let body = self
            .call(Method::GET, action, Vec::new(), &[])
            .map_err(|error| match error.kind() {
                // The server has taken the request for that of an object.
                io::ErrorKind::NotFound => io::Error::other(error),
                _ => error,
            })?;
        let body = String::from_utf8_lossy(&body);
        let page = ListObjectsV2::parse_response(&body).map_err(|_| not_a_listing())?;
        Ok((element(&body, "Name").map(str::to_owned), page))
    }

    fn put(&self, path: &str, body: &[u8], is_conditional: bool) -> io::Result<()> {
        // A bucket with Object Lock requires the digest.
        let mut headers = vec![("content-md5", STANDARD.encode(Md5::digest(body)))];
        headers.extend(is_conditional.then(|| ("if-none-match", "*".to_owned())));
        let key = self.key(path);
        let action = self.bucket.put_object(Some(&self.credentials), &key);
        self.call(Method::PUT, action, headers, body).map(drop)
    }
}

impl Storage for S3 {
    fn create(&self) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        let mut token = None;
        let key = self.key(path);
        loop {
            let (_, page) = self.page(path, token)?;
            for object in page.contents {
                let (rest, size) = object
                    .key
                    .strip_prefix(&key)
                    .zip(object.size)
                    .ok_or_else(not_a_listing)?;
                let name = object.key.rsplit('/').next().unwrap_or_default();
                // A key that ends with a slash stands for an empty directory.
                if (rest.is_empty() || rest.starts_with('/')) && !name.is_empty() {
                    found.push((name.to_owned(), size));
                }
            }
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(found);
            }
        }
    }

    fn read(&self, path: &str, range: Range) -> io::Result<Vec<u8>> {
        let header = range.map(|(offset, length)| {
            let last = (u64::from(offset) + u64::from(length)).saturating_sub(1);
            ("range", format!("bytes={offset}-{last}"))
        });
        let key = self.key(path);
        let action = self.bucket.get_object(Some(&self.credentials), &key);
        let url = action.sign(VALIDITY).into();
        // A cache between the node and the server may change the range, so it is not signed.
        let method = Method::GET;
        let headers = Vec::from_iter(header);
        match self.client.call(&Call {
            method,
            url,
            headers,
            body: &[],
        }) {
            // The range begins after the end.
            Err(error) if Refusal::of(&error).is_some_and(|it| it.status == 416) => Ok(Vec::new()),
            read => read,
        }
    }

    fn write(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        self.put(path, &parts.concat(), false)
    }

    fn write_new(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        let body = parts.concat();
        let Err(error) = self.put(path, &body, true) else {
            return Ok(());
        };
        let is_unsupported =
            Refusal::of(&error).is_some_and(|it| it.status == 501 || it.code == "NotImplemented");
        if !is_unsupported && error.kind() != io::ErrorKind::AlreadyExists {
            return Err(error);
        }
        match self.read(path, None) {
            // An earlier attempt has succeeded, and its response was lost.
            Ok(found) if found == body => Ok(()),
            Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
            Err(error) if is_unsupported && error.kind() == io::ErrorKind::NotFound => {
                self.put(path, &body, false)
            }
            Err(error) => Err(error),
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = self.key(path);
        let action = self.bucket.delete_object(Some(&self.credentials), &key);
        match self.call(Method::DELETE, action, Vec::new(), &[]) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn not_a_listing() -> io::Error {
    io::Error::other("the server's response is not the listing of a bucket: check the location")
}
