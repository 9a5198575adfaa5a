//! Checks that the modules of a package do not import each other in cycles, so that they can be
//! read from the bottom up. A module and its parent may import each other. The top-level
//! directories of a package must not form cycles either.

use std::collections::{BTreeMap, BTreeSet};

use crate::demand_none;
use crate::tree::{self, Source};

const CORE: &str = "bts-core/src/";

const PACKAGES: &[&str] = &[
    // One package per line.
    CORE,
    "bts-client/src/",
    "bts-client/bench/src/",
    "bts-client/cluster/src/",
    "bts-client/command/src/",
    "bts-replica/src/",
    "certs/link/src/",
    "certs/src/",
    "tests/src/",
];

type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn imports_have_no_cycle() {
    let files = tree::files("rs");
    let findings = PACKAGES.iter().flat_map(|package| {
        let modules = imports(&files, package);
        let directories = cyclic(by_directory(&modules));
        cyclic(modules)
            .into_iter()
            .chain(directories)
            .map(move |(module, imports)| {
                let imports: Vec<_> = imports.into_iter().collect();
                format!("{package}: {module} imports {}", imports.join(", "))
            })
    });
    demand_none(
        "modules import each other in a cycle",
        &findings.collect::<Vec<_>>(),
    );
}

/// The rules of consensus can be read and checked without tuples, clients and messages.
#[test]
fn consensus_imports_no_module_about_tuples_or_messages() {
    let files = tree::files("rs");
    let imports = imports(&files, CORE);
    let is_consensus = |module: &&String| is_within(module, "consensus");
    let mut reached: BTreeSet<_> = imports.keys().filter(is_consensus).collect();
    let mut open: Vec<_> = reached.iter().copied().collect();
    while let Some(module) = open.pop() {
        let new = imports[module].iter().filter(|used| reached.insert(used));
        open.extend(new);
    }
    let others = [
        "client", "content", "message", "replica", "template", "tuple",
    ];
    let is_other = |module: &&&String| others.iter().any(|other| is_within(module, other));
    let found: Vec<_> = reached.iter().filter(is_other).collect();
    assert!(found.is_empty(), "consensus depends on {found:?}");
}

/// Each part of the replica can be read without the dispatcher, and without the other parts except
/// the kernel and the takes.
#[test]
fn parts_of_the_replica_import_only_what_is_below_them() {
    let (files, mut findings) = (tree::files("rs"), Vec::new());
    let dispatcher = |path: &String| path.ends_with("::Replica") || path.ends_with("::Input");
    for file in files
        .iter()
        .filter(|file| file.path.starts_with("bts-core/src/replica/"))
    {
        findings.extend(
            paths(&file.text)
                .iter()
                .any(dispatcher)
                .then(|| file.path.clone()),
        );
    }
    for (module, used) in imports(&files, CORE) {
        for part in ["replica::reads", "replica::repair", "replica::expiry"] {
            let may = is_within(&module, part) || module == "replica::report";
            if !may && used.iter().any(|path| is_within(path, part)) {
                findings.push(format!("{module} imports {part}"));
            }
        }
    }
    demand_none("only the dispatcher knows all parts", &findings);
}

#[test]
fn imports_in_a_cycle_are_found() {
    let source = |name: &str, text: &str| Source::new(&format!("{CORE}{name}.rs"), text);
    let files = [
        source("a", "use crate::b::{self, C};"),
        source("b", "pub use crate::d::c;\nuse crate::e::E;"),
        source("d/mod", "mod c;\nuse c::C;"),
        source("d/c", "use super::D;\nfn c() {\n    crate::a::a();\n}"),
        source("e", "// See `crate::a`.\nuse std::fmt;"),
    ];
    let found = cyclic(imports(&files, CORE));
    assert_eq!(found.into_keys().collect::<Vec<_>>(), ["a", "b", "d::c"]);
}

#[test]
fn imports_between_directories_can_form_a_cycle_without_a_cycle_of_files() {
    let source = |name: &str, text: &str| Source::new(&format!("{CORE}{name}.rs"), text);
    let files = [
        source("a/high", "use crate::b::low::B;"),
        source("a/low", ""),
        source("b/high", "use crate::a::low::A;"),
        source("b/low", ""),
    ];
    let modules = imports(&files, CORE);
    let found = cyclic(by_directory(&modules));
    assert_eq!(found.into_keys().collect::<Vec<_>>(), ["a", "b"]);
    assert!(cyclic(modules).is_empty());
}

/// Returns what each module of a package imports, except for its parents and children.
fn imports(files: &[Source], package: &str) -> Imports {
    let files = files.iter().filter_map(|file| {
        let path = file.path.strip_prefix(package)?.trim_end_matches(".rs");
        let module = path.trim_end_matches("/mod").replace('/', "::");
        Some((module, &file.text))
    });
    let files: BTreeMap<_, _> = files.collect();
    let imports = files.iter().map(|(module, text)| {
        let paths = paths(text).into_iter();
        let used = paths.filter_map(|path| resolve(module, &path, |name| files.contains_key(name)));
        let is_related = |other: &String| is_within(other, module) || is_within(module, other);
        let used = used.filter(|other| !is_related(other)).collect();
        (module.clone(), used)
    });
    imports.collect()
}

/// Merges each top-level module with all modules within it.
fn by_directory(modules: &Imports) -> Imports {
    let top = |module: &String| module.split("::").next().unwrap_or_default().to_owned();
    let mut directories = Imports::new();
    for (module, used) in modules {
        let directory = top(module);
        let others = used.iter().map(top).filter(|other| *other != directory);
        directories
            .entry(directory.clone())
            .or_default()
            .extend(others);
    }
    directories
}

fn is_within(inner: &str, outer: &str) -> bool {
    inner == outer || inner.starts_with(&format!("{outer}::"))
}

/// Returns the paths in a file that begin with `crate` or `super`, except for those in comments and
/// tests.
fn paths(text: &str) -> Vec<String> {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    let code: Vec<_> = text.lines().filter(is_code).collect();
    let code = code.join("\n").replace("#[cfg(test)]\nmod tests;", "");
    let code = code.split("\n#[cfg(test)]").next().unwrap_or_default();
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let mut paths = Vec::new();
    for (start, _) in code
        .match_indices("crate::")
        .chain(code.match_indices("super::"))
    {
        let (before, rest) = code.split_at(start);
        if before.ends_with(is_in_path) {
            continue;
        }
        let (prefix, after) =
            rest.split_at(rest.find(|c: char| !is_in_path(c)).unwrap_or(rest.len()));
        match after
            .strip_prefix('{')
            .and_then(|names| names.split_once('}'))
        {
            Some((names, _)) => {
                let names = names.split(',').map(str::trim);
                paths.extend(names.map(|name| format!("{prefix}{name}")));
            }
            None => paths.push(prefix.to_owned()),
        }
    }
    paths
}

/// Returns the module to which a path in `module` leads.
fn resolve(module: &str, path: &str, is_module: impl Fn(&str) -> bool) -> Option<String> {
    let mut at: Vec<_> = module.split("::").collect();
    for part in path.split("::") {
        match part {
            "crate" => at.clear(),
            "super" => drop(at.pop()),
            _ => at.push(part),
        }
    }
    while !at.is_empty() {
        let found = at.join("::");
        if is_module(&found) {
            return Some(found);
        }
        at.pop();
    }
    None
}

/// Returns the modules in cycles, and those between cycles. Repeatedly removes the modules that
/// import nothing, or that no other one imports.
fn cyclic(mut imports: Imports) -> Imports {
    loop {
        let before = imports.len();
        let left: BTreeSet<_> = imports.keys().cloned().collect();
        imports
            .values_mut()
            .for_each(|used| used.retain(|other| left.contains(other)));
        imports.retain(|_, used| !used.is_empty());
        let used: BTreeSet<_> = imports.values().flatten().cloned().collect();
        imports.retain(|module, _| used.contains(module));
        if imports.len() == before {
            return imports;
        }
    }
}
