//! Checks the links between Markdown files, and the pages that code, messages and scripts name.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

/// Directories with files that are not ours to edit.
const SKIPPED: [&str; 3] = [".git", "target", "node_modules"];

#[test]
fn every_link_leads_to_a_file_and_a_heading() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut checked = 0;
    let mut broken = Vec::new();
    for file in files(&root)? {
        let Ok(text) = String::from_utf8(fs::read(&file)?) else {
            continue;
        };
        let mut targets = Vec::from_iter(named_pages(&text).map(|it| (root.join(it), "")));
        if file.extension().is_some_and(|it| it == "md") {
            targets.extend(links(&text).map(|link| resolve(&file, link)));
        }
        for (path, anchor) in targets {
            checked += 1;
            if !exists(&path, anchor)? {
                broken.push(format!("{}: {}#{anchor}", file.display(), path.display()));
            }
        }
    }
    ensure!(checked > 0, "no link was found");
    ensure!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    Ok(())
}

#[test]
fn links_and_anchors_are_read_outside_code_blocks() {
    let page = "# The `deploy:` section\n[a](a.md#b), [c](https://example.org)\n```\n# [d](e)\n```\n## Don't re-run\n[f](#g)";
    assert_eq!(Vec::from_iter(links(page)), ["a.md#b", "#g"]);
    assert_eq!(
        Vec::from_iter(anchors(page)),
        ["the-deploy-section", "dont-re-run"]
    );
}

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_file() {
            all.push(entry.path());
        } else if kind.is_dir() && !SKIPPED.iter().any(|it| entry.file_name() == *it) {
            all.extend(files(&entry.path())?);
        }
    }
    Ok(all)
}

/// Returns the paths of the manual's pages that a text names, relative to the repository.
fn named_pages(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("docs/").filter_map(|(start, _)| {
        let mut words =
            text[start..].split(|it: char| !it.is_alphanumeric() && !"/-_.".contains(it));
        let path = words.next()?.trim_end_matches('.');
        (Path::new(path).extension()? == "md").then_some(path)
    })
}

/// Returns the targets of a page's links within the repository.
fn links(page: &str) -> impl Iterator<Item = &str> {
    prose(page)
        .flat_map(|line| line.split("](").skip(1))
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .filter(|target| !target.contains("://"))
}

/// Returns the file and the anchor of a link on this page.
fn resolve<'a>(page: &Path, link: &'a str) -> (PathBuf, &'a str) {
    match link.split_once('#').unwrap_or((link, "")) {
        ("", anchor) => (page.to_owned(), anchor),
        (path, anchor) => (page.with_file_name(path), anchor),
    }
}

fn exists(path: &Path, anchor: &str) -> Result<bool> {
    Ok(path.try_exists()?
        && (anchor.is_empty() || anchors(&fs::read_to_string(path)?).any(|it| it == anchor)))
}

/// Returns the anchors of a page's headings, in GitHub's spelling.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    prose(page).filter(|it| it.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        title
            .replace(|it: char| !it.is_alphanumeric() && !" -_".contains(it), "")
            .replace(' ', "-")
    })
}

/// Returns the lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}
