//! Carries the trusted time over a restart, so that a new process also ignores a jump of the wall
//! clock. This relies on the steady clock, and so works only until the machine reboots.

use super::{CLOCK, Clock, STEP_LASTS_MS, WALL_OFFSET_MS, steady_ms, wall_ms};
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::PoisonError;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const FILE: &str = "clock";
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// Continues the time of the last process on this volume, if that ran here a few minutes ago.
pub(crate) fn resume(data_dir: &Path) {
    if let Ok(text) = std::fs::read_to_string(data_dir.join(FILE))
        && let Some(clock) = boot().and_then(|boot| decode(&text, &boot, steady_ms()))
    {
        *CLOCK.lock().unwrap_or_else(PoisonError::into_inner) = clock;
    }
}

/// Saves the time periodically, except during a jump: restarts must not put off accepting one.
pub(crate) async fn run(data_dir: PathBuf, cancel: CancellationToken) -> anyhow::Result<()> {
    let boot = boot();
    let save = async {
        loop {
            let text = boot.as_ref().and_then(|boot| {
                let mut clock = CLOCK.lock().unwrap_or_else(PoisonError::into_inner);
                let steady = steady_ms();
                let wall = clock.read(wall_ms(), steady);
                clock.step.is_none().then(|| encode(boot, wall, steady))
            });
            // No sync is needed, because the file is useless after a power loss.
            if let Some(text) = text
                && let Err(error) = tokio::fs::write(data_dir.join(FILE), text).await
            {
                tracing::debug!(%error, "the time was not saved");
            }
            tokio::time::sleep(SAVE_EVERY).await;
        }
    };
    cancel.run_until_cancelled(save).await;
    Ok(())
}

/// Identifies this boot of the machine. A clock that a test shifts counts as another machine's.
fn boot() -> Option<String> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{id} {}", *WALL_OFFSET_MS))
}

fn encode(boot: &str, wall: i64, steady: i64) -> String {
    let checksum = BASE64_STANDARD.encode(Sha256::digest(format!("{boot} {wall} {steady}")));
    format!("{wall} {steady} {checksum}\n")
}

fn decode(text: &str, boot: &str, steady_now: i64) -> Option<Clock> {
    let mut fields = text.split(' ');
    let wall = fields.next()?.parse().ok()?;
    let steady = fields.next()?.parse().ok()?;

    let is_recent = (0..STEP_LASTS_MS).contains(&steady_now.saturating_sub(steady));
    (is_recent && text == encode(boot, wall, steady)).then(|| Clock::new(wall, steady))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const WALL: i64 = 1_700_000_000_000;

    #[test]
    fn a_process_that_starts_during_a_jump_ignores_it_and_deletes_nothing() {
        let text = encode("boot", WALL, HOUR);
        let mut clock = decode(&text, "boot", HOUR + 10).expect("the file is recent");
        assert_eq!(clock.read(WALL + 2 * HOUR, HOUR + 10), WALL + 10);
        assert!(!clock.may_delete());

        assert_eq!(clock.read(WALL + 20, HOUR + 20), WALL + 20);
        assert!(clock.may_delete());
    }

    #[test]
    fn a_file_that_is_old_corrupt_or_from_another_boot_is_ignored() {
        let text = encode("boot", WALL, HOUR);
        assert!(decode(&text, "boot", HOUR + STEP_LASTS_MS).is_none());
        assert!(decode(&text, "another boot", HOUR).is_none());
        assert!(decode(&text.replacen('7', "6", 1), "boot", HOUR).is_none());
        assert!((0..text.len()).all(|end| decode(&text[..end], "boot", HOUR).is_none()));
    }
}
