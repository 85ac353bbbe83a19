//! Dependencies between the files of a package point down, from layer to layer, and never in a circle.
//!
//! `queue.rs` and the folder `queue` count as one file; a folder with a `mod.rs` does not. Unit tests are not checked. A
//! name that a module passes on (`pub use`) belongs to the file that defines it. A `mod.rs` may pass on names of its own
//! and of lower layers without depending on them, as long as its own code does not use them. An import for the
//! documentation counts like any other.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, Item, ItemUse, UseTree, Visibility};

type Module = Vec<String>;

/// What one file mentions of its crate.
#[derive(Default)]
struct Mentions {
    /// Whether the file is the `mod.rs` of a folder, or `lib.rs`.
    is_index: bool,
    /// The names that the file imports, each with its path.
    imports: Vec<(String, Module)>,
    /// The paths of the imports that are passed on.
    passed_on: Vec<Module>,
    /// The paths that the file's own code uses.
    used: Vec<Module>,
    /// The whole file without white space.
    text: String,
}

fn is_left_out(attributes: &[Attribute]) -> bool {
    let is_cfg = |it: &&Attribute| it.path().is_ident("cfg");
    let words = |it: &Attribute| it.parse_args::<syn::Path>();
    let mut cfgs = attributes.iter().filter(is_cfg).map(words);
    cfgs.any(|cfg| cfg.is_ok_and(|it| it.is_ident("test")))
}

impl Mentions {
    fn flatten(&mut self, tree: &UseTree, mut path: Module) {
        match tree {
            UseTree::Path(it) => {
                path.push(it.ident.to_string());
                self.flatten(&it.tree, path);
            }
            UseTree::Group(it) => it
                .items
                .iter()
                .for_each(|tree| self.flatten(tree, path.clone())),
            UseTree::Name(syn::UseName { ident }) => {
                path.push(ident.to_string());
                self.imports.push((ident.to_string(), path));
            }
            UseTree::Rename(syn::UseRename { ident, rename, .. }) => {
                path.push(ident.to_string());
                self.imports.push((rename.to_string(), path));
            }
            UseTree::Glob(_) => self.imports.push((String::new(), path)),
        }
    }
}

impl<'ast> Visit<'ast> for Mentions {
    fn visit_item(&mut self, item: &'ast Item) {
        let left_out = match item {
            Item::Mod(it) => is_left_out(&it.attrs),
            Item::Use(it) => is_left_out(&it.attrs),
            _ => false,
        };
        if !left_out {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        let before = self.imports.len();
        self.flatten(&item.tree, Vec::new());
        let paths = self.imports[before..].iter().map(|(_, path)| path.clone());
        match item.vis {
            Visibility::Inherited => self.used.extend(paths),
            _ => self.passed_on.extend(paths),
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names = path.segments.iter().map(|it| it.ident.to_string());
        self.used.push(names.collect());
        visit::visit_path(self, path);
    }

    /// The arguments of a macro are tokens. Each `a::b` outside of strings is taken for a path.
    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        let tokens = item.tokens.to_string().replace("\\\"", "");
        let code = tokens.split('"').step_by(2).collect::<String>();
        let tokens = code.replace(" :: ", "::");
        let words = tokens.split(|it: char| !(it.is_alphanumeric() || "_:".contains(it)));
        let paths = words.map(|word| word.split("::").map(str::to_owned).collect());
        self.used.extend(paths);
    }

    /// The path in `pub(super)` is no use.
    fn visit_visibility(&mut self, _: &'ast Visibility) {}
}

#[derive(Default)]
struct Files(BTreeMap<Module, Mentions>);

impl Files {
    fn read(&mut self, folder: &Path, module: &Module) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            let is_index = name == "mod" || name == "lib";
            let mut module = module.clone();
            if !is_index {
                module.push(name.clone());
            }
            if name == "tests" {
                continue;
            }
            if path.is_dir() {
                self.read(&path, &module);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                self.add(module, is_index, &fs::read_to_string(&path).unwrap());
            }
        }
    }

    fn add(&mut self, module: Module, is_index: bool, source: &str) {
        let mut mentions = Mentions {
            is_index,
            text: source.split_whitespace().collect(),
            ..Mentions::default()
        };
        mentions.visit_file(&syn::parse_file(source).unwrap());
        self.0.insert(module, mentions);
    }

    /// The path from the crate's root; `None` if it leads out of the crate.
    fn absolute(&self, from: &Module, path: &Module) -> Option<Module> {
        let ups = path.iter().take_while(|it| *it == "super").count();
        let (base, rest) = match path.first()?.as_str() {
            // Of `pub(crate)`.
            "crate" | "super" if path.len() == 1 => return None,
            "crate" => (&from[..0], &path[1..]),
            "self" => (&from[..], &path[1..]),
            "super" => (&from[..from.len() - ups], &path[ups..]),
            first => {
                // A single name may be a variable that is called like a module.
                let child = [&from[..], &[first.to_owned()]].concat();
                let is_module = path.len() > 1 && self.0.contains_key(&child);
                let is_imported = || self.0[from].imports.iter().any(|(name, _)| name == first);
                (
                    &from[..],
                    (is_module || is_imported()).then_some(&path[..])?,
                )
            }
        };
        Some([base, rest].concat())
    }

    /// The file that defines what this absolute path names.
    fn owner(&self, path: &Module) -> Module {
        let len = (0..=path.len()).rev();
        let len = len
            .into_iter()
            .find(|len| self.0.contains_key(&path[..*len]));
        let (module, rest) = path.split_at(len.unwrap());
        let module = module.to_vec();
        let Some(name) = rest.first() else {
            return module;
        };
        let imports = self.0[&module].imports.iter();
        let mut imports = imports.filter(|(imported, _)| imported == name);
        match imports.find_map(|(_, import)| self.absolute(&module, import)) {
            Some(other) if other != *path => self.owner(&other),
            _ => module,
        }
    }

    /// A file, or the file whose folder it is in.
    fn unit(&self, module: &Module) -> Module {
        let parents = (1..=module.len()).map(|len| module[..len].to_vec());
        let mut parents = parents.filter(|it| self.0.get(it).is_some_and(|it| !it.is_index));
        parents.next().unwrap_or_else(|| module.clone())
    }

    /// The other files that define what these paths of a file name.
    fn owners(&self, module: &Module, paths: &[Module]) -> BTreeSet<Module> {
        let paths = paths.iter().filter_map(|path| self.absolute(module, path));
        let owners = paths.map(|path| self.unit(&self.owner(&path)));
        // Exported macros are in `lib.rs`, whichever file defines them.
        owners
            .filter(|it| !it.is_empty() && *it != self.unit(module))
            .collect()
    }

    /// Returns what is wrong in `folder`, which is empty for the whole package. `layers` names its folders and files
    /// from top to bottom. Its index is above them, and whatever is not named is the lowest layer.
    fn faults(&self, folder: &[&str], layers: &[&str]) -> Vec<String> {
        let folder: Module = folder.iter().map(|it| (*it).to_owned()).collect();
        let layer = |module: &Module| match module.strip_prefix(&folder[..]) {
            Some([]) => 0,
            Some([first, ..]) => 1 + layers.iter().take_while(|it| first != *it).count(),
            None => 1 + layers.len(),
        };
        let mut faults = Vec::new();
        let mut left: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
        for (module, mentions) in self.0.iter().filter(|(it, _)| it.starts_with(&folder)) {
            let mut used = self.owners(module, &mentions.used);
            let passed_on = self.owners(module, &mentions.passed_on);
            for other in used
                .union(&passed_on)
                .filter(|it| layer(it) < layer(module))
            {
                faults.push(format!(
                    "{module:?} depends on {other:?}, which is above it"
                ));
            }
            if !mentions.is_index {
                used.extend(passed_on);
            }
            left.entry(self.unit(module)).or_default().extend(used);
        }
        // Takes away the files outside of circles: those that depend on none of the others, or that none depends on.
        loop {
            let files = left.keys().cloned().collect::<BTreeSet<_>>();
            let used = left.values().flatten().cloned().collect::<BTreeSet<_>>();
            left.retain(|from, to| {
                to.retain(|it| files.contains(it));
                used.contains(from) && !to.is_empty()
            });
            if left.len() == files.len() {
                break;
            }
        }
        if !left.is_empty() {
            faults.push(format!("these files depend on each other: {left:?}"));
        }
        faults
    }
}

fn files_of(package: &str) -> Files {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Files::default();
    files.read(&tests.join("..").join(package).join("src"), &Vec::new());
    assert!(files.0.len() > 20, "{:?}", files.0.keys());
    files
}

fn check(files: &Files, folder: &[&str], layers: &[&str]) {
    let faults = files.faults(folder, layers);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn client() {
    check(
        &files_of("amqp-client"),
        &[],
        &["prelude", "client", "api", "driver", "proto"],
    );
}

/// The files of the client's package, as `error/closed`, that contain one of these pieces of code.
fn files_with(pieces: &[&str]) -> Vec<String> {
    let files = files_of("amqp-client").0.into_iter();
    files
        .filter(|(_, file)| pieces.iter().any(|piece| file.text.contains(piece)))
        .map(|(module, _)| module.join("/"))
        .collect()
}

#[test]
fn only_the_root_knows_whether_the_client_layer_is_built() {
    assert_eq!(files_with(&[r#"feature="client""#]), [""]);
}

/// A lock that bypasses `mutex` would never pause in the tests of threads.
#[test]
fn locks_come_from_one_module() {
    assert_eq!(
        files_with(&["parking_lot"]),
        ["mutex", "mutex/pauses", "mutex/stopping"]
    );
}

#[test]
fn reply_texts_are_read_in_one_place() {
    assert_eq!(files_with(&["reply_text::"]), ["error/closed"]);
    let ways_to_read = [
        ".text.to_str",
        ".text.as_str",
        ".text.as_bytes",
        ".explanation().",
    ];
    assert_eq!(files_with(&ways_to_read), ["error/closed"]);
}

#[test]
fn folders_of_the_client_layer() {
    let layers = [
        "health",
        "recovery",
        "parts",
        "rpc",
        "worker",
        "transaction",
        "consume",
        "publish",
        "topology",
        "session",
    ];
    let mut files = files_of("amqp-client");
    check(&files, &["client"], &layers);

    // An import that goes up by one step is found.
    let upward = [
        ("health/added", "crate::client::Client"),
        ("consume/added", "crate::client::TxDelivery"),
        ("publish/added", "crate::client::Subscription"),
        ("metrics/added", "crate::client::session::pool::Pool"),
    ];
    for (file, import) in upward {
        let module: Module = ["client"]
            .into_iter()
            .chain(file.split('/'))
            .map(str::to_owned)
            .collect();
        files.add(module.clone(), false, &format!("use {import};"));
        let faults = files.faults(&["client"], &layers);
        assert!(
            faults.iter().any(|it| it.ends_with("which is above it")),
            "{file}: {faults:?}"
        );
        files.0.remove(&module);
    }
}

/// With one part in each layer, no cycle can lead through two folders.
#[test]
fn parts_of_a_subscription() {
    let layers = [
        "subscription",
        "get",
        "reader",
        "control",
        "delivery",
        "task",
        "client_context",
        "shared_state",
        "got",
        "handlers",
        "state",
        "stream",
    ];
    let folder = ["client", "consume"];
    let mut files = files_of("amqp-client");
    check(&files, &folder, &layers);

    let is_below = |module: &&Module| module.len() > 3 && module[..2] == folder;
    for module in files.0.keys().filter(is_below) {
        assert!(layers.contains(&&*module[2]), "{module:?} has no layer");
    }

    // Two folders that use each other are found, although their files form no circle.
    let added = ["client", "consume", "state", "added"].map(str::to_owned);
    let import = "use crate::client::consume::task::cancel;";
    files.add(added.to_vec(), false, import);
    let faults = files.faults(&folder, &layers);
    assert!(
        matches!(&faults[..], [fault] if fault.ends_with("above it")),
        "{faults:?}"
    );
}

#[test]
fn a_consumer_is_cancelled_and_a_message_saved_in_one_place() {
    let in_client = |pieces| {
        let mut files = files_with(pieces);
        files.retain(|file| file.starts_with("client/"));
        files
    };
    let cancels = [".cancel_once(", ".cancel_if_unsettled(", "consumer.stop("];
    assert_eq!(in_client(&cancels[..]), ["client/consume/task/cancel"]);
    let saves = ["TemporaryExchange::open("];
    assert_eq!(in_client(&saves[..]), ["client/consume/task/save"]);
}

#[test]
fn codec() {
    check(&files_of("amqp-codec"), &[], &["server", "link"]);
}

#[test]
fn broker() {
    check(&files_of("tests/broker"), &[], &["broker", "protocol"]);
}

#[test]
fn conformance() {
    let files = files_of("tests/conformance");
    let shared = ["judge", "difference", "broker", "wire", "output"];
    let mut commands = ["suite", "client", "fuzz", "compare", "upgrade"];
    // In both orders, because no command uses another.
    for _ in 0..2 {
        check(&files, &[], &[&["cli"][..], &commands, &shared].concat());
        commands.reverse();
    }
}

#[test]
fn loads_of_the_benchmarks() {
    let mut files = files_of("benches");
    // Elsewhere in this package, an index and its files use each other.
    files
        .0
        .retain(|module, _| module.first().is_none_or(|it| it == "load"));
    check(&files, &[], &[]);
}

/// The faults of a package with the layers `api` and `proto`, after these files are added to it.
fn faults_with(added: &[(&str, &str)]) -> Vec<String> {
    let right = [
        (
            "",
            "mod api; mod proto; mod error; pub use api::Channel; pub use error::Error;",
        ),
        (
            "api",
            "mod channel; mod queue; pub use channel::Channel; pub use crate::error::Error;",
        ),
        (
            "api/channel",
            "use super::queue::Queue; use crate::proto::State; pub struct Channel(State, Queue);",
        ),
        ("api/queue", "pub struct Queue;"),
        (
            "proto",
            "pub struct State; fn fail() -> crate::error::Error { todo!() }",
        ),
        ("error", "pub struct Error;"),
    ];
    let mut files = Files::default();
    for (path, source) in right.iter().chain(added) {
        let module = path.split('/').filter(|it| !it.is_empty());
        let is_index = ["", "api"].contains(path);
        files.add(module.map(str::to_owned).collect(), is_index, source);
    }
    files.faults(&[], &["api", "proto"])
}

#[test]
fn what_is_wrong_is_found() {
    assert_eq!(faults_with(&[]), [""; 0]);
    let upward = [
        "use crate::api::Channel;",
        "pub use crate::api::Channel;",
        "pub(crate) use crate::Channel;",
        "fn open() -> crate::api::channel::Channel { todo!() }",
        "fn open() { assert!(crate::Channel::is_open()) }",
    ];
    for source in upward {
        let faults = faults_with(&[("upward", source)]);
        let expected = r#"["upward"] depends on ["api", "channel"], which is above it"#;
        assert_eq!(faults, [expected], "{source}");
    }
    let circles = [
        [
            (
                "api/queue",
                "use super::Channel; pub struct Queue(Channel);",
            ),
            ("api/other", ""),
        ],
        // The index passes a name on, and uses it.
        [
            (
                "api",
                "mod other; pub use other::Other; pub struct Api(Other);",
            ),
            ("api/other", "pub struct Other(super::Api);"),
        ],
        // The index calls a module that it does not import from.
        [
            (
                "api",
                "mod other; pub struct Api; fn run() { other::run() }",
            ),
            ("api/other", "use super::Api;"),
        ],
        // One of the imports is for the documentation.
        [
            (
                "api/queue",
                "#[cfg(doc)] use super::other::Other; pub struct Queue;",
            ),
            ("api/other", "pub struct Other(super::queue::Queue);"),
        ],
        // A file that is no index passes a name on.
        [
            (
                "api/queue",
                "pub use super::other::Other; pub struct Queue;",
            ),
            ("api/other", "pub struct Other(super::queue::Queue);"),
        ],
    ];
    for files in circles {
        let faults = faults_with(&files);
        assert!(
            matches!(&faults[..], [fault] if fault.starts_with("these files depend on each other")),
            "{files:?}: {faults:?}"
        );
    }
}
