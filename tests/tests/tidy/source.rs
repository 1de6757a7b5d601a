//! Parses one Rust file into the facts that the checks need. Code under `#[cfg(test)]` is left out.

use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use syn::visit::{self, Visit};
use syn::{Attribute, UseTree};

/// The segments of a path.
pub(crate) type Segments = Vec<String>;

pub(crate) fn segments(path: &str) -> Segments {
    path.split("::").map(str::to_owned).collect()
}

#[derive(Default)]
pub(crate) struct Source {
    /// The paths in imports, code, macros and attributes. A glob ends with `*`.
    pub(crate) paths: BTreeSet<Segments>,
    /// The path that each imported name refers to.
    pub(crate) imports: BTreeMap<String, Segments>,
    /// The modules that are glob-imported.
    pub(crate) globs: Vec<Segments>,
    /// The names of the methods that are called.
    pub(crate) methods: BTreeSet<String>,
    /// The modules that are declared under `#[cfg(test)]`.
    pub(crate) test_modules: Vec<String>,
}

impl Source {
    pub(crate) fn parse(text: &str) -> syn::Result<Self> {
        let mut collector = Collector {
            source: Self::default(),
            depth: 0,
        };
        collector.visit_file(&syn::parse_file(text)?);
        Ok(collector.source)
    }
}

struct Collector {
    source: Source,
    /// The number of inline modules around the current item.
    depth: usize,
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    let conditions = attributes
        .iter()
        .filter(|attribute| attribute.path().is_ident("cfg"));
    conditions
        .filter_map(|attribute| attribute.meta.require_list().ok())
        .any(|list| {
            let condition = list.tokens.to_string().replace(' ', "");
            condition == "test" || condition.starts_with("all(test,")
        })
}

fn attributes(item: &syn::Item) -> &[Attribute] {
    match item {
        syn::Item::Const(item) => &item.attrs,
        syn::Item::Enum(item) => &item.attrs,
        syn::Item::Fn(item) => &item.attrs,
        syn::Item::Impl(item) => &item.attrs,
        syn::Item::Macro(item) => &item.attrs,
        syn::Item::Mod(item) => &item.attrs,
        syn::Item::Static(item) => &item.attrs,
        syn::Item::Struct(item) => &item.attrs,
        syn::Item::Trait(item) => &item.attrs,
        syn::Item::Type(item) => &item.attrs,
        syn::Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

impl Collector {
    /// Makes a path relative to the module of the whole file. Inside an inline module, the leading
    /// `super` segments may refer to a module in the same file. Such segments are replaced with
    /// `self`.
    fn relative_to_file(&self, mut path: Segments) -> Segments {
        let inside = path
            .iter()
            .take(self.depth)
            .take_while(|segment| *segment == "super")
            .count();
        if inside > 0 {
            path.splice(..inside, ["self".to_owned()]);
        }
        path
    }

    fn add(&mut self, path: Segments) {
        // Ignore a path that is a single lowercase name. It is usually a variable, which may have
        // the same name as a module.
        if path.len() > 1
            || path
                .first()
                .is_some_and(|name| name.starts_with(char::is_uppercase))
        {
            self.source.paths.insert(self.relative_to_file(path));
        }
    }

    fn import(&mut self, mut path: Segments, tree: &UseTree) {
        let (name, alias) = match tree {
            UseTree::Path(inner) => {
                path.push(inner.ident.to_string());
                return self.import(path, &inner.tree);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|item| self.import(path.clone(), item));
            }
            UseTree::Glob(_) => {
                self.source.globs.push(self.relative_to_file(path.clone()));
                path.push("*".to_owned());
                return self.add(path);
            }
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
        };
        if name != "self" {
            path.push(name.to_string());
        }
        let path = self.relative_to_file(path);
        self.source.imports.insert(
            alias.unwrap_or_else(|| path.last().unwrap().clone()),
            path.clone(),
        );
        self.source.paths.insert(path);
    }
}

impl Visit<'_> for Collector {
    fn visit_item(&mut self, item: &syn::Item) {
        if !is_test_only(attributes(item)) {
            return visit::visit_item(self, item);
        }
        if let syn::Item::Mod(module) = item {
            self.source.test_modules.push(module.ident.to_string());
        }
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        if !is_test_only(&item.attrs) {
            visit::visit_impl_item_fn(self, item);
        }
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.depth += 1;
        visit::visit_item_mod(self, module);
        self.depth -= 1;
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.import(Vec::new(), &item.tree);
    }

    /// Skips restricted visibilities, because the path in `pub(in path)` is not a dependency.
    fn visit_vis_restricted(&mut self, _: &syn::VisRestricted) {}

    fn visit_path(&mut self, path: &syn::Path) {
        self.add(
            path.segments
                .iter()
                .map(|segment| segment.ident.to_string())
                .collect(),
        );
        visit::visit_path(self, path);
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        self.source.methods.insert(call.method.to_string());
        visit::visit_expr_method_call(self, call);
    }

    /// Collects paths and method calls from the arguments of macros and attributes. Those arguments
    /// have no fixed syntax, so their tokens are searched for the patterns `name::name` and
    /// `.name(…)`.
    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        let mut path = Segments::new();
        let mut punctuation = String::new();
        let mut after_dot = false;
        for token in tokens.clone() {
            match token {
                TokenTree::Punct(mark) => {
                    punctuation.push(mark.as_char());
                    continue;
                }
                TokenTree::Ident(name) => {
                    if punctuation != "::" {
                        self.add(std::mem::take(&mut path));
                    }
                    after_dot = punctuation.ends_with('.');
                    path.push(name.to_string());
                }
                TokenTree::Group(group) => {
                    if after_dot && punctuation.is_empty() {
                        self.source.methods.extend(path.last().cloned());
                    }
                    self.add(std::mem::take(&mut path));
                    self.visit_token_stream(&group.stream());
                }
                // A string literal may contain a path, as in `#[serde(with = "crate::name")]`.
                TokenTree::Literal(literal) => {
                    let text = literal.to_string();
                    if text.starts_with("\"crate::") || text.starts_with("\"super::") {
                        self.add(segments(text.trim_matches('"')));
                    }
                }
            }
            punctuation.clear();
        }
        self.add(path);
    }
}

#[test]
fn test_items_are_skipped_and_what_follows_them_is_not() {
    let text = "\
#[cfg(test)]
mod tests;
struct A;
impl A {
    #[cfg(test)]
    fn for_tests() {
        skipped::call();
    }
    #[cfg(not(test))]
    fn real() {}
}
/// Fixtures.
#[cfg(test)]
mod fixtures {
    const TEXT: &str = \"}\";
}
fn last() { kept::call(); }
";
    let source = Source::parse(text).unwrap();
    assert!(source.paths.contains(&segments("kept::call")));
    assert!(!source.paths.contains(&segments("skipped::call")));
    assert_eq!(source.test_modules, ["tests", "fixtures"]);
}
