//! Suggests the name that a client probably meant when it sends an unknown parameter or field.

/// The minimum Jaro-Winkler similarity at which a name counts as a possible typo of another.
const SIMILAR: f64 = 0.8;

/// Returns the error message for an unknown name, with the name that was probably meant.
pub(crate) fn not_known<'a>(
    what: &str,
    name: &str,
    known: impl Iterator<Item = &'a str> + Clone,
) -> String {
    if let Some(meant) = nearest(name, known.clone()) {
        return format!("no such {what}; did you mean {meant}?");
    }
    match known.collect::<Vec<_>>()[..] {
        [] => format!("remove this {what}: this request accepts none"),
        ref all => format!("no such {what}; use {}", all.join(", ")),
    }
}

/// Returns the known name that is most similar to `name`, if any is similar enough.
pub(crate) fn nearest<'a>(
    name: &str,
    known: impl Iterator<Item = &'a str> + Clone,
) -> Option<&'a str> {
    let given = name.to_ascii_lowercase().replace('-', "_");
    let holds =
        |known: &&str| given.len() > 2 && (known.contains(&given) || given.contains(*known));
    known.clone().find(holds).or_else(|| {
        let scored = known.map(|known| (strsim::jaro_winkler(&given, known), known));
        scored
            .filter(|(score, _)| *score >= SIMILAR)
            .max_by(|a, b| a.0.total_cmp(&b.0))
            .map(|(_, name)| name)
    })
}
