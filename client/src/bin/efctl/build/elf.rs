//! Extracts the part of an ELF executable that the kernel loads. Symbols, debug information and an appended job follow that part.

/// The byte offsets of fields in an ELF file's main header and in the headers of its loadable segments.
struct ElfLayout {
    word: usize,
    segments: usize,
    sections: usize,
    segment_size: usize,
    offset: usize,
    length: usize,
}

const ELF32: ElfLayout = ElfLayout { word: 4, segments: 28, sections: 32, segment_size: 42, offset: 4, length: 16 };
const ELF64: ElfLayout = ElfLayout { word: 8, segments: 32, sections: 40, segment_size: 54, offset: 8, length: 32 };

/// Truncates the file after its last ELF segment. Returns None if it is not a complete little-endian ELF file.
pub fn loaded(mut file: Vec<u8>) -> Option<Vec<u8>> {
    let layout = match file.get(..6)? {
        b"\x7fELF\x01\x01" => ELF32,
        b"\x7fELF\x02\x01" => ELF64,
        _ => return None,
    };
    let number = |at: usize, width: usize| {
        let bytes = file.get(at..at.checked_add(width)?)?;
        usize::try_from(bytes.iter().rev().fold(0u64, |number, byte| number << 8 | u64::from(*byte))).ok()
    };
    let first = number(layout.segments, layout.word)?;
    let size = number(layout.segment_size, 2)?;
    let mut end = 0;
    for segment in 0..number(layout.segment_size + 2, 2)? {
        let field = |at: usize| number(first.checked_add(segment * size + at)?, layout.word);
        end = end.max(field(layout.offset)?.checked_add(field(layout.length)?)?);
    }

    if end > file.len() {
        return None;
    }

    file.truncate(end);
    // Truncating the ELF file removed its section table, so zero the header fields for that table's offset, length and
    // name index.
    file.get_mut(layout.sections..layout.sections + layout.word)?.fill(0);
    file.get_mut(layout.segment_size + 6..layout.segment_size + 10)?.fill(0);
    Some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_after_last_segment_and_rejects_incomplete_file() {
        let file = std::fs::read("/bin/sh").expect("a shell");
        let once = loaded(file.clone()).expect("an executable");
        assert!(once.len() < file.len());
        assert_eq!(loaded([&once[..], b"a job"].concat()).as_ref(), Some(&once));
        for end in [0, 5, 60, once.len() - 1] {
            assert_eq!(loaded(file[..end].to_vec()), None, "{end}");
        }
    }
}
