//! Finds the kinds of stored state in the brokers' source, and compares them with the list.

use super::assert_none;
use super::kinds::{Fate, KINDS};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The types that brokers store. Each field or variant is a kind of state.
const TYPES: &[(&str, &[&str])] = &[
    ("api/src/topic.rs", &["StoredConfig"]),
    ("core/src/control/image.rs", &["Image"]),
    ("core/src/control/image/entries.rs", &["PartitionEntry"]),
    ("core/src/control/image/topics.rs", &["TopicEntry"]),
    ("core/src/delay/records.rs", &["Entry", "Wait"]),
    ("core/src/group/coordinator/selectors.rs", &["Stored"]),
    ("core/src/group/kafka.rs", &["Annotation"]),
    ("core/src/group/queue/changes.rs", &["Changes"]),
    ("core/src/group/records.rs", &["Key", "Finished"]),
    ("core/src/group/redrive.rs", &["Ledger"]),
    (
        "core/src/group/work/settings.rs",
        &["Settings", "SettingsChange"],
    ),
];

/// Returns the names of all kinds, in the source as `edit` has changed it.
fn stored(edit: impl Fn(String) -> String) -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read = |path: &Path| edit(fs::read_to_string(path).unwrap());

    let mut all = BTreeSet::new();
    for (path, types) in TYPES {
        let file = syn::parse_file(&read(&root.join(path))).unwrap();
        for owner in *types {
            let members = file.items.iter().find_map(|item| members(item, owner));
            let members = members.unwrap_or_else(|| panic!("{path} does not define {owner}"));
            all.extend(members.iter().map(|name| format!("{owner}::{name}")));
        }
    }
    for path in files_without_tests(&root.join("broker/src")) {
        all.extend(tables(&read(&path)).map(|name| format!("table::{name}")));
    }
    all
}

/// Returns the fields or variants of an item, if it is the type `name`.
fn members<'a>(item: &'a syn::Item, name: &str) -> Option<Vec<&'a syn::Ident>> {
    match item {
        syn::Item::Struct(it) if it.ident == name => {
            Some(it.fields.iter().flat_map(|field| &field.ident).collect())
        }
        syn::Item::Enum(it) if it.ident == name => {
            Some(it.variants.iter().map(|variant| &variant.ident).collect())
        }
        _ => None,
    }
}

/// Returns the lasting tables that a file creates outside its tests.
fn tables(text: &str) -> impl Iterator<Item = &str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let statements = ["CREATE TABLE ", "CREATE VIRTUAL TABLE "].into_iter();
    statements
        .flat_map(move |statement| code.split(statement).skip(1))
        .filter_map(|rest| {
            let rest = rest.trim_start_matches("IF NOT EXISTS ");
            rest.split(['(', ' ', '\n']).next()
        })
}

fn files_without_tests(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            files.extend(files_without_tests(&path));
        } else if path.extension().is_some_and(|it| it == "rs" || it == "sql") {
            files.push(path);
        }
    }
    files
}

fn mismatches(stored: &BTreeSet<String>) -> Vec<String> {
    let names = KINDS.iter().flat_map(|kind| kind.names());
    let listed: BTreeSet<String> = names.map(|(of, name)| format!("{of}::{name}")).collect();

    let new = stored.difference(&listed);
    let gone = listed.difference(stored);
    new.map(|name| format!("{name} is not listed"))
        .chain(gone.map(|name| format!("{name} no longer exists")))
        .collect()
}

#[test]
fn every_kind_of_stored_state_is_copied_or_exempt_with_a_reason() {
    let mut complaints = mismatches(&stored(|text| text));
    for kind in KINDS {
        let reason = match kind.fate {
            Fate::Exempt(reason) => Some(reason),
            Fate::Copied(..) => kind.except.map(|(_, reason)| reason),
        };
        if reason.is_some_and(str::is_empty) {
            complaints.push(format!("{} has no reason", kind.names));
        }
    }
    assert_none(
        &complaints,
        "make backups and mirrors copy new state, and add it to copies/kinds.rs and \
         copies/fixture.rs; or say in copies/kinds.rs why users do not miss it",
    );
}

#[test]
fn a_new_field_variant_or_table_is_noticed() {
    let edited = stored(|text| {
        text.replace("struct TopicEntry {", "struct TopicEntry { colour: u8,")
            .replace("enum Key {", "enum Key { Bookmark(GroupId),")
            .replace("CREATE TABLE dropped(", "CREATE TABLE renamed(")
    });

    let expected = [
        "Key::Bookmark is not listed",
        "TopicEntry::colour is not listed",
        "table::renamed is not listed",
        "table::dropped no longer exists",
    ];
    let found = mismatches(&edited);
    for complaint in expected {
        assert!(found.iter().any(|it| it == complaint), "{found:?}");
    }
}
