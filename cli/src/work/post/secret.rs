//! Reads a setting that must stay off the command line, from a file or an environment variable.

use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 64 << 10;

/// Reads `file`, which the command-line option `option` named, or else the environment variable.
/// Returns the name of the option or variable that was used, and the text. Returns `None` if
/// neither is set.
///
/// # Errors
/// Returns a message for the user. It omits the file name, because the user may have passed a
/// secret as the file name by mistake.
pub(super) fn read(
    file: Option<&Path>,
    option: &'static str,
    variable: &'static str,
) -> Result<Option<(&'static str, String)>, String> {
    let Some(file) = file else {
        let text = std::env::var_os(variable);
        return Ok(text.map(|text| (variable, text.to_string_lossy().into_owned())));
    };

    let mut limited = std::fs::File::open(file)
        .map_err(|error| unreadable(option, &error))?
        .take(FILE_BYTES_MAX + 1);
    let text = pubsub_client::text::read_all(&mut limited);

    if limited.limit() == 0 {
        return Err(format!(
            "the file that {option} names is larger than {FILE_BYTES_MAX} bytes"
        ));
    }
    let text = text.map_err(|error| unreadable(option, &error))?;
    Ok(Some((option, text)))
}

fn unreadable(option: &str, error: &std::io::Error) -> String {
    format!("can't read the file that {option} names: {error}")
}
