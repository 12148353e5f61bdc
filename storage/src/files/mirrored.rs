//! Mirrored files. The small files that the rest of a data directory depends on are stored twice, so that damage to one
//! copy is harmless.

use super::{LogFiles, read_small, write_durably};
use crate::halt::Halt;

fn mirror_name(name: &str) -> String {
    format!("{name}.copy")
}

/// Replaces the file `name` and then its copy, each with [`write_durably`].
pub fn write_mirrored(files: &dyn LogFiles, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    write_durably(files, name, bytes)?;
    write_durably(files, &mirror_name(name), bytes)
}

/// Parses the file `name` with `read`, falling back to its copy if the file is damaged or missing. Returns `None` if
/// neither exists. If the two differ, the bad one is repaired.
pub fn read_mirrored<T>(
    files: &dyn LogFiles,
    name: &str,
    read: impl Fn(&[u8]) -> Result<T, Halt>,
) -> Result<Option<T>, Halt> {
    let look = |name: &str| {
        let bytes = read_small(files, name).map_err(Halt::disk_at(format!("read {name}")))?;
        bytes.map(|bytes| read(&bytes).map(|said| (bytes, said))).transpose()
    };
    let copy = mirror_name(name);
    let (wrong, bytes, said) = match (look(name), look(&copy)) {
        (Ok(None), Ok(None)) => return Ok(None),
        // A newer format is not damage. Do not fall back to the other file, which may be outdated.
        (Err(newer @ Halt::Newer { .. }), _) | (_, Err(newer @ Halt::Newer { .. })) => return Err(newer),
        (Ok(Some((bytes, said))), Ok(Some((other, _)))) if bytes == other => return Ok(Some(said)),
        (Ok(Some((bytes, said))), _) => (copy.as_str(), bytes, said),
        (found, Ok(Some((bytes, said)))) => {
            let why = found.err().map_or("the file is missing".to_owned(), |halt| halt.to_string());
            tracing::warn!(name, why, "file is damaged or missing: restoring it from its mirror copy");
            (name, bytes, said)
        }
        (Err(halt), _) | (_, Err(halt)) => return Err(halt),
    };
    write_durably(files, wrong, &bytes).map_err(Halt::disk_at(format!("write {wrong}")))?;
    Ok(Some(said))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::SimulatedFiles;

    fn read(files: &SimulatedFiles) -> Result<Option<String>, Halt> {
        let whole = |bytes: &[u8]| match bytes.strip_prefix(b"whole ") {
            Some(b"newer") => Err(Halt::newer("it", 2, 1)),
            Some(rest) => Ok(String::from_utf8_lossy(rest).into_owned()),
            None => Err(Halt::corrupt("it")),
        };
        read_mirrored(files, "it", whole)
    }

    #[test]
    fn either_copy_repairs_the_other() {
        let files = SimulatedFiles::new();
        assert_eq!(read(&files).unwrap(), None);
        write_durably(&files, "it", b"whole 1").unwrap();
        let known = || assert_eq!(read(&files).unwrap().as_deref(), Some("1"));
        known();
        files.remove("it").unwrap();
        known();
        for name in ["it", "it.copy", "it"] {
            files.damage(name, 0, 1);
            known();
        }
        write_mirrored(&files, "it", b"whole 2").unwrap();
        write_durably(&files, "it.copy", b"whole 1").unwrap();
        assert_eq!(read(&files).unwrap().as_deref(), Some("2"), "a crash between the two");
        files.damage("it", 0, 1);
        files.damage("it.copy", 0, 1);
        assert!(matches!(read(&files), Err(Halt::Corrupt { .. })));
        write_mirrored(&files, "it", b"whole 3").unwrap();
        write_durably(&files, "it", b"whole newer").unwrap();
        assert!(matches!(read(&files), Err(Halt::Newer { .. })));
    }
}
