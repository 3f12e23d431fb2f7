//! References to documents and paths must be valid in any checkout.

use super::repository::{all_files, assert_none, files, name, read, root};
use std::path::{Path, PathBuf};

#[test]
fn no_file_mentions_a_machine_specific_path() {
    // Split, so that this file does not contain the paths itself.
    let paths = [["/wo", "rk/"], ["/tmp/ta", "rget"]].map(|parts| parts.concat());
    let mentions = all_files().into_iter().flat_map(|file| {
        let text = read(&file);
        let hits = paths.iter().filter(|path| text.contains(path.as_str()));
        hits.map(|path| format!("{}: {path}", name(&file))).collect::<Vec<_>>()
    });
    assert_none("these paths exist only on one machine", mentions);
}

#[test]
fn mentioned_documents_exist() {
    let all = all_files();
    let exists = |document: &String| all.iter().any(|path| path.ends_with(document));
    let missing = all.iter().flat_map(|path| {
        let missing = upper_case_documents(&read(path)).into_iter().filter(|document| !exists(document));
        missing.map(|document| format!("{}: {document}", name(path))).collect::<Vec<_>>()
    });
    assert_none("these documents are not in the repository", missing);
}

#[test]
fn links_between_pages_resolve() {
    assert_none("broken links", files("md").iter().flat_map(|path| dead_links(path)));
}

#[test]
fn summary_lists_every_page_of_the_manual() {
    let summary = manual().join("SUMMARY.md");
    let listed: Vec<PathBuf> = links(&read(&summary)).iter().map(|link| manual().join(link)).collect();
    let missing = manual_pages().into_iter().filter(|page| *page != summary && !listed.contains(page));
    assert_none("add these pages to docs/SUMMARY.md", missing.map(|page| name(&page)));
}

/// The site and the packages contain no other part of the repository.
#[test]
fn links_of_the_manual_stay_inside_it() {
    let mut leaving = Vec::new();
    for page in manual_pages() {
        let depth = page.ancestors().skip(1).take_while(|directory| *directory != manual()).count();
        let outside = "../".repeat(depth + 1);
        for link in links(&without_code(&read(&page))) {
            if link.starts_with(&outside) {
                leaving.push(format!("{}: {link}", name(&page)));
            }
        }
    }
    assert_none("replace these links with the file's path as code", leaving);
}

#[test]
fn changelog_exists() {
    assert!(root().join("CHANGELOG.md").is_file(), "CHANGELOG.md is missing");
}

#[test]
fn parses_links_anchors_and_document_names() {
    assert_eq!(links("a [b](c.md#d) and ![e](f.png \"g\")"), ["c.md#d", "f.png"]);
    assert_eq!(anchor("## What `cargo lab` *does*, now"), Some("what-cargo-lab-does-now".into()));
    let document = ["THIS", ".md"].concat();
    assert_eq!(upper_case_documents(&format!("as {document} and x.md say")), [document]);
}

fn manual() -> PathBuf {
    root().join("docs")
}

fn manual_pages() -> Vec<PathBuf> {
    files("md").into_iter().filter(|path| path.starts_with(manual())).collect()
}

/// The upper-case Markdown file names in `text`, such as `README.md`.
fn upper_case_documents(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '_' && c != '-');
    let words = words.map(|word| word.trim_end_matches('.'));
    let capital = |word: &&str| {
        let stem = word.strip_suffix(".md").unwrap_or_default();
        stem.len() > 2 && stem.chars().all(|c| c.is_ascii_uppercase() || c == '_')
    };
    words.filter(capital).map(String::from).collect()
}

fn dead_links(page: &Path) -> Vec<String> {
    let text = without_code(&read(page));
    let inner = links(&text).into_iter().filter(|link| !link.contains("://") && !link.starts_with("mailto:"));
    inner.filter(|link| !is_alive(page, link)).map(|link| format!("{}: {link}", name(page))).collect()
}

fn is_alive(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_path_buf(),
        file => page.parent().expect("a page is in a directory").join(file),
    };
    if fragment.is_empty() || target.extension().is_none_or(|e| e != "md") {
        return target.exists();
    }
    without_code(&read(&target)).lines().filter_map(anchor).any(|anchor| anchor == fragment)
}

fn without_code(text: &str) -> String {
    let mut code = false;
    let mut out = String::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            code = !code;
        } else if !code {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

/// The targets of the Markdown links in `text`.
fn links(text: &str) -> Vec<String> {
    let starts = text.match_indices("](").map(|(at, found)| at + found.len());
    let inner = starts.filter_map(|start| Some(&text[start..start + text[start..].find(')')?]));
    inner.filter_map(|inner| inner.split_whitespace().next()).map(String::from).collect()
}

/// The anchor that GitHub generates for a heading; `None` if the line is not a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ')?;
    let kept = title.trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    Some(kept.map(|c| if c == ' ' { '-' } else { c }).collect())
}
