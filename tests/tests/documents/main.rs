//! What documents and scripts name exists: tests, functions, packages, targets and files. `markdown.rs` checks the form of
//! the documents, and their links.
#![allow(clippy::unwrap_used, reason = "tests")]

mod error_causes;
mod guide;
mod markdown;
mod readme;

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> &'static Path {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().expect("the crate is in the repository")
}

fn document() -> String {
    fs::read_to_string(root().join("docs/protocol.md")).unwrap()
}

/// A test in the notation of the document: `suite/module::function`, `suite::function` or `misuse/program`.
struct Named<'a> {
    suite: &'a str,
    module: &'a str,
    function: &'a str,
}

impl<'a> Named<'a> {
    /// Parses text in backticks. Returns `None` if it is not a test.
    fn parse(code: &'a str) -> Option<Self> {
        if let Some(function) = code.strip_prefix("misuse/") {
            return Some(Named {
                suite: "misuse",
                module: "",
                function,
            });
        }
        let (path, function) = code.split_once("::")?;
        let (suite, module) = path.split_once('/').unwrap_or((path, ""));
        Some(Named {
            suite,
            module,
            function,
        })
    }

    /// The file of the test.
    fn file(&self) -> PathBuf {
        let Named {
            suite,
            module,
            function,
        } = self;
        let path = match *suite {
            "misuse" => format!("tests/misuse/cases/{function}.rs"),
            "connection" | "faults" | "secure" | "driver" | "client" => {
                format!("tests/tests/{suite}/{module}.rs")
            }
            "workload" => "tests/tests/workload/main.rs".to_owned(),
            "proto" => format!("amqp-client/src/proto/tests/{module}.rs"),
            "link" => format!("amqp-codec/src/link/{module}/tests.rs"),
            "codec" => format!("amqp-codec/tests/codec/{module}.rs"),
            other => panic!("no suite is called {other}"),
        };
        let path = root().join(path);
        match path.with_extension("").join("mod.rs") {
            directory if !path.exists() && directory.exists() => directory,
            _ => path,
        }
    }

    /// The error if the test does not exist.
    fn missing(&self) -> Option<String> {
        if self.suite == "hostile" {
            let name = format!("\"{}\"", self.function);
            let mut files = fs::read_dir(root().join("tests/tests/hostile/cases")).unwrap();
            let exists = files.any(|file| {
                fs::read_to_string(file.unwrap().path()).is_ok_and(|it| it.contains(&name))
            });
            return (!exists).then(|| format!("no hostile case {name}"));
        }
        if self.suite == "conformance" {
            // The tests of the conformance suite keep this page equal to its checks.
            let checks = fs::read_to_string(root().join("docs/conformance.md")).unwrap();
            let item = format!("- `{}` ", self.function);
            let exists = checks.lines().any(|line| line.starts_with(&item));
            return (!exists).then(|| format!("no conformance check {}", self.function));
        }
        let file = self.file();
        let Ok(source) = fs::read_to_string(&file) else {
            return Some(format!("no file {}", file.display()));
        };
        if self.suite == "misuse" || is_test(&source, self.function) {
            return None;
        }
        Some(format!("no test {} in {}", self.function, file.display()))
    }
}

/// Whether the function is a test, or is in a list that makes tests of functions.
fn is_test(source: &str, function: &str) -> bool {
    let macros = ["on_each_broker!(", "on_each_version!("];
    let mut lists = macros.iter().flat_map(|call| source.split(call).skip(1));
    let in_list = lists.any(|list| {
        let list = list.split(");").next().unwrap_or_default();
        list.split(|c: char| !c.is_alphanumeric() && c != '_')
            .any(|word| word == function)
    });
    let lines: Vec<&str> = source.lines().map(str::trim_start).collect();
    let declared = lines.iter().position(|line| {
        let line = line.strip_prefix("async ").unwrap_or(line);
        let name = line.strip_prefix("fn ");
        name.is_some_and(|rest| {
            rest.strip_prefix(function)
                .is_some_and(|rest| rest.starts_with('('))
        })
    });
    let Some(declared) = declared else {
        return false;
    };
    // The attributes and comments before the function.
    let attributes = lines[..declared].iter().rev();
    let attributes = attributes.take_while(|line| line.starts_with("#[") || line.starts_with("//"));
    in_list
        || attributes
            .into_iter()
            .any(|line| line.starts_with("#[test]") || line.starts_with("#[tokio::test"))
}

fn code(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[test]
fn every_named_test_exists() {
    let document = document();
    let named: Vec<_> = code(&document)
        .filter(|code| *code != "suite/module::function")
        .filter_map(Named::parse)
        .collect();
    assert!(named.len() > 100, "only {} are found", named.len());
    let missing: Vec<_> = named.iter().filter_map(Named::missing).collect();
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn every_fact_has_a_test() {
    let document = document();
    let (facts, _) = document.split_once("\n## What the client cannot").unwrap();
    let mut numbers = BTreeSet::new();
    let mut current: Option<(u32, usize)> = None;
    let mut check = |current: Option<(u32, usize)>| {
        if let Some((number, tests)) = current {
            assert!(tests > 0, "fact {number} has no test");
            assert!(numbers.insert(number), "fact {number} is there twice");
        }
    };
    for line in facts.lines() {
        let number = line
            .split_once(". ")
            .and_then(|(number, _)| number.parse().ok());
        if let Some(number) = number {
            check(current.replace((number, 0)));
        }
        if let Some((_, tests)) = &mut current {
            *tests += code(line).filter_map(Named::parse).count();
        }
    }
    check(current);
    let expected: BTreeSet<u32> = (1..=67).collect();
    assert_eq!(numbers, expected);
}

#[test]
fn a_missing_test_is_reported() {
    let source = "on_each_broker!(listed,\n    second\n);\nasync fn listed() {}\nasync fn second() {}\n\
                  #[tokio::test(start_paused = true)]\n/// Why.\nasync fn alone() {}\nfn helper() {}\n";
    for test in ["listed", "second", "alone"] {
        assert!(is_test(source, test), "{test}");
    }
    for other in ["helper", "list", "missing", "on_each_broker"] {
        assert!(!is_test(source, other), "{other}");
    }
    let gone = Named::parse("connection/tx::no_such_test").unwrap();
    assert!(gone.missing().is_some());
    let gone = Named::parse("conformance::queue.delete/missing").unwrap();
    assert!(gone.missing().is_some());
    let gone = Named::parse("hostile::frame/bad").unwrap();
    assert!(gone.missing().is_some());
    let gone = Named::parse("connection/no_such_module::no_such_test").unwrap();
    assert!(gone.missing().is_some());
}

/// The functions that a text names with their file in `amqp-client/src`, and that are not there.
fn missing_functions(text: &str) -> Vec<String> {
    let words = text.split_whitespace().collect::<Vec<_>>();
    let named = words.windows(3).filter_map(|words| {
        let [function, "in", file] = words else {
            return None;
        };
        let file = file.trim_end_matches(['.', ',']).strip_prefix('`')?;
        let function = function.strip_prefix('`')?.strip_suffix('`')?;
        Some((function, file.strip_suffix('`')?))
    });
    let mut missing = Vec::new();
    for (function, file) in named {
        if !file.ends_with(".rs") || !function.chars().all(is_in_name) {
            continue;
        }
        let path = root().join("amqp-client/src").join(file);
        let source = fs::read_to_string(path).unwrap_or_default();
        let starts = [format!("fn {function}("), format!("fn {function}<")];
        if !starts.iter().any(|start| source.contains(start)) {
            missing.push(format!("{function} in {file}"));
        }
    }
    missing
}

#[test]
fn architecture_names_functions_that_exist() {
    let document = fs::read_to_string(root().join("docs/architecture.md")).unwrap();
    let missing = missing_functions(&document);
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn a_missing_function_is_reported() {
    let text = "| `drain` in `proto/acks.rs` | `gone` in `proto/acks.rs` |";
    assert_eq!(missing_functions(text), ["gone in proto/acks.rs"]);
    let text = "`Acks` in `proto/acks.rs`, `drain` in `proto`, `drain` in `gone.rs`.";
    assert_eq!(missing_functions(text), ["drain in gone.rs"]);
}

/// All files below a directory, without hidden directories and what builds leave.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let files = entries.flat_map(|entry| {
        let (path, name) = (entry.path(), entry.file_name());
        let is_ours = !name.to_string_lossy().starts_with('.') && name != "target";
        match entry.file_type().unwrap().is_dir() {
            true if is_ours => files(&path),
            true => Vec::new(),
            false => vec![path],
        }
    });
    files.collect()
}

fn markdown_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = files(directory);
    files.retain(|path| path.extension().is_some_and(|it| it == "md"));
    files
}

/// The path and the text of each Rust file.
fn rust_files() -> impl Iterator<Item = (PathBuf, String)> {
    let paths = files(root()).into_iter();
    let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "rs"));
    paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
}

#[test]
fn the_index_links_to_every_page_of_the_manual() {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    let pages = ["docs", "amqp-client/guide"].map(|it| markdown_files(&root().join(it)));
    let mut pages = pages.concat();
    assert!(pages.len() > 15, "only {} are found", pages.len());
    pages.retain(|page| {
        let page = page.strip_prefix(root()).unwrap();
        let link = match page.strip_prefix("docs") {
            Ok(sibling) => format!("]({})", sibling.display()),
            Err(_) => format!("](../{})", page.display()),
        };
        page != Path::new("docs/README.md") && !index.contains(&link)
    });
    assert!(pages.is_empty(), "{pages:?}");
}

/// What a command or a sentence can name.
struct Repository {
    /// Package, kind and name of each target.
    targets: Vec<[String; 3]>,
    /// The path of each file and directory, and each end of it: `a/b`, `b`.
    paths: HashSet<PathBuf>,
}

impl Repository {
    fn read() -> Self {
        let arguments = ["metadata", "--no-deps", "--offline", "--format-version=1"];
        let mut cargo = Command::new(env!("CARGO"));
        let output = cargo.args(arguments).current_dir(root()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut targets = Vec::new();
        for package in metadata["packages"].as_array().unwrap() {
            for target in package["targets"].as_array().unwrap() {
                let names = [&package["name"], &target["kind"][0], &target["name"]];
                targets.push(names.map(|name| name.as_str().unwrap().to_owned()));
            }
        }
        let mut paths = HashSet::<PathBuf>::new();
        for file in files(root()) {
            let parts: Vec<_> = file.strip_prefix(root()).unwrap().iter().collect();
            for end in 1..=parts.len() {
                paths.extend((0..end).map(|start| parts[start..end].iter().collect()));
            }
        }
        Repository { targets, paths }
    }

    /// What a text names that does not exist. A command ends with its line, or at a backtick.
    fn missing(&self, text: &str) -> Vec<String> {
        let text = text.replace("\\\n", " ");
        let commands = text.split(['\n', '`']);
        let missing = commands.flat_map(|command| {
            let words = command.split(|c: char| c.is_whitespace() || "=\"'()[]|;".contains(c));
            let words = words.map(|word| word.trim_end_matches(['.', ',', ':']));
            let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
            [self.missing_targets(&words), self.missing_files(&words)].concat()
        });
        missing.collect()
    }

    /// If a command names packages, its targets must be in one of them.
    fn missing_targets(&self, words: &[&str]) -> Vec<String> {
        // `mkdir -p` and `cargo update -p` do not take a package of ours.
        if words.contains(&"mkdir") || words.contains(&"update") {
            return Vec::new();
        }
        let values = |options: &[&str]| -> Vec<&str> {
            // With `-C`, cargo-mutants passes an option on to cargo.
            let pairs = words.windows(2);
            let pairs = pairs.filter(|pair| options.contains(&pair[0].trim_start_matches("-C")));
            let values = pairs.map(|pair| pair[1]);
            values
                .filter(|value| value.chars().all(is_in_name))
                .collect()
        };
        let packages = values(&["-p", "--package", "--test-package"]);
        let mut missing = Vec::new();
        for name in [&packages[..], &values(&["--exclude"])].concat() {
            if !self.targets.iter().any(|[package, ..]| package == name) {
                missing.push(format!("package {name}"));
            }
        }
        let selected = self.targets.iter();
        let selected = selected.filter(|[it, ..]| packages.is_empty() || packages.contains(&&**it));
        for kind in ["test", "bench", "example", "bin"] {
            for name in values(&[&format!("--{kind}")]) {
                if !selected.clone().any(|it| it[1] == kind && it[2] == name) {
                    missing.push(format!("{kind} {name}"));
                }
            }
        }
        missing
    }

    /// Checks names of Rust files, and paths that begin in the root. A name may leave out the directories above it.
    fn missing_files(&self, words: &[&str]) -> Vec<String> {
        // A feature is written like a path: `amqp-codec/arbitrary`.
        let before = [""].iter().chain(words);
        let words = before.zip(words).filter(|it| *it.0 != "--features");
        let paths = words.flat_map(|(_, word)| expand(word));
        let paths = paths.filter(|path| {
            let top = path.split_once('/').map_or("", |(top, _)| top);
            let is_ours = top.starts_with(char::is_alphabetic) && top != "target";
            let is_source = path.ends_with(".rs") && ![".rs", "docs.rs"].contains(&&**path);
            (is_source || is_ours && root().join(top).is_dir())
                && path.chars().all(|c| is_in_name(c) || "./*".contains(c))
        });
        let missing = paths.filter(|path| {
            // Of a pattern, the directory.
            let fixed = path.split('/').take_while(|part| !part.contains('*'));
            let fixed: PathBuf = fixed.filter(|part| *part != "..").collect();
            fixed.file_name().is_some() && !self.paths.contains(&fixed)
        });
        missing.map(|path| format!("file {path}")).collect()
    }
}

/// A word with other characters has a variable or a placeholder: `$name`, `NAME`.
fn is_in_name(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c)
}

/// Expands braces as the shell does: `a/{b,c}` gives `a/b` and `a/c`.
fn expand(word: &str) -> BTreeSet<String> {
    let innermost = word.split_once('}').and_then(|(start, after)| {
        let (before, choices) = start.rsplit_once('{')?;
        choices.contains(',').then_some((before, choices, after))
    });
    let Some((before, choices, after)) = innermost else {
        return BTreeSet::from([word.to_owned()]);
    };
    let words = choices.split(',').map(|it| format!("{before}{it}{after}"));
    words.flat_map(|word| expand(&word)).collect()
}

#[test]
fn scripts_and_documents_name_packages_targets_and_files_that_exist() {
    let repository = Repository::read();
    let mut texts = [
        files(&root().join("scripts")),
        files(&root().join(".ci")),
        markdown_files(root()),
    ]
    .concat();
    // It tells of the past.
    texts.retain(|path| !path.ends_with("CHANGELOG.md"));
    assert!(texts.len() > 30, "only {} are found", texts.len());
    let mut missing = Vec::new();
    for path in texts {
        let names = repository.missing(&fs::read_to_string(&path).unwrap());
        missing.extend(
            names
                .iter()
                .map(|name| format!("{}: no {name}", path.display())),
        );
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[cfg(target_os = "linux")]
#[test]
fn scripts_do_not_show_a_misplaced_url() {
    for script in ["test", "setup", "client-conformance", "fuzz", "mutants"] {
        let mut command = Command::new(root().join("scripts").join(script));
        command.arg("AMQP_URL=amqp://app:xyzzy@127.0.0.1:1");
        let said = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(
            said.contains("is a URL") && !said.contains("xyzzy"),
            "{script}: {said}"
        );
    }
}

#[test]
fn comments_name_files_that_exist() {
    let repository = Repository::read();
    let mut missing = Vec::new();
    for (path, source) in rust_files() {
        let comments = source
            .lines()
            .filter(|it| it.trim_start().starts_with("//"));
        let mut names: Vec<&str> = comments.flat_map(code).collect();
        names.retain(|name| name.ends_with(".rs") || name.ends_with(".md"));
        for name in repository.missing_files(&names) {
            missing.push(format!("{}: no {name}", path.display()));
        }
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

#[test]
fn a_missing_package_target_or_file_is_reported() {
    let repository = Repository::read();
    let cases: [(&str, &[&str]); 7] = [
        ("cargo test -p amqp-tests --test documents", &[]),
        (
            "cargo test -p amqp-codec \\\n --test documents",
            &["test documents"],
        ),
        (
            "`cargo test -p amqp-codec`, `cargo test --test documents`",
            &[],
        ),
        (
            "all=(--package gone -C--bench=cost)",
            &["package gone", "bench cost"],
        ),
        (
            "cargo run --example documents --bin $name",
            &["example documents"],
        ),
        (
            "See `gone.rs`, tests/documents/main.rs and scripts/gone.",
            &["file gone.rs", "file scripts/gone"],
        ),
        (
            "tests/{src/{lib,gone}.rs,tests/*.rs}",
            &["file tests/src/gone.rs"],
        ),
    ];
    for (text, missing) in cases {
        assert_eq!(repository.missing(text), missing, "{text}");
    }
}
