//! Messages and alerts must cite pages that the packages install.

use super::repository::{all_files, assert_none, name, read, root};

const INSTALLED: &str = "/usr/share/primacy/";

#[test]
fn messages_cite_installed_pages() {
    let mut wrong = Vec::new();
    let mut count = 0;
    for path in all_files().iter().filter(|path| has_messages(&name(path))) {
        let text = read(path);
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in product.lines().filter(|line| !line.trim_start().starts_with("//")) {
            for cited in line.split(|c: char| !is_in_path(c)).filter(|word| is_page(word)) {
                let page = cited.trim_end_matches('.').strip_prefix(INSTALLED);
                if !page.is_some_and(|page| root().join(page).is_file()) {
                    wrong.push(format!("{}: {cited}", name(path)));
                }
                count += 1;
            }
        }
    }
    assert!(count > 100, "found only {count} citations");
    assert_none(&format!("cite a page below {INSTALLED}docs/"), wrong);
}

fn has_messages(file: &str) -> bool {
    let is_product = file.starts_with("agent/") || file.starts_with("core/src/");
    let is_code =
        file.ends_with(".rs") && !file.ends_with("tests.rs") && !file.starts_with("agent/packaging/");
    is_product && (is_code || file.ends_with("/alerts.yml"))
}

fn is_in_path(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-')
}

fn is_page(word: &str) -> bool {
    word.contains("docs/") && word.contains(".md")
}
