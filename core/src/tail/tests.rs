use super::*;
use crate::filter::parse_condition;
use crate::record::ValueKind;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const KEYS: [Option<&str>; 5] = [None, Some("a"), Some("a/1"), Some("a/2"), Some("b")];
const HEADERS: [&str; 2] = ["", r#"{"kind":"x"}"#];
const PARTITIONS: u32 = 3;

fn entry(partition: u32, offset: Offset, key: Option<&str>, headers: &str) -> Arc<Entry> {
    let record = Record {
        offset,
        timestamp_ms: offset.cast_signed(),
        key: key.map(str::as_bytes),
        headers: headers.as_bytes(),
        kind: ValueKind::None,
        value: b"",
    };
    Arc::new(Entry::new(partition, &record, b"{}", 2))
}

fn keyed(key: &str) -> Arc<Filter> {
    let mut filter = Filter::default();
    filter.keys.insert(key.to_owned());
    Arc::new(filter)
}

#[test]
fn a_record_wakes_only_its_subscribers_and_moves_the_others_along() {
    let mut tail = Tail::new([(0, 5)]);
    let [_, b] = ["a", "b"].map(|key| tail.subscribe(&[(0, 5)], keyed(key), key).unwrap());

    assert_eq!(tail.append(0, 0, &[entry(0, 5, Some("a"), "")], 6), ["a"]);
    let woken = tail.append(0, 0, &[entry(0, 6, Some("a"), "")], 7);
    assert!(woken.is_empty(), "it has not taken the first record yet");

    tail.evict(KEEP_MS, usize::MAX);
    assert_eq!(tail.bytes(), 0);
    assert_eq!(tail.take(b, &mut Vec::new(), |_| true), Ok(false));
    assert_eq!(Vec::from_iter(tail.progress(b)), [(0, 7..7)]);
}

#[test]
fn a_deleted_record_is_not_delivered() {
    let mut tail = Tail::new([(0, 0)]);
    let entries = [0, 1].map(|offset| entry(0, offset, Some("a"), ""));
    tail.append(0, 0, &entries, 2);
    tail.delete_below(0, 1);

    assert_eq!(tail.subscribe(&[(0, 0)], keyed("a"), ()), Err(Behind));
    let id = tail.subscribe(&[(0, 1)], keyed("a"), ()).unwrap();
    let mut taken = Vec::new();
    assert_eq!(tail.take(id, &mut taken, |_| true), Ok(false));
    assert_eq!(Vec::from_iter(taken.iter().map(|it| it.offset)), [1]);
}

#[test]
fn partitions_are_merged_by_time() {
    let mut tail = Tail::new([(0, 0), (1, 0)]);
    tail.append(0, 0, &[2, 3, 6].map(|at| entry(0, at, Some("a"), "")), 7);
    tail.append(0, 1, &[1, 4, 5].map(|at| entry(1, at, Some("a"), "")), 7);

    let id = tail.subscribe(&[(0, 0), (1, 0)], keyed("a"), ()).unwrap();
    let mut taken = Vec::new();
    assert_eq!(tail.take(id, &mut taken, |_| true), Ok(false));
    assert!(taken.iter().map(|it| it.timestamp_ms).eq(1..=6));
}

/// A stream, which takes records only after it was woken, and reads the log when it is behind.
struct Reader {
    filter: Arc<Filter>,
    start: Vec<Offset>,
    next: Vec<Offset>,
    received: Vec<Vec<Offset>>,
    id: Option<SubscriberId>,
    is_woken: bool,
}

impl Reader {
    fn positions(&self) -> Vec<(u32, Offset)> {
        (0..).zip(self.next.iter().copied()).collect()
    }

    fn receive(&mut self, entry: &Entry) {
        let partition = entry.partition as usize;
        if entry.offset >= self.next[partition] {
            self.received[partition].push(entry.offset);
            self.next[partition] = entry.offset + 1;
        }
    }
}

struct World {
    rng: StdRng,
    /// Each partition's offsets, of which some hold no record.
    log: Vec<Vec<Option<Arc<Entry>>>>,
    tail: Tail<usize>,
    readers: Vec<Reader>,
}

impl World {
    fn records(&self, partition: u32, offsets: Range<Offset>) -> Vec<Arc<Entry>> {
        let log = &self.log[partition as usize];
        let slots = offsets.filter_map(|offset| log.get(usize::try_from(offset).unwrap()));
        slots.flatten().cloned().collect()
    }

    fn log_end(&self, partition: u32) -> Offset {
        self.log[partition as usize].len() as Offset
    }

    fn publish(&mut self, partition: u32) {
        let key = KEYS[self.rng.random_range(0..KEYS.len())];
        let headers = HEADERS[self.rng.random_range(0..HEADERS.len())];
        let record = entry(partition, self.log_end(partition), key, headers);

        let is_gap = self.rng.random_bool(0.1);
        self.log[partition as usize].push((!is_gap).then_some(record));
    }

    fn follow(&mut self, partition: u32, count: Offset) {
        let (_, from) = self.tail.ends().nth(partition as usize).unwrap();
        let end = self.log_end(partition).min(from.saturating_add(count));

        let entries = self.records(partition, from..end);
        for reader in self.tail.append(0, partition, &entries, end) {
            self.readers[reader].is_woken = true;
        }
    }

    fn add_reader(&mut self) {
        let mut filter = Filter::default();
        for key in ["a", "a/1", "b"] {
            let is_chosen = self.rng.random_bool(0.3);
            filter.keys.extend(is_chosen.then(|| key.to_owned()));
        }
        if self.rng.random_bool(0.3) {
            filter.key_prefixes.insert("a/".to_owned());
        }
        if self.rng.random_bool(0.3) {
            filter.conditions = vec![parse_condition("header:kind=x").unwrap()];
        }

        let ends = Vec::from_iter((0..PARTITIONS).map(|partition| self.log_end(partition)));
        let start = Vec::from_iter(ends.iter().map(|end| self.rng.random_range(0..=*end)));
        self.readers.push(Reader {
            filter: Arc::new(filter),
            next: start.clone(),
            start,
            received: vec![Vec::new(); PARTITIONS as usize],
            id: None,
            is_woken: false,
        });
    }

    fn subscribe(&mut self, index: usize) {
        for (partition, offsets) in self.tail.missing(&self.readers[index].positions()) {
            let entries = self.records(partition, offsets.clone());
            if self.rng.random_bool(0.5) {
                self.tail.prepend(0, partition, &entries, offsets);
                continue;
            }

            let reader = &mut self.readers[index];
            for entry in entries {
                if entry.matches(&reader.filter) {
                    reader.receive(&entry);
                }
            }
            reader.next[partition as usize] = offsets.end;
        }

        let reader = &mut self.readers[index];
        let filter = Arc::clone(&reader.filter);
        reader.id = self.tail.subscribe(&reader.positions(), filter, index).ok();
        reader.is_woken = true;
    }

    fn run_reader(&mut self, index: usize, mut room: usize) {
        let reader = &mut self.readers[index];
        let Some(id) = reader.id else {
            return self.subscribe(index);
        };

        if reader.is_woken {
            let mut taken = Vec::new();
            let result = self.tail.take(id, &mut taken, |_| {
                room = room.saturating_sub(1);
                room > 0
            });
            taken.iter().for_each(|entry| reader.receive(entry));
            reader.is_woken = result == Ok(true);

            if result.is_err() {
                reader.id = None;
                return self.tail.unsubscribe(id);
            }
        }

        for (partition, left) in self.tail.progress(id) {
            let next = &mut reader.next[partition as usize];
            *next = left.start.max(*next);
        }
    }

    fn step(&mut self) {
        let partition = self.rng.random_range(0..PARTITIONS);
        let reader = self.rng.random_range(0..self.readers.len());
        let amount = self.rng.random_range(0..6_usize);

        match self.rng.random_range(0..100) {
            0..35 => self.publish(partition),
            35..55 => self.follow(partition, amount as Offset),
            55..88 => self.run_reader(reader, amount),
            88..95 => self.tail.evict(0, amount * 4 * ENTRY_BYTES),
            95..98 => self.add_reader(),
            _ => {
                let end = self.log_end(partition).saturating_sub(amount as Offset);
                self.tail.restart(partition, end);
            }
        }
    }
}

/// Checks invariant F1.
#[test]
fn every_subscriber_receives_its_records_once_and_in_order() {
    for seed in 0..300 {
        let mut world = World {
            rng: StdRng::seed_from_u64(seed),
            log: vec![Vec::new(); PARTITIONS as usize],
            tail: Tail::new((0..PARTITIONS).map(|partition| (partition, 0))),
            readers: Vec::new(),
        };
        world.add_reader();
        (0..400).for_each(|_| world.step());

        (0..PARTITIONS).for_each(|partition| world.follow(partition, Offset::MAX));
        for index in 0..world.readers.len() {
            (0..3).for_each(|_| world.run_reader(index, usize::MAX));
        }

        for reader in &world.readers {
            for (partition, (start, received)) in
                (0..).zip(reader.start.iter().zip(&reader.received))
            {
                let mut expected = world.records(partition, *start..world.log_end(partition));
                expected
                    .retain(|entry| reader.filter.matches(entry.key.as_deref(), &entry.headers));

                let expected = Vec::from_iter(expected.iter().map(|entry| entry.offset));
                assert_eq!(*received, expected, "seed {seed}, partition {partition}");
            }
        }

        world.tail.evict(KEEP_MS, usize::MAX);
        assert_eq!(world.tail.bytes(), 0, "seed {seed}");
    }
}

#[test]
fn a_header_is_serialized_once_for_all_subscribers() {
    let entry = entry(0, 0, None, r#"{"list": [1, 2]}"#);
    let mut filter = Filter::default();
    filter.conditions = vec![parse_condition("header:list=[1,2]").unwrap()];

    assert!(entry.matches(&filter));
    assert_eq!(entry.parsed_headers.get().unwrap()["list"], "[1,2]");
}
