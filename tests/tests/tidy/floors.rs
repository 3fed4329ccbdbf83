//! The order of a crate's modules: each imports only what stands below it, and no more than two files of one folder import each other.
//!
//! A path counts as an import wherever it stands, in a `use` or in the middle of an expression.

use std::collections::{BTreeMap, BTreeSet};

use super::{SourceFile, code_of, is_word, report, rust_files};

/// The modules of one crate, top first.
struct Floors {
    source: &'static str,
    order: &'static [&'static str],
    /// Folders that are one thing in several files, which may import each other as they like.
    whole: &'static [&'static str],
}

const FLOORS: [Floors; 8] = [
    Floors {
        source: "cli/src",
        order: &[
            "program",
            "mirror",
            "convert",
            "topic",
            "top",
            "log_level",
            "controller",
            "cluster",
            "group",
            "status",
            "configs",
            "backup",
            "losses",
            "model",
            "quorum",
            "dev",
            "acl",
            "replicas",
            "health",
            "balancer",
            "setup",
            "clients",
            "brokers",
            "user",
            "transaction",
            "schema",
            "registry_server",
            "quota",
            "partition",
            "control",
            "client_options",
            "target",
            "broker",
            "profile",
            "support_bundle",
            "local_cluster",
            "server_args",
            "bench",
            "generate",
            "confirm",
            "registry_urls",
            "voters",
            "certificates",
            "http",
            "files",
            "password",
            "client_properties",
            "server_process",
            "secrets",
            "time",
            "output",
            "values",
            "input",
        ],
        whole: &[],
    },
    Floors {
        source: "dataplane/src",
        order: &[
            "broker",
            "server",
            "handlers",
            "transactions",
            "request",
            "control",
            "groups",
            "share",
            "mirror",
            "backup",
            "tiering",
            "coordination",
            "replica",
            "shard",
            "messages",
            "settings",
        ],
        whole: &[],
    },
    Floors {
        source: "dataplane/groups/src",
        order: &["groups", "messages"],
        whole: &[],
    },
    Floors {
        source: "dataplane/partition/src",
        order: &["share", "partition"],
        whole: &[],
    },
    Floors {
        source: "dataplane/net/src",
        order: &["connection", "security"],
        whole: &[],
    },
    Floors {
        source: "dataplane/log/src",
        order: &["log", "test_codecs"],
        whole: &[],
    },
    Floors {
        source: "dataplane/base/src",
        order: &["metrics", "task", "limits", "io"],
        whole: &[],
    },
    Floors {
        source: "controlplane/src",
        order: &[
            "golden_tests",
            "crash_tests",
            "process",
            "server",
            "supervise",
            "quorum",
            "node",
            "metrics",
            "handlers",
            "group",
            "backup",
            "data",
            "balance",
            "config",
            "raft",
            "compat",
            "proposal",
            "brokers",
            "admission",
            "meta",
            "offsets",
            "limits",
            "command",
            "rules",
            "clock",
            "testing",
        ],
        whole: &["meta"],
    },
];

/// Files of one folder that may import each other.
const CIRCLE_FILES_MAX: usize = 2;

#[test]
fn modules_import_only_those_below() {
    let files = rust_files();
    let mut faults = Vec::new();
    for floors in &FLOORS {
        let modules = Modules::of(floors, &files);
        faults.extend(modules.upward_imports());
        faults.extend(modules.circles());
    }
    report("these imports point up, or in a circle", faults);
}

#[test]
fn imports_are_found_wherever_they_stand() {
    let text = "//! As crate::comment::says.\nuse crate::a::{self, b::{C, d}, e::*};\nuse super::f::g;\nfn h() { crate::i::j(); self::k::l() }\npub(crate) mod o;\nuse o::p;\n\n#[cfg(test)]\nmod tests {\n    use super::*;\n    use crate::m::n;\n}\n";
    let file = SourceFile {
        path: "x/src/one/two.rs".to_owned(),
        text: text.to_owned(),
    };
    let module = module_of(&file, "x/src").unwrap();
    let found = imports(&file, &module);
    let found: Vec<(usize, String)> = found
        .into_iter()
        .map(|import| (import.line, import.path.join("::")))
        .collect();
    let expected = [
        (2, "a"),
        (2, "a::b::C"),
        (2, "a::b::d"),
        (2, "a::e"),
        (3, "one::f::g"),
        (4, "i::j"),
        (4, "one::two::k::l"),
        (6, "one::two::o::p"),
        (11, "m::n"),
    ];
    assert_eq!(found, expected.map(|(line, path)| (line, path.to_owned())));
}

#[test]
fn what_points_up_or_in_a_circle_is_named() {
    let file = |path: &str, text: &str| SourceFile {
        path: format!("x/src/{path}"),
        text: text.to_owned(),
    };
    let files = [
        file("top.rs", "use crate::low::a::A;\n"),
        file("low/mod.rs", "use crate::top::Top;\n"),
        file("low/a.rs", "use super::b::B;\n"),
        file("low/b.rs", "use crate::low::c::C;\n"),
        file("low/c.rs", "fn c() { crate::low::a::a() }\n"),
        file("other.rs", ""),
    ];
    let floors = Floors {
        source: "x/src",
        order: &["top", "low"],
        whole: &[],
    };
    let modules = Modules::of(&floors, &files);
    assert_eq!(
        modules.upward_imports(),
        [
            "x/src/low/mod.rs:1: `low` imports `top::Top`, which is above it",
            "x/src/other.rs: `other` is missing in the order of its crate",
        ]
    );
    assert_eq!(
        modules.circles(),
        ["x/src/low/a.rs, x/src/low/b.rs, x/src/low/c.rs import each other"]
    );
    let whole = Floors {
        whole: &["low"],
        ..floors
    };
    assert!(Modules::of(&whole, &files).circles().is_empty());
}

struct Import {
    line: usize,
    path: Vec<String>,
}

/// The files of a crate as modules.
struct Modules<'a> {
    floors: &'a Floors,
    files: BTreeMap<Vec<String>, (&'a SourceFile, Vec<Import>)>,
}

impl<'a> Modules<'a> {
    fn of(floors: &'a Floors, files: &'a [SourceFile]) -> Self {
        let mut modules = BTreeMap::new();
        for file in files {
            if let Some(module) = module_of(file, floors.source) {
                let imports = imports(file, &module);
                modules.insert(module, (file, imports));
            }
        }
        assert!(!modules.is_empty(), "{} has files", floors.source);
        Modules {
            floors,
            files: modules,
        }
    }

    fn upward_imports(&self) -> Vec<String> {
        let order = self.floors.order;
        let floor_of = |module: &str| order.iter().position(|floor| *floor == module);
        let mut faults = Vec::new();
        for (module, (file, imports)) in &self.files {
            let own = &module[0];
            let Some(floor) = floor_of(own) else {
                faults.push(format!(
                    "{}: `{own}` is missing in the order of its crate",
                    file.path
                ));
                continue;
            };
            let above = |import: &&Import| floor_of(&import.path[0]).is_some_and(|of| of < floor);
            faults.extend(imports.iter().filter(above).map(|import| {
                let (path, line) = (&file.path, import.line);
                let imported = import.path.join("::");
                format!("{path}:{line}: `{own}` imports `{imported}`, which is above it")
            }));
        }
        faults
    }

    /// Files of one folder that import each other, and are more than may.
    fn circles(&self) -> Vec<String> {
        let judged = |module: &&Vec<String>| !self.floors.whole.contains(&module[0].as_str());
        let reached: BTreeMap<&Vec<String>, BTreeSet<&Vec<String>>> = self
            .files
            .keys()
            .filter(judged)
            .map(|module| (module, self.reached_from(module)))
            .collect();
        let circles: BTreeSet<Vec<&str>> = reached
            .iter()
            .map(|(module, seen)| {
                let back = seen
                    .iter()
                    .filter(|other| reached[**other].contains(module));
                back.map(|other| self.files[*other].0.path.as_str())
                    .collect()
            })
            .collect();
        let long = circles
            .iter()
            .filter(|circle| circle.len() > CIRCLE_FILES_MAX);
        long.map(|circle| format!("{} import each other", circle.join(", ")))
            .collect()
    }

    /// The files of its folder that a module imports, and those that these import.
    fn reached_from(&self, module: &Vec<String>) -> BTreeSet<&Vec<String>> {
        let mut seen = BTreeSet::new();
        let mut next = vec![module];
        while let Some(module) = next.pop() {
            for import in &self.files[module].1 {
                let imported = self.file_of(&import.path);
                if let Some(imported) = imported.filter(|of| of[0] == module[0] && *of != module)
                    && seen.insert(imported)
                {
                    next.push(imported);
                }
            }
        }
        seen
    }

    /// The file that a path leads to.
    fn file_of(&self, path: &[String]) -> Option<&Vec<String>> {
        (1..=path.len())
            .rev()
            .find_map(|length| self.files.get_key_value(&path[..length]))
            .map(|(module, _)| module)
    }
}

/// The path of a file's module; `None` for what is not of this crate, and for the crate's root.
fn module_of(file: &SourceFile, source: &str) -> Option<Vec<String>> {
    let path = file.path.strip_prefix(source)?.strip_prefix('/')?;
    let path = path.strip_suffix(".rs")?;
    let path = path.strip_suffix("/mod").unwrap_or(path);
    let is_root = ["lib", "main"].contains(&path) || path.starts_with("bin/");
    (!is_root).then(|| path.split('/').map(str::to_owned).collect())
}

fn imports(file: &SourceFile, module: &[String]) -> Vec<Import> {
    let lines: Vec<&str> = file.text.lines().map(code_of).collect();
    let code = lines.join("\n");
    // In there, `super` is this file.
    let tests = code.find("\nmod tests {").unwrap_or(code.len());
    let mut starts = vec![
        ("crate", Vec::new()),
        ("super", module[..module.len() - 1].to_vec()),
        ("self", module.to_vec()),
    ];
    let children = lines.iter().filter_map(|line| declared_module(line));
    starts.extend(children.map(|child| (child, [module, &[child.to_owned()]].concat())));
    let mut found = Vec::new();
    for (word, prefix) in starts {
        for (start, _) in code.match_indices(&format!("{word}::")) {
            let begins = !code[..start].ends_with(|letter| is_word(letter) || letter == ':');
            // A visibility imports nothing.
            let is_visibility = code[..start].ends_with("pub(in ");
            if !begins || is_visibility || (word != "crate" && start > tests) {
                continue;
            }
            let line = code[..start].matches('\n').count() + 1;
            let mut paths = Vec::new();
            expand(&code[start + word.len() + 2..], &prefix, &mut paths);
            let paths = paths.into_iter().filter(|path| !path.is_empty());
            found.extend(paths.map(|path| Import { line, path }));
        }
    }
    found.sort_by_key(|import| import.line);
    found
}

/// The child whose file a line declares.
fn declared_module(line: &str) -> Option<&str> {
    let (before, name) = line.trim().split_once("mod ")?;
    let declares = before.is_empty() || before.starts_with("pub");
    name.strip_suffix(';').filter(|_| declares)
}

/// Adds every path that begins with `prefix` and goes on with `text`; returns what is behind them.
fn expand<'a>(text: &'a str, prefix: &[String], paths: &mut Vec<Vec<String>>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest, prefix, paths).trim_start();
            rest = rest.strip_prefix(',').unwrap_or(rest).trim_start();
            if let Some(behind) = rest.strip_prefix('}') {
                return behind;
            }
            if rest.is_empty() {
                return rest;
            }
        }
    }
    let end = text.find(|letter| !is_word(letter)).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let mut path = prefix.to_vec();
    match name {
        "" | "self" => {}
        "super" => drop(path.pop()),
        name => path.push(name.to_owned()),
    }
    match rest.strip_prefix("::") {
        Some(rest) => expand(rest, &path, paths),
        None => {
            paths.push(path);
            // Behind `*` or a new name.
            let end = rest.find([',', '}', ';']).unwrap_or(rest.len());
            &rest[end..]
        }
    }
}
