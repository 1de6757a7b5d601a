//! Replays a trace from `trace.c`, and builds the contents that a disk may have if the power fails
//! at any point in the trace.
//!
//! A write is durable once its file is synced, and a directory entry is durable once its directory
//! is synced. Until then, each page of a write and each change of a directory may survive or not,
//! in any combination. A rename is atomic.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

const PAGE_BYTES: usize = 4_096;

/// The content of each file by its path; `None` for a directory.
pub(super) type Image = BTreeMap<String, Option<Vec<u8>>>;

/// Which of the unsynced changes survive.
#[derive(Clone, Copy, Debug)]
pub(super) enum Survivors {
    None,
    /// All unsynced changes survive, as when the process is killed with `kill -9` but the machine
    /// keeps running.
    All,
    Seeded(u64),
}

/// A line of the trace.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Change(Change),
    Sync {
        path: String,
        node: Node,
    },
    /// A sync that failed. `caller` is the name of the thread that requested the sync, or
    /// `unchecked` if SQLite ignores the result of this sync.
    FailedSync {
        path: String,
        node: Node,
        caller: String,
    },
    /// A file system call that needed disk space. The value is `false` if the call failed because
    /// the disk was full.
    Allocate(bool),
    /// A line of text that the traced test workload added to the trace.
    Note(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    File(usize),
}

#[derive(Clone, Debug)]
pub(super) enum Change {
    Write {
        file: usize,
        at: usize,
        data: Bytes,
    },
    Hole {
        file: usize,
        at: usize,
        bytes: usize,
    },
    Truncate {
        file: usize,
        length: usize,
    },
    /// A creation, an unlink or a rename.
    Entry {
        removed: Option<String>,
        added: Option<(String, Node)>,
    },
}

impl Change {
    fn file(&self) -> Option<usize> {
        match self {
            Self::Write { file, .. } | Self::Hole { file, .. } | Self::Truncate { file, .. } => {
                Some(*file)
            }
            Self::Entry { .. } => None,
        }
    }
}

/// A directory's initial contents, and all operations that a process performed on it.
pub(super) struct Trace {
    names: BTreeMap<String, Node>,
    files: Vec<Vec<u8>>,
    pub(super) events: Vec<Event>,
    /// The events as text, for failure messages.
    pub(super) lines: Vec<String>,
}

impl Trace {
    pub(super) fn parse(before: &Image, mut text: Bytes) -> Self {
        let mut names = BTreeMap::from([(String::new(), Node::Directory)]);
        let mut files = Vec::new();
        for (path, content) in before {
            names.insert(
                path.clone(),
                content
                    .as_ref()
                    .map_or(Node::Directory, |_| Node::File(files.len())),
            );
            files.extend(content.clone());
        }
        let mut trace = Self {
            names: names.clone(),
            files,
            events: Vec::new(),
            lines: Vec::new(),
        };
        let mut open = HashMap::<String, (String, Node)>::new();
        while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8(text.split_to(end + 1)[..end].to_vec()).unwrap();
            let words: Vec<&str> = line.split(' ').collect();
            let number = |index: usize| words[index].parse::<usize>().unwrap();
            let target = words
                .get(1)
                .filter(|_| words[0] != "open")
                .and_then(|fd| open.get(*fd))
                .cloned();
            let file = || match target {
                Some((_, Node::File(file))) => file,
                _ => panic!("no open file in `{line}`"),
            };
            let mut entry = |removed: Option<&str>, added: Option<&str>, new: Option<Node>| {
                let node = removed.and_then(|path| names.remove(path)).or(new).unwrap();
                let added = added.map(|path| (path.to_owned(), node));
                names.extend(added.clone());
                Event::Change(Change::Entry {
                    removed: removed.map(str::to_owned),
                    added,
                })
            };
            let event = match words[0] {
                "open" => {
                    let path = words[2].to_owned();
                    let known = names.get(&path).copied();
                    let node = known.unwrap_or(Node::File(trace.files.len()));
                    open.insert(words[1].to_owned(), (path.clone(), node));
                    if known.is_some() {
                        continue;
                    }
                    trace.files.push(Vec::new());
                    names.insert(path.clone(), node);
                    Event::Change(Change::Entry {
                        removed: None,
                        added: Some((path, node)),
                    })
                }
                "mkdir" => entry(None, Some(words[1]), Some(Node::Directory)),
                "unlink" => entry(Some(words[1]), None, None),
                "rename" => entry(Some(words[1]), Some(words[2]), None),
                "write" => Event::Change(Change::Write {
                    file: file(),
                    at: number(2),
                    data: text.split_to(number(3)),
                }),
                "hole" => Event::Change(Change::Hole {
                    file: file(),
                    at: number(2),
                    bytes: number(3),
                }),
                "truncate" => Event::Change(Change::Truncate {
                    file: file(),
                    length: number(2),
                }),
                "sync" => target
                    .clone()
                    .map(|(path, node)| Event::Sync { path, node })
                    .unwrap(),
                "failed-sync" => {
                    let (path, node) = target.clone().unwrap();
                    Event::FailedSync {
                        path,
                        node,
                        caller: words[2].to_owned(),
                    }
                }
                "allocate" | "full" => Event::Allocate(words[0] == "allocate"),
                "note" => Event::Note(words[1..].join(" ")),
                _ => panic!("unknown event `{line}`"),
            };
            trace.events.push(event);
            trace.lines.push(
                target.map_or_else(|| line.clone(), |(path, _)| format!("{line} (./{path})")),
            );
        }
        trace
    }

    /// Returns what the disk holds if the power fails after the first `count` events.
    pub(super) fn image(&self, count: usize, survivors: Survivors) -> Image {
        let mut names = self.names.clone();
        let mut files = self.files.clone();
        let mut random = StdRng::seed_from_u64(if let Survivors::Seeded(seed) = survivors {
            seed
        } else {
            0
        });
        // Choose the probability that an unsynced change survives the power failure. `chances` has
        // one probability for each file, followed by one that applies to all directory changes.
        let chance = |_| match survivors {
            Survivors::None => 0.0,
            Survivors::All => 1.0,
            Survivors::Seeded(_) => [0.0, 0.5, 0.5, 0.9, 1.0][random.random_range(0..5)],
        };
        let chances: Vec<f64> = (0..=files.len()).map(chance).collect();
        for (change, is_durable) in self.changes(count) {
            let chance = if is_durable {
                1.0
            } else {
                chances[change.file().unwrap_or(files.len())]
            };
            let mut survives = || random.random_bool(chance);
            match change {
                Change::Write { file, at, data } => {
                    let mut at = *at;
                    let mut rest = &data[..];
                    while !rest.is_empty() {
                        let bytes = if is_durable {
                            rest.len()
                        } else {
                            PAGE_BYTES - at % PAGE_BYTES
                        };
                        let (page, after) = rest.split_at(bytes.min(rest.len()));
                        if survives() {
                            put(&mut files[*file], at, page);
                        }
                        at += page.len();
                        rest = after;
                    }
                }
                _ if !survives() => {}
                Change::Hole { file, at, bytes } => put(&mut files[*file], *at, &vec![0; *bytes]),
                Change::Truncate { file, length } => {
                    put(&mut files[*file], *length, &[]);
                    files[*file].truncate(*length);
                }
                Change::Entry { removed, added } => {
                    if let Some(path) = removed {
                        names.remove(path);
                    }
                    names.extend(added.clone());
                }
            }
        }
        let reachable = names
            .iter()
            .filter(|(path, _)| !path.is_empty() && names.contains_key(parent(path)));
        let content = |node: &Node| {
            if let Node::File(file) = node {
                Some(files[*file].clone())
            } else {
                None
            }
        };
        reachable
            .map(|(path, node)| (path.clone(), content(node)))
            .collect()
    }

    /// Returns the file and directory changes among the first `count` events. Each change is paired
    /// with whether it is durable after those `count` events.
    fn changes(&self, count: usize) -> impl Iterator<Item = (&Change, bool)> {
        // A write is durable if the first sync of its file after the write succeeded. A later sync
        // does not help, because Linux does not write the pages again after a failed sync. Iterate
        // backward, so that `files` holds the result of that first sync when the write is reached.
        // A directory change is durable after any later successful sync of the directory.
        let mut files = vec![false; self.files.len()];
        let mut directories = Vec::<&str>::new();
        let mut changes = Vec::new();
        for event in self.events[..count].iter().rev() {
            match event {
                Event::Sync {
                    node: Node::File(file),
                    ..
                } => files[*file] = true,
                Event::FailedSync {
                    node: Node::File(file),
                    ..
                } => files[*file] = false,
                Event::Sync { path, .. } if !directories.contains(&path.as_str()) => {
                    directories.push(path)
                }
                Event::Change(change @ Change::Entry { removed, added }) => {
                    let mut paths = removed.iter().chain(added.iter().map(|(path, _)| path));
                    changes.push((
                        change,
                        paths.all(|path| directories.contains(&parent(path))),
                    ));
                }
                Event::Change(change) => changes.push((change, files[change.file().unwrap()])),
                _ => {}
            }
        }
        changes.into_iter().rev()
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn put(file: &mut Vec<u8>, at: usize, data: &[u8]) {
    // Pad the file with zeros up to the end of the write. Use `extend_from_slice`, because it is
    // much faster than `resize` in a debug build.
    file.extend_from_slice(&vec![0; (at + data.len()).saturating_sub(file.len())]);
    file[at..at + data.len()].copy_from_slice(data);
}

pub(super) fn read_image(dir: &Path) -> Image {
    let mut image = Image::new();
    let mut unread = vec![dir.to_owned()];
    while let Some(next) = unread.pop() {
        for path in std::fs::read_dir(next)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            let name = path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned();
            if path.is_dir() {
                image.insert(name, None);
                unread.push(path);
            } else if !name.ends_with("-shm") {
                image.insert(name, Some(std::fs::read(path).unwrap()));
            }
        }
    }
    image
}

pub(super) fn write_image(image: &Image, dir: &Path) {
    for (path, content) in image {
        match content {
            Some(content) => std::fs::write(dir.join(path), content).unwrap(),
            None => std::fs::create_dir(dir.join(path)).unwrap(),
        }
    }
}
