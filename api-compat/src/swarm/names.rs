//! Validates the names of services, secrets and configs.
//!
//! Source: swarmkit `manager/controlapi/common.go`.

use crate::protocol::error::ApiError;

/// Validates a service name, which must be usable as a DNS label.
pub fn check_service(name: &str) -> Result<(), ApiError> {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let reject = |reason: &str| Err(ApiError::bad_parameter(reason));
    if name.is_empty() {
        return reject("meta: name must be provided");
    }
    if !name.chars().all(is_inner) || !has_alphanumeric_ends(name) {
        return reject("name must be valid as a DNS name component");
    }
    match name.len() > 63 {
        true => reject("name must be 63 characters or fewer"),
        false => Ok(()),
    }
}

/// Validates a secret or config name.
pub fn check_file(name: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        return Err(ApiError::bad_parameter("name must be provided"));
    }
    let is_inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    match name.len() <= 64 && name.chars().all(is_inner) && has_alphanumeric_ends(name) {
        true => Ok(()),
        false => Err(ApiError::bad_parameter(
            "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be \
             [a-zA-Z0-9]",
        )),
    }
}

/// Returns true if the first and the last character are letters or digits.
fn has_alphanumeric_ends(name: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    name.starts_with(is_alphanumeric) && name.ends_with(is_alphanumeric)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_names_are_dns_labels() {
        let is_valid = |name: &str| check_service(name).is_ok();
        for good in ["a", "A-b", "a__b", "1-2", "stack_web", &"x".repeat(63)] {
            assert!(is_valid(good), "{good}");
        }
        for bad in ["", "a b", "-a", "a_", "a.b", "ü", " ", &"x".repeat(64)] {
            assert!(!is_valid(bad), "{bad}");
        }
    }

    #[test]
    fn secret_names_may_contain_dots() {
        let is_valid = |name: &str| check_file(name).is_ok();
        for good in ["a", "a.b_c-d", "tls.key", &"x".repeat(64)] {
            assert!(is_valid(good), "{good}");
        }
        for bad in ["", "a/b", ".a", "a-", "ü", &"x".repeat(65)] {
            assert!(!is_valid(bad), "{bad}");
        }
    }
}
