//! The objects of a backup: manifest, list of packs, outline and pack; and the names of backups.

use millrace_backup::fuzz::{BareBackup, name_again, read, sample};

use crate::input::{Input, put_chunk, put_text};

/// The first byte says which objects the input has; the others are those of a sound backup. So most
/// inputs get past the manifest.
pub(crate) fn check(bytes: &[u8]) {
    static SOUND: std::sync::LazyLock<BareBackup> = std::sync::LazyLock::new(sample);
    let mut input = Input::new(bytes);
    let (replaced, mut backup) = (input.byte(), SOUND.clone());
    for (bit, object) in objects(&mut backup).into_iter().enumerate() {
        if replaced & (1 << bit) != 0 {
            *object = input.chunk().to_vec();
        }
    }
    let is_sound = read(&backup);
    assert!(is_sound || replaced & ALL != 0, "a sound backup is refused");
    let is_altered = replaced & ALL == PACK && backup.pack != SOUND.pack;
    assert!(!(is_sound && is_altered), "an altered pack is accepted");

    let text = input.text();
    if let Some(again) = name_again(&text) {
        assert_eq!(again, text, "a name has two spellings");
        let is_plain = |part: &str| !part.starts_with('.') && !part.contains('\\');
        assert!(text.split('/').count() == 2 && text.split('/').all(is_plain));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut backup = sample();
    let seed = |replaced: u8| {
        let mut input = vec![replaced];
        for (bit, object) in objects(&mut backup).into_iter().enumerate() {
            if replaced & (1 << bit) != 0 {
                put_chunk(&mut input, object);
            }
        }
        put_text(&mut input, "=2E.=2Fmain/20260301T040002.117Z");
        input
    };
    [0, 1, 2, 4, 6, PACK, ALL].map(seed).into()
}

const PACK: u8 = 8;
const ALL: u8 = 15;

const fn objects(backup: &mut BareBackup) -> [&mut Vec<u8>; 4] {
    let BareBackup {
        manifest,
        list,
        outline,
        pack,
    } = backup;
    [manifest, list, outline, pack]
}
