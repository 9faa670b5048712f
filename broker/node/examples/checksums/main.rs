//! Replays a data directory, and prints the checksum of each shard's state after each entry.
//!
//! `cargo xtask released --record` builds this example in the sources of a released version, so
//! that the checksums of recorded data are that version's. Opening a directory changes it: use a
//! copy.

mod replay;

use std::path::Path;

fn main() -> replay::Result<()> {
    let path = std::env::args_os().nth(1);
    let path = path.ok_or("usage: checksums DATA_DIR [--without-checkpoints]")?;
    let ignores_checkpoints = std::env::args_os().any(|it| it == "--without-checkpoints");
    for mut log in replay::read(Path::new(&path))? {
        log.checkpoint.take_if(|_| ignores_checkpoints);
        log.replay(|entry, state| {
            println!("{}", log.line(entry, state));
            Ok(())
        })?;
    }
    Ok(())
}
