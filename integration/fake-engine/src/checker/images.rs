//! Checks that each container uses the image that its tag resolved to at creation.

use super::{Action, Contents, Operation, containers, short};

/// A client's request about an image tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    /// Points a tag at an image.
    Tag {
        /// The tag.
        name: String,
        /// The image's id.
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
    let mut wrong = Vec::new();
    for (node, container) in containers(engines) {
        let create = history
            .iter()
            .find(|operation| operation.made() == Some(&container.id));
        let Some(create) = create else { continue };
        let Action::Create { with, .. } = &create.action else {
            continue;
        };
        let meant = meant(history, &with.image, create);
        if !meant.is_empty() && !meant.contains(&container.image.as_str()) {
            let meant: Vec<_> = meant.into_iter().map(digits).collect();
            let (name, image) = (&container.name, digits(&container.image));
            wrong.push(format!(
                "{name} on {node} was made of {image}, and {} meant {}",
                with.image,
                meant.join(" or ")
            ));
        }
    }
    wrong
}

/// Returns the images that a tag may have resolved to during an operation. Empty if no client set the tag.
fn meant<'a>(history: &'a [Operation], name: &str, during: &Operation) -> Vec<&'a str> {
    let of_name = history.iter().filter(|operation| match &operation.action {
        Action::Image(Asked::Tag { name: tag, .. } | Asked::Remove { name: tag }) => tag == name,
        _ => false,
    });
    let of_name: Vec<_> = of_name
        .filter(|operation| operation.may_be_done())
        .collect();
    let is_over = |operation: &Operation| {
        let mut later = of_name.iter();
        later.any(|later| {
            later.is_done()
                && later.begun > operation.may_be_done_until()
                && later.ended < during.begun
        })
    };
    let in_time = of_name
        .iter()
        .filter(|operation| operation.begun < during.ended);
    let valid = in_time.filter(|operation| !is_over(operation));
    valid
        .filter_map(|operation| match &operation.action {
            Action::Image(Asked::Tag { image, .. }) => Some(image.as_str()),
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
    use crate::checker::{Existing, Outcome, With};

    /// `history`: `tag it a`, `remove it`, `run web it`; `?` marks a missing response and `&` joins concurrent
    /// requests. `made`: the image of `web`.
    fn check_that(history: &str, made: &str, expected: &str) {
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
                    "tag" => Action::Image(Asked::Tag {
                        name,
                        image: words[2].clone(),
                    }),
                    "remove" => Action::Image(Asked::Remove { name }),
                    _ => Action::Create {
                        name: Some(name),
                        auto_remove: false,
                        with: With {
                            image: words[2].clone(),
                            ..With::default()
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
        let web = Existing {
            id: "1".to_owned(),
            name: "web".to_owned(),
            image: made.to_owned(),
            ..Existing::default()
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
    fn a_container_is_made_of_what_its_image_meant() {
        let old = "web on n1 was made of a, and it meant b";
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
