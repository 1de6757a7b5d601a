//! Resolves the paths in a crate's files to its modules, and finds import cycles.

use crate::source::{Segments, Source};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of imports that are followed to resolve one path. Without this limit, a
/// self-referential import such as `use name::name;` would be followed forever.
const IMPORTS_MAX: u8 = 6;

/// The files of a crate by module path, excluding files that are compiled only for tests. The root
/// module has the empty path.
pub(crate) struct Modules(pub(crate) BTreeMap<Segments, Source>);

/// The item that a path refers to.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// A module of the same crate.
    Module(Segments),
    /// An item outside this crate. If the path began with an imported name, that name has been
    /// replaced with its full path.
    External(Segments),
}

impl Modules {
    /// Parses files, given by their path below `src/` and their text.
    pub(crate) fn parse<T: AsRef<str>>(files: impl IntoIterator<Item = (T, T)>) -> Self {
        let mut modules = BTreeMap::new();
        for (path, text) in files {
            let path = path.as_ref();
            let name = path.trim_end_matches(".rs").split('/').map(str::to_owned);
            let source =
                Source::parse(text.as_ref()).unwrap_or_else(|error| panic!("{path}: {error}"));
            modules.insert(
                if path == "lib.rs" {
                    Vec::new()
                } else {
                    name.collect()
                },
                source,
            );
        }
        let mut tests = Vec::new();
        for (name, source) in &modules {
            tests.extend(
                source
                    .test_modules
                    .iter()
                    .map(|test| [name, std::slice::from_ref(test)].concat()),
            );
        }
        modules.retain(|name, _| !tests.iter().any(|test| name.starts_with(test)));
        Self(modules)
    }

    /// Returns everything that a module refers to.
    pub(crate) fn targets(&self, module: &[String]) -> BTreeSet<Target> {
        let resolve = |path: &Segments| {
            self.resolve(module, module, path, IMPORTS_MAX)
                .unwrap_or_else(|| Target::External(path.clone()))
        };
        self.0[module].paths.iter().map(resolve).collect()
    }

    /// Resolves `path`, which appears in the module `user`, by looking it up in the module `scope`.
    /// Returns `None` if the path's first segment is not defined in `scope`.
    ///
    /// The lookup follows the imports of `user` and of its ancestors. A path such as `super::Name`
    /// therefore resolves to the module from which the parent imported `Name`. Imports of other
    /// modules are not followed, so an item that another module re-exports counts as part of that
    /// module.
    fn resolve(
        &self,
        user: &[String],
        scope: &[String],
        path: &[String],
        imports: u8,
    ) -> Option<Target> {
        let (first, rest) = path.split_first()?;
        let enter = |module: &[String]| {
            self.resolve(user, module, rest, imports)
                .or_else(|| Some(Target::Module(module.to_vec())))
        };
        let child = [scope, std::slice::from_ref(first)].concat();
        match first.as_str() {
            "crate" => return enter(&[]),
            "self" => return enter(scope),
            "super" => return enter(scope.split_last()?.1),
            _ if self.0.contains_key(&child) => return enter(&child),
            _ => {}
        }
        let source = self.0.get(scope).filter(|_| user.starts_with(scope))?;
        let imports = imports.checked_sub(1)?;
        if let Some(import) = source.imports.get(first) {
            let path = [import, rest].concat();
            return self
                .resolve(user, scope, &path, imports)
                .or(Some(Target::External(path)));
        }
        source
            .globs
            .iter()
            .find_map(|glob| match self.resolve(user, scope, glob, 0)? {
                Target::Module(module) if module != scope => {
                    self.resolve(user, &module, path, imports)
                }
                Target::Module(_) | Target::External(_) => None,
            })
    }

    /// Returns the imports that are part of a cycle. Imports between a module and its submodules
    /// are allowed.
    pub(crate) fn cycles(&self) -> Vec<String> {
        let mut edges = BTreeMap::new();
        for name in self.0.keys() {
            let used = self
                .targets(name)
                .into_iter()
                .filter_map(|target| match target {
                    Target::Module(used) if !used.starts_with(name) && !name.starts_with(&used) => {
                        Some(used)
                    }
                    Target::Module(_) | Target::External(_) => None,
                });
            edges.insert(name, used.collect::<Vec<_>>());
        }
        let reaches = |from: &Segments, to: &Segments| {
            let mut seen = BTreeSet::new();
            let mut pending = vec![from];
            while let Some(next) = pending.pop() {
                pending.extend(
                    edges
                        .get(next)
                        .into_iter()
                        .flatten()
                        .filter(|used| seen.insert(*used)),
                );
            }
            seen.contains(to)
        };
        let mut found = Vec::new();
        for (name, used) in &edges {
            let in_cycle = used.iter().filter(|used| reaches(used, name));
            found.extend(
                in_cycle.map(|used| format!("{} uses {}", name.join("::"), used.join("::"))),
            );
        }
        found
    }
}

#[test]
fn a_cycle_is_found_however_its_paths_are_written() {
    for text in [
        "use crate::b::B;",
        "pub use super::{b::{self as other}};",
        "fn f() { use crate::b::B; }",
        "fn f() { crate::b::run(); }",
        "fn f(_: Vec<super::b::B>) {}",
        "mod inline { fn f() { super::super::b::run(); } }",
        "fn f() { assert!(matches!(1, crate::b::ONE)); }",
        "macro_rules! m { () => { $crate::b::run() } }",
        "#[serde(with = \"crate::b\")] struct A;",
        "#[cfg(test)] mod tests {} use crate::b::B;",
        "use crate::Exported;",
        "use super::*; fn f(_: Exported) {}",
    ] {
        let root = "pub use b::B as Exported;";
        let files = [
            ("lib.rs", root),
            ("a.rs", text),
            ("b.rs", "use crate::a::A;"),
            ("c.rs", "use crate::a;"),
        ];
        assert_eq!(
            Modules::parse(files).cycles(),
            ["a uses b", "b uses a"],
            "{text}"
        );
    }
}

#[test]
fn tests_comments_and_variables_make_no_cycle() {
    for text in [
        "#[cfg(test)] mod tests { use crate::b::B; }",
        "/// See [`crate::b::B`].\nstruct A;",
        "use super::*; fn f(b: u8) -> u8 { b }",
        "mod inline { use super::b; }",
    ] {
        let files = [("lib.rs", ""), ("a.rs", text), ("b.rs", "use crate::a::A;")];
        assert_eq!(Modules::parse(files).cycles(), [""; 0], "{text}");
    }
}
