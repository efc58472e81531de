//! Tests that the modules of core, `kwdb-scale` and `kwscale` have no cycles of imports or of calls.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const CRATE_ROOT: &[String] = &[];

/// Collects the module path and the source of each file below `dir`, without tests and comments.
fn modules(dir: &Path, path: &[String], found: &mut Vec<(Vec<String>, String)>) {
    for entry in fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()) {
        let name = entry.file_stem().unwrap().to_str().unwrap().to_owned();
        // Tests may import everything.
        if name == "tests" || name.ends_with("_tests") {
            continue;
        }
        let own = if ["mod", "lib", "main"].contains(&name.as_str()) {
            path.to_vec()
        } else {
            [path, &[name]].concat()
        };
        if entry.is_dir() {
            modules(&entry, &own, found);
        } else if entry.extension().is_some_and(|kind| kind == "rs") {
            let text = fs::read_to_string(&entry).unwrap();
            let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let lines = product.lines().filter(|line| !line.trim_start().starts_with("//"));
            found.push((own, lines.collect::<Vec<_>>().join("\n")));
        }
    }
}

/// Returns the `crate::` and `super::` paths in the source of the module `own`, as absolute paths.
fn imported_paths(own: &[String], text: &str) -> Vec<Vec<String>> {
    let word = |c: char| c.is_alphanumeric() || c == '_';
    let mut found = Vec::new();
    for (start, root) in ["crate::", "super::"].iter().flat_map(|root| text.match_indices(root)) {
        // Skip a match inside a longer name or path.
        if text[..start].ends_with(|c| word(c) || c == ':') {
            continue;
        }
        let mut path =
            if root == "crate::" { Vec::new() } else { own[..own.len().saturating_sub(1)].to_vec() };
        let mut rest = &text[start + root.len()..];
        while let Some(after) = rest.strip_prefix("super::") {
            path.pop();
            rest = after;
        }
        // `{a, b::c}` names several paths.
        let group = rest.strip_prefix('{').map(|list| &list[..list.find("};").unwrap_or(list.len())]);
        let items: Vec<&str> = match group {
            Some(list) => list.split(',').map(str::trim).collect(),
            None => vec![rest],
        };
        for item in items {
            let mut whole = path.clone();
            let end = item.find(|c| !word(c) && c != ':').unwrap_or(item.len());
            whole.extend(item[..end].split("::").filter(|w| !w.is_empty()).map(str::to_owned));
            found.push(whole);
        }
    }
    found
}

/// Returns the bodies of the blocks that give `Cluster` its methods. A call of those needs no import.
fn blocks_of_cluster(text: &str) -> impl Iterator<Item = &str> {
    text.split("\nimpl Cluster {").skip(1).filter_map(|rest| rest.split("\n}").next())
}

/// Returns the names of the functions that follow `before`.
fn names_after(text: &str, before: &str) -> Vec<String> {
    let name_at = |rest: &str| {
        let (name, after) = rest.split_at(rest.find(|c: char| !c.is_alphanumeric() && c != '_')?);
        after.starts_with(['(', '<', ':']).then(|| name.to_owned())
    };
    text.split(before).skip(1).filter_map(name_at).collect()
}

fn owners_of_methods(all: &[(Vec<String>, String)]) -> BTreeMap<String, Vec<String>> {
    let mut owners = BTreeMap::new();
    for (path, text) in all {
        for method in blocks_of_cluster(text).flat_map(|block| names_after(block, " fn ")) {
            owners.insert(method, path.clone());
        }
    }
    owners
}

fn called_methods(text: &str) -> Vec<String> {
    let packed = |text: &str| text.split_whitespace().collect::<String>();
    let mut called =
        Vec::from_iter(blocks_of_cluster(text).flat_map(|block| names_after(&packed(block), "self.")));
    for receiver in ["cluster.", "cluster()."] {
        called.extend(names_after(&packed(text), receiver));
    }
    called
}

/// Maps each child of the module `parent` to the siblings that it imports or calls.
fn imports(all: &[(Vec<String>, String)], parent: &[String]) -> BTreeMap<String, BTreeSet<String>> {
    let child = |path: &[String]| path.strip_prefix(parent).and_then(|below| below.first()).cloned();
    let children: BTreeSet<String> = all.iter().filter_map(|(path, _)| child(path)).collect();
    let owners = owners_of_methods(all);
    let mut edges: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (path, text) in all {
        let Some(from) = child(path) else { continue };
        let called = called_methods(text).into_iter().filter_map(|method| owners.get(&method).cloned());
        let to = imported_paths(path, text).into_iter().chain(called).filter_map(|whole| child(&whole));
        edges.entry(from.clone()).or_default().extend(to.filter(|to| *to != from && children.contains(to)));
    }
    edges
}

/// Returns the modules that are part of an import cycle or depend on one.
fn cycle(edges: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let mut left = edges.clone();
    // Repeatedly remove a module that imports none of the remaining ones.
    while let Some(lowest) =
        left.iter().find(|(_, to)| !to.iter().any(|to| left.contains_key(to))).map(|(from, _)| from.clone())
    {
        left.remove(&lowest);
    }
    left.into_keys().collect()
}

fn modules_of(name: &str) -> Vec<(Vec<String>, String)> {
    let mut all = Vec::new();
    modules(
        &PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src"),
        CRATE_ROOT,
        &mut all,
    );
    all
}

#[test]
fn modules_have_no_import_cycles() {
    for name in ["kwdb-scale-core", "kwdb-scale", "kwscale"] {
        assert_no_cycle(name);
    }
}

#[test]
fn no_module_of_core_imports_the_module_hosts() {
    let importers_of_hosts = imports(&modules_of("kwdb-scale-core"), CRATE_ROOT)
        .into_iter()
        .filter(|(_, to)| to.contains("hosts"));
    assert_eq!(importers_of_hosts.count(), 0);
}

#[test]
fn no_module_of_core_imports_the_executor() {
    let edges = imports(&modules_of("kwdb-scale-core"), CRATE_ROOT);
    assert!(edges["execute"].contains("observe"), "a known import was not found");

    let importers: Vec<&String> =
        edges.iter().filter(|(_, to)| to.contains("execute")).map(|(from, _)| from).collect();
    assert_eq!(importers, [""; 0]);
}

#[test]
fn planning_of_the_library_imports_nothing_from_the_executor() {
    let all = modules_of("kwdb-scale");
    let planning = all.iter().filter(|(path, _)| path.first().is_some_and(|room| room == "review"));
    let texts: Vec<&String> = planning.map(|(_, text)| text).collect();

    assert!(
        texts.iter().any(|text| text.contains("kwdb_scale_core::observe")),
        "a known import was not found"
    );
    assert!(!texts.iter().any(|text| text.contains("kwdb_scale_core::execute")));
}

#[test]
fn program_imports_only_the_facade_outside_its_side_tools() {
    const SIDE_TOOLS: [&str; 4] = ["exec", "exec_output", "lab", "bench"];
    let is_side_tool = |path: &[String]| path.iter().any(|name| SIDE_TOOLS.contains(&name.as_str()));

    // The nodes of a lab are this same program, so `main` calls the simulator's hook.
    let imports_more = |text: &str| {
        let text = text.replace("kwdb_scale_sim::process::hook", "");
        text.contains("kwdb_scale_") || text.contains("core::")
    };
    let importers = modules_of("kwscale").into_iter().filter(|(_, text)| imports_more(text));
    let (side_tools, others): (Vec<_>, Vec<_>) =
        importers.map(|(path, _)| path).partition(|path| is_side_tool(path));

    assert!(!side_tools.is_empty(), "a known import was not found");
    assert!(others.is_empty(), "{others:?}");
}

#[test]
fn model_of_the_simulator_has_no_import_cycles() {
    // Its `Cluster` is the model of one server, whose parts act on each other.
    let mut modules = modules_of("kwdb-scale-sim");
    for (_, text) in &mut modules {
        *text = text.replace("\nimpl Cluster {", "\nimpl Model {");
    }

    let edges = imports(&modules, &["model".to_owned()]);
    // `links` is known to import `cluster`, which shows that the search for imports works.
    assert!(edges["links"].contains("cluster"), "a known import was not found");
    assert_eq!(cycle(&edges), [""; 0]);
}

fn assert_no_cycle(name: &str) {
    let all = modules_of(name);
    let parents: BTreeSet<&[String]> =
        all.iter().flat_map(|(path, _)| (0..path.len()).filter_map(|depth| path.get(..depth))).collect();
    assert!(imports(&all, CRATE_ROOT).values().any(|to| !to.is_empty()), "no import was found");
    for parent in parents {
        let edges = imports(&all, parent);
        let found = cycle(&edges);
        let report = found.iter().map(|m| format!("{m} imports {:?}", edges[m])).collect::<Vec<_>>();
        assert!(
            found.is_empty(),
            "these modules of {name} {parent:?} import each other:\n{}",
            report.join("\n")
        );
    }
}

#[test]
fn detects_an_import_cycle() {
    let module = |path: &str, text: &str| (vec![path.to_owned()], text.to_owned());
    let all = [
        module("a", "use crate::b::X;"),
        module("b", "use super::{c::Y, d};"),
        module("c", "fn f() { crate::a::g() }"),
        module("d", "use std::fmt;"),
    ];

    assert_eq!(cycle(&imports(&all, CRATE_ROOT)), ["a", "b", "c"]);
    let without_a = &all[1..];
    assert!(cycle(&imports(without_a, CRATE_ROOT)).is_empty());
}

#[test]
fn detects_a_circle_of_method_calls() {
    let module =
        |path: &str, body: &str| (vec![path.to_owned()], format!("\nimpl Cluster {{\n    {body}\n}}"));
    let all = [
        module("a", "fn first(&self) { self\n.second() }"),
        module("b", "fn second(&self) { self.first() }"),
    ];

    assert_eq!(cycle(&imports(&all, CRATE_ROOT)), ["a", "b"]);
}
