//! The programs of the guide follow its advice, and its dependencies are those that we test with.

use std::fs;
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Expr, ExprMethodCall};

use crate::{markdown_files, root};

const EXAMPLES: &str = "examples/services/src/bin";

/// The text of an example as a page quotes it, without the calls that only this repository needs.
fn example(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.split_inclusive('\n');
    lines
        .filter(|line| !line.contains("amqp_examples::"))
        .collect()
}

pub(crate) fn examples() -> impl Iterator<Item = String> {
    let paths = crate::files(&root().join(EXAMPLES)).into_iter();
    paths.map(|path| example(&path))
}

/// The text of each block of code in this language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

/// Counts the chains of calls that begin with `QueueDeclare::new` and make the queue durable.
#[derive(Default)]
struct DurableQueues {
    typed: usize,
    untyped: usize,
}

impl DurableQueues {
    fn of(program: &str) -> Self {
        let mut queues = DurableQueues::default();
        queues.visit_file(&syn::parse_file(program).unwrap());
        queues
    }
}

impl Visit<'_> for DurableQueues {
    fn visit_expr_method_call(&mut self, last: &ExprMethodCall) {
        let mut chain = vec![last];
        let mut start = &*last.receiver;
        while let Expr::MethodCall(call) = start {
            chain.push(call);
            start = &call.receiver;
        }

        let is_queue = matches!(start, Expr::Call(call) if is_associated(&call.func, "new"));
        let mut arguments = chain.iter().flat_map(|call| &call.args);
        let is_durable = chain.iter().any(|call| call.method == "durable")
            || arguments.any(|argument| is_associated(argument, "durable"));
        if is_queue && is_durable {
            // The chain begins with the last call. `arguments` replaces a type that was set before.
            let mut lasting = chain.iter().take_while(|call| call.method != "arguments");
            match lasting.any(|call| call.method == "queue_type") {
                true => self.typed += 1,
                false => self.untyped += 1,
            }
        }

        visit::visit_expr(self, start);
        for argument in chain.iter().flat_map(|call| &call.args) {
            visit::visit_expr(self, argument);
        }
    }
}

/// Whether the expression names this function of `QueueDeclare`.
fn is_associated(expression: &Expr, function: &str) -> bool {
    let Expr::Path(path) = expression else {
        return false;
    };
    let segments: Vec<_> = path.path.segments.iter().collect();
    matches!(segments[..], [.., owner, name] if owner.ident == "QueueDeclare" && name.ident == function)
}

#[test]
fn each_durable_queue_is_declared_with_its_type() {
    let mut typed = 0;
    let mut untyped_in = Vec::new();
    for path in markdown_files(&root().join("amqp-client/guide")) {
        let page = fs::read_to_string(&path).unwrap();
        for queues in blocks(&page, "rust").into_iter().map(DurableQueues::of) {
            typed += queues.typed;
            if queues.untyped > 0 {
                untyped_in.push(path.clone());
            }
        }
    }
    assert!(untyped_in.is_empty(), "no queue_type in {untyped_in:#?}");
    assert!(typed > 20, "only {typed} are found");
}

#[test]
fn a_durable_queue_without_its_type_is_found() {
    for (code, untyped) in [
        ("QueueDeclare::new(q).durable()", 1),
        ("QueueDeclare::new(q).durable().queue_type(t)", 0),
        ("QueueDeclare::new(q).when(d, QueueDeclare::durable)", 1),
        (
            "QueueDeclare::new(q).durable().queue_type(t).arguments(a)",
            1,
        ),
        ("QueueDeclare::new(q).exclusive()", 0),
        ("ExchangeDeclare::new(x, k).durable()", 0),
        ("a.b(c::QueueDeclare::new(q).durable()).await?.d()", 1),
    ] {
        let queues = DurableQueues::of(&format!("fn main() {{ {code}; }}"));
        assert_eq!(queues.untyped, untyped, "{code}");
    }
}

#[test]
fn the_page_for_production_has_the_whole_example() {
    let page = fs::read_to_string(root().join("amqp-client/guide/production.md")).unwrap();
    let example = example(&root().join(EXAMPLES).join("production.rs"));
    let (_header, program) = example.split_once("\n\n").unwrap();
    assert_eq!(blocks(&page, "rust,ignore").join("\n"), program);
}

/// The version that a manifest requires of a crate, with a dot after each number.
fn version(manifest: &str, name: &str) -> Option<String> {
    let start = format!("{name} = ");
    let line = manifest.lines().find(|line| line.starts_with(&start))?;
    Some(format!("{}.", line.split('"').nth(1)?))
}

/// The programs of these pages are tested with the versions of the workspace.
#[test]
fn the_recipes_list_their_crates_with_the_versions_of_the_workspace() {
    let workspace = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    for page in ["observing", "production"] {
        let page = fs::read_to_string(root().join(format!("amqp-client/guide/{page}.md"))).unwrap();
        let dependencies = blocks(&page, "toml")[0];

        let imports = page.lines().filter_map(|line| line.strip_prefix("use "));
        let mut crates: Vec<_> = imports.filter_map(|path| path.split("::").next()).collect();
        crates.retain(|name| !["amqp_client", "std"].contains(name));
        assert!(crates.len() >= 5, "only {crates:?} are found");
        for name in crates {
            let names = [name.to_owned(), name.replace('_', "-")];
            let name = names
                .iter()
                .find(|name| version(&workspace, name).is_some());
            let name = name.expect("the workspace has each crate of the recipe");
            let listed = version(dependencies, name).expect(name);
            assert!(
                version(&workspace, name).unwrap().starts_with(&listed),
                "{name}"
            );
        }
    }
}
