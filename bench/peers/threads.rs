//! CPU time per thread. More cores do not speed up a single thread, so the busiest one bounds a
//! broker's throughput on any machine.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// The name and the CPU time in nanoseconds of each thread, by thread id.
#[derive(Debug, Default)]
pub(crate) struct Threads(BTreeMap<u32, (String, u64)>);

impl Threads {
    /// Reads the threads of these processes. A thread that exits meanwhile is left out.
    pub(crate) fn read(pids: &[u32]) -> Self {
        let directories = pids
            .iter()
            .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
        let thread = |entry: fs::DirEntry| {
            let id = entry.file_name().to_str()?.parse().ok()?;
            let name = fs::read_to_string(entry.path().join("comm")).ok()?;
            // `stat` counts only in hundredths of a second.
            let times = fs::read_to_string(entry.path().join("schedstat")).ok()?;
            let running_ns = times.split(' ').next()?.parse().ok()?;
            Some((id, (name.trim().to_owned(), running_ns)))
        };
        Self(directories.flatten().flatten().filter_map(thread).collect())
    }

    /// Returns, for each thread name, the nanoseconds per byte that the busiest thread of that name
    /// has used since `earlier`.
    pub(crate) fn busiest_since(&self, earlier: &Self, bytes: u64) -> BTreeMap<String, f64> {
        let mut busiest = BTreeMap::new();
        for (name, ns) in self.since(earlier) {
            let per_byte = ns as f64 / bytes.max(1) as f64;
            let most: &mut f64 = busiest.entry(name.clone()).or_default();
            *most = most.max(per_byte);
        }
        busiest
    }

    /// Returns the CPU time since `earlier` of all threads that have `part` in their name.
    pub(crate) fn total_since(&self, earlier: &Self, part: &str) -> Duration {
        let matching = self.since(earlier).filter(|(name, _)| name.contains(part));
        Duration::from_nanos(matching.map(|(_, ns)| ns).sum())
    }

    fn since(&self, earlier: &Self) -> impl Iterator<Item = (&String, u64)> {
        self.0.iter().map(move |(id, (name, ns))| {
            let earlier_ns = earlier.0.get(id).map_or(0, |(_, ns)| *ns);
            (name, ns.saturating_sub(earlier_ns))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threads(all: &[(u32, &str, u64)]) -> Threads {
        Threads(
            all.iter()
                .map(|&(id, name, ns)| (id, (name.to_owned(), ns)))
                .collect(),
        )
    }

    #[test]
    fn the_busiest_thread_of_each_name_counts_from_the_earlier_sample() {
        let earlier = threads(&[(1, "writer", 900), (2, "writer", 0)]);
        let later = threads(&[(1, "writer", 1_000), (2, "writer", 300), (3, "new", 50)]);
        let busiest = later.busiest_since(&earlier, 100);
        assert_eq!(
            busiest,
            [("writer".to_owned(), 3.0), ("new".to_owned(), 0.5)].into()
        );
    }
}
