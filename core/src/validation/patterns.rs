//! Finds out what a regular expression costs. If the library's automaton outgrows its cache, it
//! follows every possible match at once, and each of them takes a step for each byte.

use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::look::Look;
use regex_automata::util::primitives::StateID;
use regex_syntax::hir::{Hir, HirKind};
use std::collections::BTreeSet;

/// The steps that exploring may take for all patterns of a schema.
const EXPLORING_STEPS_MAX: usize = 10_000_000;
/// The maximum size of the automata of a schema's patterns, in bytes.
pub(super) const AUTOMATA_BYTES_MAX: usize = 8 << 20;
pub(super) const ADVICE: &str =
    "patterns cannot have lookaround, backreferences or very large repetitions";

/// Measures the patterns of one schema.
#[derive(Default)]
pub(super) struct Patterns {
    /// The size of their automata so far.
    pub(super) bytes: usize,
    explored_steps: usize,
}

impl Patterns {
    /// Returns how many matches of a pattern can be active at one byte.
    ///
    /// # Errors
    /// Returns what is wrong with the pattern, as the end of a sentence about it.
    pub(super) fn width(&mut self, pattern: &str) -> Result<usize, String> {
        let translated = jsonschema_regex::to_standard_regex(pattern);
        let translated = translated.map_err(|_| format!("is invalid; {ADVICE}"))?;
        let syntax = regex_syntax::parse(&translated).map_err(|error| match error {
            regex_syntax::Error::Parse(error) => format!("is invalid: {}", error.kind()),
            _ => format!("is invalid; {ADVICE}"),
        })?;

        let config = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(AUTOMATA_BYTES_MAX.saturating_sub(self.bytes)));
        let mut compiler = thompson::Compiler::new();
        let Ok(automaton) = compiler.configure(config).build_from_hir(&syntax) else {
            return Err("is too large: shorten its repetitions, or use maxLength".to_owned());
        };
        self.bytes += automaton.memory_usage();

        let explored = self.explore(&automaton).unwrap_or(usize::MAX);
        Ok(explored.min(positions(&syntax)))
    }

    /// Returns the size of the largest set of states that any text can reach, unless there are too
    /// many sets.
    fn explore(&mut self, automaton: &NFA) -> Option<usize> {
        let classes = automaton.byte_classes().representatives(..);
        let bytes = Vec::from_iter(classes.filter_map(|it| it.as_u8()));
        let first = self.reachable(automaton, vec![automaton.start_unanchored()], true);
        let mut known = BTreeSet::from([first.clone()]);

        let mut unexplored = vec![first];
        while let Some(states) = unexplored.pop() {
            for byte in &bytes {
                self.explored_steps += states.len();
                if self.explored_steps > EXPLORING_STEPS_MAX {
                    return None;
                }
                let moved = states.iter().filter_map(|id| match automaton.state(*id) {
                    State::ByteRange { trans } => trans.matches_byte(*byte).then_some(trans.next),
                    State::Sparse(transitions) => transitions.matches_byte(*byte),
                    State::Dense(transitions) => transitions.matches_byte(*byte),
                    _ => None,
                });
                let next = self.reachable(automaton, moved.collect(), false);
                if known.insert(next.clone()) {
                    unexplored.push(next);
                }
            }
        }
        known.iter().map(Vec::len).max()
    }

    /// Returns `states`, and those that they lead to without a byte.
    fn reachable(
        &mut self,
        automaton: &NFA,
        mut states: Vec<StateID>,
        is_at_start: bool,
    ) -> Vec<StateID> {
        let mut all = BTreeSet::new();
        while let Some(id) = states.pop() {
            // A step here takes several times as long as one in `explore`.
            self.explored_steps += 4;
            match automaton.state(id) {
                _ if !all.insert(id) => {}
                State::Look { look, .. } if *look == Look::Start && !is_at_start => {}
                State::Look { next, .. } | State::Capture { next, .. } => states.push(*next),
                State::Union { alternates } => states.extend(alternates),
                State::BinaryUnion { alt1, alt2 } => states.extend([alt1, alt2]),
                _ => {}
            }
        }
        all.into_iter().collect()
    }
}

/// Counts a pattern's characters, classes and assertions, with its repetitions written out.
fn positions(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => 1,
        HirKind::Literal(text) => text.0.len(),
        HirKind::Capture(group) => 1 + positions(&group.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(positions).fold(0, usize::saturating_add)
        }
        HirKind::Repetition(repeated) => {
            let copies = repeated.max.unwrap_or(repeated.min).max(1);
            positions(&repeated.sub).saturating_mul(copies as usize)
        }
    }
}
