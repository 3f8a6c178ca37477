//! Merges the data segments of a WebAssembly module into one before compilation. The Go compiler emits tens of
//! thousands of segments, and wasmtime compiles code for each. That takes longer than compiling all the module's
//! functions.

use wasmparser::{DataKind, DataSectionReader, Operator, Parser, Payload};

const MIN_SEGMENTS_TO_MERGE: u32 = 100;
const DATA_SECTION_ID: u8 = 11;
/// The start of a data section: one segment, active, at `i32.const 0`.
const ONE_SEGMENT_AT_ZERO: [u8; 5] = [1, 0, 0x41, 0, 0x0b];

/// Rewrites `module`, which must be valid, into an equivalent module with one data segment. Returns `None` if merging
/// is not worthwhile or not safe.
pub(crate) fn merge_segments(module: &[u8]) -> Option<Vec<u8>> {
    let mut section_start = 0;
    for payload in Parser::new(0).parse_all(module) {
        match payload.ok()? {
            // A module with this section may refer to segments by index, and merging would break those references.
            Payload::DataCountSection { .. } => return None,
            Payload::DataSection(segments) if segments.count() >= MIN_SEGMENTS_TO_MERGE => {
                let later_sections = module.get(segments.range().end..)?;
                // The gaps between segments are filled with zeros, so without a size limit a small module could become
                // huge.
                let image = memory_image(segments, 2 * module.len())?;
                let mut section = ONE_SEGMENT_AT_ZERO.to_vec();
                append_with_length(&mut section, &image);
                let mut merged = module.get(..section_start)?.to_vec();
                merged.push(DATA_SECTION_ID);
                append_with_length(&mut merged, &section);
                merged.extend_from_slice(later_sections);
                return Some(merged);
            }
            other => {
                // The data section's range omits its header, so remember where the section before it ends.
                section_start = other
                    .as_section()
                    .map_or(section_start, |(_, range)| range.end)
            }
        }
    }
    None
}

/// The initial contents of linear memory, from address 0 to the end of the highest segment. `None` if that exceeds
/// `max_len`, or if a segment is passive or has no constant address.
fn memory_image(segments: DataSectionReader<'_>, max_len: usize) -> Option<Vec<u8>> {
    let mut image = Vec::new();
    for segment in segments {
        let segment = segment.ok()?;
        let DataKind::Active { offset_expr, .. } = segment.kind else {
            return None;
        };
        let Operator::I32Const { value } = offset_expr.get_operators_reader().read().ok()? else {
            return None;
        };
        let start = usize::try_from(value).ok()?;
        let end = start
            .checked_add(segment.data.len())
            .filter(|end| *end <= max_len)?;
        image.resize(image.len().max(end), 0);
        image.get_mut(start..end)?.copy_from_slice(segment.data);
    }
    Some(image)
}

/// Appends the length of `bytes` in LEB128, and then `bytes`.
fn append_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}
