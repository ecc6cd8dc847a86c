use tar::{Builder, EntryType};

use super::*;

fn file_header(size: usize) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_size(size as u64);
    header
}

/// Returns each complete entry with its content.
fn entries(archive: &[u8], piece_bytes: usize) -> Result<Vec<(Entry, Vec<u8>)>, BadArchive> {
    let mut splitter = Splitter::default();
    let mut current = None;
    let mut all = Vec::new();
    for mut piece in archive.chunks(piece_bytes) {
        while let Some(event) = splitter.next(&mut piece)? {
            match event {
                Event::Entry(entry) => current = Some((entry, Vec::new())),
                Event::Content(bytes) => current.as_mut().unwrap().1.extend_from_slice(bytes),
                Event::EntryEnd => all.push(current.take().unwrap()),
            }
        }
    }
    splitter
        .has_ended()
        .then_some(all)
        .ok_or(BadArchive::Truncated)
}

#[test]
fn entries_are_the_same_however_the_archive_is_cut() {
    let long_name = "ä".repeat(100);
    let files = [("empty", 0), ("block", BLOCK), (&long_name, 513)];
    let mut builder = Builder::new(Vec::new());
    for (name, size) in files {
        builder
            .append_data(&mut file_header(size), name, &vec![7; size][..])
            .unwrap();
    }
    let archive = builder.into_inner().unwrap();
    let expected = files.map(|(name, size)| (name.as_bytes().to_vec(), vec![7; size]));
    for piece_bytes in [1, 7, 511, 512, 513, usize::MAX] {
        let found = entries(&archive, piece_bytes).unwrap().into_iter();
        let found = Vec::from_iter(found.map(|(entry, content)| (entry.path, content)));
        assert_eq!(found, expected, "{piece_bytes}");
    }
    for length in (0..archive.len() - BLOCK).step_by(100) {
        assert_eq!(
            entries(&archive[..length], 64),
            Err(BadArchive::Truncated),
            "{length}"
        );
    }
}

#[test]
fn an_extended_header_applies_to_the_next_entry_only() {
    let records: [(&str, &[u8]); 5] = [
        ("path", b"other"),
        ("size", b"3"),
        ("uid", b"4000000"),
        ("mtime", b"17.5"),
        ("SCHILY.xattr.user.note", b"two\nlines"),
    ];
    let mut builder = Builder::new(Vec::new());
    builder.append_pax_extensions(records).unwrap();
    builder
        .append_data(&mut file_header(0), "first", &b"abc"[..])
        .unwrap();
    builder
        .append_data(&mut file_header(1), "second", &b"d"[..])
        .unwrap();
    let found = entries(&builder.into_inner().unwrap(), 100).unwrap();
    let [(first, content), (second, _)] = &found[..] else {
        panic!("expected two entries: {found:?}");
    };
    assert_eq!(
        (&first.path[..], &first.header_path[..]),
        (&b"other"[..], &b"first"[..])
    );
    assert_eq!(
        (&content[..], first.uid, first.modified),
        (&b"abc"[..], 4_000_000, 17)
    );
    assert_eq!(Vec::from_iter(first.attributes.values()), [b"two\nlines"]);
    assert_eq!(
        (&second.path[..], second.uid, second.attributes.len()),
        (&b"second"[..], 0, 0)
    );
}

#[test]
fn extended_headers_are_limited_together() {
    let mut header = file_header(600 << 10);
    header.set_entry_type(EntryType::XHeader);
    header.set_cksum();
    let mut headers = Headers::default();
    assert!(matches!(
        headers.read(header.as_bytes()),
        Ok(Header::Extension(_))
    ));
    assert_eq!(
        headers.read(header.as_bytes()).err(),
        Some(BadArchive::TooLong)
    );
}

#[test]
fn the_largest_size_does_not_overflow() {
    let mut builder = Builder::new(Vec::new());
    let size = u64::MAX.to_string();
    builder
        .append_pax_extensions([("size", size.as_bytes())])
        .unwrap();
    builder
        .append_data(&mut file_header(0), "huge", &b""[..])
        .unwrap();
    assert_eq!(
        entries(&builder.into_inner().unwrap(), 100),
        Err(BadArchive::Truncated)
    );
}
