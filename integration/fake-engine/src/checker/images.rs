//! Checks that each container uses the image that its tag resolved to at creation.

use super::{Action, Contents, Operation, containers, short};

/// A client's request about an image tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageAction {
    /// Points a tag at an image.
    Tag {
        /// The tag.
        name: String,
        /// The image's ID.
        image: String,
    },
    /// Removes a tag.
    Remove {
        /// The tag.
        name: String,
    },
}

/// Reports containers that were created from the wrong image.
pub fn check(history: &[Operation], engines: &[Contents]) -> Vec<String> {
    let mut violations = Vec::new();
    for (node, container) in containers(engines) {
        let create = history
            .iter()
            .find(|operation| operation.created_id() == Some(&container.id));
        let Some(create) = create else { continue };
        let Action::Create { with, .. } = &create.action else {
            continue;
        };
        let candidates = candidates(history, &with.image, create);
        if !candidates.is_empty() && !candidates.contains(&container.image.as_str()) {
            let candidates: Vec<_> = candidates.into_iter().map(digits).collect();
            let name = &container.name;
            let image = digits(&container.image);
            violations.push(format!(
                "{name} on {node} was created from {image}, and {} resolved to {}",
                with.image,
                candidates.join(" or ")
            ));
        }
    }
    violations
}

/// Returns the images that a tag may have resolved to during an operation. Empty if no client set the tag.
fn candidates<'a>(history: &'a [Operation], name: &str, during: &Operation) -> Vec<&'a str> {
    let of_name = history.iter().filter(|operation| match &operation.action {
        Action::Image(ImageAction::Tag { name: tag, .. } | ImageAction::Remove { name: tag }) => {
            tag == name
        }
        _ => false,
    });
    let of_name: Vec<_> = of_name
        .filter(|operation| operation.may_take_effect())
        .collect();
    let is_over = |operation: &Operation| {
        let mut later = of_name.iter();
        later.any(|later| {
            later.is_done()
                && later.begun > operation.may_take_effect_until()
                && later.ended < during.begun
        })
    };
    let in_time = of_name
        .iter()
        .filter(|operation| operation.begun < during.ended);
    let valid = in_time.filter(|operation| !is_over(operation));
    valid
        .filter_map(|operation| match &operation.action {
            Action::Image(ImageAction::Tag { image, .. }) => Some(image.as_str()),
            _ => None,
        })
        .collect()
}

fn digits(id: &str) -> &str {
    short(id.strip_prefix("sha256:").unwrap_or(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{CreateOptions, EngineContainer, Outcome};

    /// `history`: `tag it a`, `remove it`, `run web it`; `?` marks a missing response and `&` joins concurrent
    /// requests. `image`: the image of `web`.
    fn check_that(history: &str, image: &str, expected: &str) {
        let mut order = 0;
        let mut operations = Vec::new();
        for together in history.split(", ") {
            order += 2;
            for text in together.split(" & ") {
                let is_known = !text.ends_with('?');
                let words: Vec<_> = text
                    .trim_end_matches('?')
                    .split(' ')
                    .map(str::to_owned)
                    .collect();
                let name = words[1].clone();
                let action = match words[0].as_str() {
                    "tag" => Action::Image(ImageAction::Tag {
                        name,
                        image: words[2].clone(),
                    }),
                    "remove" => Action::Image(ImageAction::Remove { name }),
                    _ => Action::Create {
                        name: Some(name),
                        auto_remove: false,
                        with: CreateOptions {
                            image: words[2].clone(),
                            ..CreateOptions::default()
                        },
                    },
                };
                let made = matches!(action, Action::Create { .. }).then(|| "1".to_owned());
                operations.push(Operation {
                    begun: order,
                    ended: if is_known { order + 1 } else { u64::MAX },
                    action,
                    outcome: match is_known {
                        true => Outcome::Done { made },
                        false => Outcome::Unknown,
                    },
                });
            }
        }
        let web = EngineContainer {
            id: "1".to_owned(),
            name: "web".to_owned(),
            image: image.to_owned(),
            ..EngineContainer::default()
        };
        let contents = Contents {
            node: "n1".to_owned(),
            containers: vec![web],
            ..Contents::default()
        };
        assert_eq!(
            check(&operations, &[contents]).join("; "),
            expected,
            "{history}"
        );
    }

    #[test]
    fn container_uses_the_image_of_its_tag() {
        let old = "web on n1 was created from a, and it resolved to b";
        check_that("tag it a, run web it", "a", "");
        check_that("tag it a, tag it b, run web it", "b", "");
        check_that("tag it a, tag it b, run web it", "a", old);
        check_that("tag it a, tag it b & run web it", "a", "");
        check_that("tag it a, tag it b & run web it", "b", "");
        check_that("tag it a, tag it b?, run web it", "a", "");
        check_that("tag it a?, tag it b, run web it", "a", "");
        check_that("run web busybox", "a", "");
    }
}
