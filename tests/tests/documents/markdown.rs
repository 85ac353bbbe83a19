//! Each Markdown file reads well on GitHub, and each page of the guide also in rustdoc.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{
    BrokenLink, CodeBlockKind, Event, HeadingLevel, LinkType, Options, Parser, Tag, TagEnd,
};

use crate::{markdown_files, root, rust_files};

const GUIDE: &str = "amqp-client/guide";

/// rustdoc uses these anchors itself, and gives a heading with such a name another one.
const RUSTDOC_ANCHORS: [&str; 6] = ["fields", "help", "layout", "search", "settings", "variants"];

/// What the checks need to know of a Markdown file.
#[derive(Default)]
struct Page {
    path: PathBuf,
    /// The level and the anchor of each heading.
    headings: Vec<(HeadingLevel, String)>,
    begins_with_heading: bool,
    /// The language and the text of each block of code.
    blocks: Vec<(String, String)>,
    /// The label and the destination of each link. An inline link has an empty label.
    links: Vec<(String, String)>,
    undefined_labels: Vec<String>,
}

impl Page {
    fn read(path: &Path) -> Page {
        Page::parse(path, &fs::read_to_string(path).unwrap())
    }

    fn parse(path: &Path, text: &str) -> Page {
        let (mut page, mut undefined_labels) = (Page::default(), Vec::new());
        let undefined = |link: BrokenLink<'_>| {
            // Brackets around plain text are no link, but rustdoc makes one of brackets around code.
            if link.link_type != LinkType::Shortcut || link.reference.starts_with('`') {
                undefined_labels.push(link.reference.to_string());
            }
            None
        };
        let options = Options::ENABLE_TABLES;
        let parser = Parser::new_with_broken_link_callback(text, options, Some(undefined));
        let events: Vec<Event<'_>> = parser.collect();
        let is_comment = |event: &&Event<'_>| {
            use Event::{End, Html, Start};
            matches!(
                event,
                Start(Tag::HtmlBlock) | Html(_) | End(TagEnd::HtmlBlock)
            )
        };
        let first = events.iter().find(|event| !is_comment(event));
        page.begins_with_heading = matches!(first, Some(Event::Start(Tag::Heading { .. })));
        for (index, event) in events.iter().enumerate() {
            let Event::Start(tag) = event else { continue };
            let text = || text_until(&events[index..], tag.to_end());
            match tag {
                Tag::Heading { level, .. } => page.headings.push((*level, anchor(&text()))),
                Tag::CodeBlock(CodeBlockKind::Fenced(language)) => {
                    page.blocks.push((language.to_string(), text()));
                }
                Tag::CodeBlock(CodeBlockKind::Indented) => {
                    page.blocks.push((String::new(), text()))
                }
                Tag::Link { id, dest_url, .. } | Tag::Image { id, dest_url, .. } => {
                    page.links.push((id.to_string(), dest_url.to_string()));
                }
                _ => {}
            }
        }
        Page {
            path: path.to_owned(),
            undefined_labels,
            ..page
        }
    }

    fn is_in_guide(&self) -> bool {
        self.path.starts_with(root().join(GUIDE))
    }

    fn has_anchor(&self, anchor: &str) -> bool {
        self.headings.iter().any(|(_, it)| it == anchor)
    }

    /// The file and the anchor that a link leads to. The file is `None` if it does not exist.
    fn resolve<'a>(&self, link: &'a str) -> (Option<PathBuf>, &'a str) {
        let file = match link.split_once('#').unwrap_or((link, "")) {
            ("", anchor) => return (Some(self.path.clone()), anchor),
            (path, anchor) => (self.path.with_file_name(path), anchor),
        };
        (file.0.canonicalize().ok(), file.1)
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let levels = self.headings.iter().map(|(level, _)| *level);
        let titles: Vec<bool> = levels.map(|level| level == HeadingLevel::H1).collect();
        if !self.begins_with_heading || !titles[0] {
            faults.push("no title".to_owned());
        } else if titles[1..].contains(&true) {
            faults.push("a second title".to_owned());
        }
        if self.is_in_guide() {
            let taken = RUSTDOC_ANCHORS.iter().filter(|it| self.has_anchor(it));
            faults.extend(taken.map(|it| format!("a heading that rustdoc renames: {it}")));
        }
        let blocks = self.blocks.iter();
        faults.extend(blocks.filter_map(|(language, code)| self.fault_of_block(language, code)));
        let undefined = self.undefined_labels.iter();
        faults.extend(undefined.map(|label| format!("no definition of [{label}]")));
        let links = self.links.iter();
        faults.extend(links.filter_map(|(label, link)| self.fault_of_link(label, link)));
        faults
    }

    fn fault_of_block(&self, language: &str, code: &str) -> Option<String> {
        let is_hidden = |line: &str| line.trim() == "#" || line.trim_start().starts_with("# ");
        let fault = match language {
            "" => "a block without a language",
            "rust" if code.lines().any(is_hidden) => "a line that only rustdoc hides",
            "rust" if self.is_in_guide() && !code.contains("fn main(") => "no whole program",
            "rust,ignore" if crate::guide::examples().any(|example| example.contains(code)) => {
                return None;
            }
            _ if language.starts_with("rust,") => "a block that the doc tests may not run",
            _ => return None,
        };
        Some(format!("{fault}: {}", code.lines().next()?))
    }

    fn fault_of_link(&self, label: &str, link: &str) -> Option<String> {
        let fault = match self.resolve(link) {
            _ if link.contains("://") => return None,
            _ if link.contains("::") => "a link that only rustdoc can follow",
            (None, _) => "a link to no file",
            (Some(file), anchor) if !anchor.is_empty() && !Page::read(&file).has_anchor(anchor) => {
                "a link to no heading"
            }
            _ if self.is_in_guide() && label.is_empty() && !link.starts_with('#') => {
                "an inline link, which rustdoc cannot follow"
            }
            _ => return None,
        };
        Some(format!("{fault}: {link}"))
    }

    /// Where a link of the guide leads in rustdoc. `None` if it needs no other destination there.
    fn in_rustdoc(&self, link: &str) -> Option<String> {
        let (file, anchor) = self.resolve(link);
        let (file, root) = (file?, root().canonicalize().unwrap());
        let file = file.strip_prefix(root).unwrap();
        if !file.starts_with(GUIDE) {
            let path = file.display();
            return Some(format!("crate::guide#files-in-the-repository \"{path}\""));
        }
        let page = file.file_stem()?.to_str()?;
        Some(match anchor {
            "" => format!("crate::guide::{page}"),
            _ => format!("crate::guide::{page}#{anchor}"),
        })
    }
}

fn text_until(events: &[Event<'_>], end: TagEnd) -> String {
    let events = events.iter().take_while(|it| **it != Event::End(end));
    let texts = events.filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(&**text),
        _ => None,
    });
    texts.collect()
}

/// The anchor that GitHub and rustdoc give to a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.to_lowercase().replace(' ', "-");
    heading.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

#[test]
fn every_file_reads_well_as_markdown() {
    let (mut links, mut faults) = (0, Vec::new());
    for path in markdown_files(root()) {
        let page = Page::read(&path);
        links += page.links.len();
        let found = page.faults().into_iter();
        faults.extend(found.map(|fault| format!("{}: {fault}", path.display())));
    }
    assert!(links > 100, "only {links} are found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn each_fault_of_a_page_is_found() {
    let faults = |text: &str| Page::parse(&root().join(GUIDE).join("testing.md"), text).faults();
    let sound = "<!-- A note. -->\n# T\n[a][b], [c](#faults), [d]\n\n[b]: security.md#tls";
    assert_eq!(faults(sound), [""; 0]);
    for (text, fault) in [
        ("Text.\n# T", "no title"),
        ("## T", "no title"),
        ("# T\n# U", "a second title"),
        ("# T\n## Settings", "a heading that rustdoc renames"),
        ("# T\n```\nx\n```", "a block without a language"),
        ("# T\n```rust\n# fn main() {}\n```", "a line that only"),
        ("# T\n```rust\nlet x = 1;\n```", "no whole program"),
        ("# T\n```rust,no_run\nx\n```", "a block that the doc tests"),
        ("# T\n```rust,ignore\nno quote\n```", "a block that the doc"),
        ("# T\n[a][b]", "no definition of [b]"),
        ("# T\n[`Client`]", "no definition of [`Client`]"),
        ("# T\n[a](crate::Client)", "a link that only rustdoc"),
        ("# T\n[a][b]\n\n[b]: gone.md", "a link to no file"),
        ("# T\n[a][b]\n\n[b]: tuning.md#gone", "a link to no heading"),
        ("# T\n[a](tuning.md)", "an inline link"),
    ] {
        let found = faults(text);
        assert!(
            matches!(&found[..], [it] if it.starts_with(fault)),
            "{text:?}: {found:?}"
        );
    }
}

#[test]
fn every_page_and_every_link_of_the_guide_is_in_rustdoc() {
    let module = fs::read_to_string(root().join("amqp-client/src/guide.rs")).unwrap();
    let mut destinations = BTreeMap::<String, String>::new();
    for path in markdown_files(&root().join(GUIDE)) {
        // rustdoc checks that the index links to modules that exist.
        let name = path.file_stem().unwrap().display();
        assert!(
            module.contains(&format!("[`{name}`]")),
            "no {name} in the index"
        );
        let page = Page::read(&path);
        for (label, link) in page.links.iter().filter(|(label, _)| !label.is_empty()) {
            if let Some(destination) = page.in_rustdoc(link) {
                let other = destinations.insert(label.clone(), destination.clone());
                assert!(
                    other.is_none_or(|it| it == destination),
                    "[{label}] has two meanings"
                );
            }
        }
    }
    let lines = destinations.iter();
    let needed: BTreeSet<String> = lines
        .map(|(label, to)| format!("[{label}]: {to}"))
        .collect();
    let file = fs::read_to_string(root().join(GUIDE).join("rustdoc-links.txt")).unwrap();
    let found: BTreeSet<String> = file.lines().map(str::to_owned).collect();
    let add = needed.difference(&found).map(|line| format!("add {line}"));
    let remove = found.difference(&needed).map(|it| format!("remove {it}"));
    let changes: Vec<String> = add.chain(remove).collect();
    assert!(
        changes.is_empty(),
        "in rustdoc-links.txt:\n{}",
        changes.join("\n")
    );
}

/// rustdoc checks the page of such a link, but not its anchor.
#[test]
fn doc_comments_link_to_headings_that_the_guide_has() {
    let (mut checked, mut broken) = (0, Vec::new());
    for (path, source) in rust_files() {
        let comments = source
            .lines()
            .filter(|it| it.trim_start().starts_with("//"));
        for link in comments.flat_map(|line| line.split("crate::guide::").skip(1)) {
            let link = link.split([')', ' ']).next().unwrap_or_default();
            if let Some((page, anchor)) = link.split_once('#') {
                checked += 1;
                if !Page::read(&root().join(format!("{GUIDE}/{page}.md"))).has_anchor(anchor) {
                    broken.push(format!("{}: {link}", path.display()));
                }
            }
        }
    }
    assert!(checked > 10, "only {checked} are found");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
