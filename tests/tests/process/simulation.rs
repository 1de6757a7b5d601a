//! The faults of the simulation itself. If they did nothing, every search would pass.

use pubsub_tests::simulation::{self, Command, DiskCommand, Failure, FileCall, Link};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

const OWN_MACHINE: u16 = 0;
const HOUR: Duration = Duration::from_secs(3_600);

/// Calls `test` with a new volume of the test's own machine.
fn simulated(test: impl FnOnce(&Path)) {
    if !simulation::is_active() {
        return eprintln!("skipped outside the simulation");
    }
    let volume = tempfile::tempdir().unwrap();
    simulation::disk(OWN_MACHINE, DiskCommand::Mount(volume.path().to_owned()));
    simulation::disk(OWN_MACHINE, DiskCommand::FreeBytes(None));
    test(volume.path());
}

/// Returns every content that a durable file of two sectors has after `change` and a power loss.
fn outcomes(volume: &Path, change: impl Fn(&Path, &File)) -> BTreeSet<String> {
    let path = volume.join("file");
    let attempt = |_| {
        std::fs::write(&path, [b'o'; 1_024]).unwrap();
        simulation::disk(OWN_MACHINE, DiskCommand::SyncAll);
        change(&path, &File::options().write(true).open(&path).unwrap());

        simulation::send(&Command::LosePower(OWN_MACHINE));
        let sectors = |bytes: Vec<u8>| bytes.into_iter().step_by(512).map(char::from).collect();
        std::fs::read(&path).map_or("missing".to_owned(), sectors)
    };
    (0..300).map(attempt).collect()
}

fn set(texts: &[&str]) -> BTreeSet<String> {
    texts.iter().map(ToString::to_string).collect()
}

#[test]
fn a_power_loss_tears_a_write_unless_it_was_synced() {
    simulated(|volume| {
        let unsynced = outcomes(volume, |_, mut file| {
            file.write_all(&[b'n'; 1_024]).unwrap()
        });
        assert_eq!(unsynced, set(&["oo", "on", "no", "nn"]));

        let synced = outcomes(volume, |_, file| {
            file.write_all_at(&[b'n'; 1_024], 0).unwrap();
            file.sync_data().unwrap();
        });
        assert_eq!(synced, set(&["nn"]));

        let truncated = outcomes(volume, |_, file| file.set_len(512).unwrap());
        assert_eq!(truncated, set(&["oo", "o"]));
    });
}

#[test]
fn a_power_loss_undoes_a_change_to_a_directory_unless_it_was_synced() {
    simulated(|volume| {
        let deleted = outcomes(volume, |path, _| std::fs::remove_file(path).unwrap());
        assert_eq!(deleted, set(&["oo", "missing"]));

        let replace = |path: &Path, _: &File| {
            std::fs::write(volume.join("new"), "n").unwrap();
            std::fs::rename(volume.join("new"), path).unwrap();
        };
        assert_eq!(outcomes(volume, replace), set(&["oo", "", "n"]));

        let synced = outcomes(volume, |path, file| {
            replace(path, file);
            File::open(volume).unwrap().sync_all().unwrap();
        });
        assert_eq!(synced, set(&["", "n"]));
    });
}

#[test]
fn a_disk_fills_and_a_deletion_frees_it() {
    simulated(|volume| {
        simulation::disk(OWN_MACHINE, DiskCommand::FreeBytes(Some(100)));
        std::fs::write(volume.join("first"), [0; 60]).unwrap();
        let second = || std::fs::write(volume.join("second"), [0; 60]);
        assert_eq!(second().unwrap_err().kind(), ErrorKind::StorageFull);

        std::fs::remove_file(volume.join("first")).unwrap();
        second().unwrap();
    });
}

#[test]
fn exactly_the_chosen_calls_fail() {
    simulated(|volume| {
        let file = File::create(volume.join("file")).unwrap();
        let failure = Failure {
            call: FileCall::Sync,
            skip: 1,
            count: 2,
        };
        simulation::disk(OWN_MACHINE, DiskCommand::Fail(Some(failure)));
        assert_eq!(
            [(); 4].map(|()| file.sync_all().is_ok()),
            [true, false, false, true]
        );
    });
}

#[test]
fn a_dropped_packet_holds_up_its_connection_until_the_link_heals() {
    simulated(|_| {
        let link = Link {
            drops_from_bytes: Some(3),
            ..Link::default()
        };
        simulation::send(&Command::Link(OWN_MACHINE, OWN_MACHINE, link));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.set_read_timeout(Some(HOUR / 60)).unwrap();
        for packet in ["a", "large", "z"] {
            client.write_all(packet.as_bytes()).unwrap();
        }
        drop(client);

        let mut received = Vec::new();
        server.read_to_end(&mut received).unwrap_err();
        assert_eq!(received, b"a");

        simulation::send(&Command::Link(OWN_MACHINE, OWN_MACHINE, Link::default()));
        server.read_to_end(&mut received).unwrap();
        assert_eq!(received, b"alargez");
    });
}

#[test]
fn a_clock_jump_moves_only_the_wall_clock() {
    simulated(|_| {
        let (wall, steady) = (SystemTime::now(), Instant::now());
        simulation::send(&Command::ClockOffset(OWN_MACHINE, 3_600_000));
        assert_eq!(
            (wall.elapsed().unwrap(), steady.elapsed()),
            (HOUR, Duration::ZERO)
        );
    });
}
