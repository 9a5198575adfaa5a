//! Checks the guarantees of a log.

use std::fmt::Debug;

/// Checks that the appends of each proposer got increasing indexes, and that all indexes together
/// have no gaps or duplicates. Also checks that each proposer has read exactly these values.
pub(crate) fn check<T: Copy + Debug + PartialEq>(
    appended: &[Vec<(u64, T)>],
    histories: &[Vec<(u64, T)>],
) -> Result<(), String> {
    if !appended
        .iter()
        .all(|own| own.is_sorted_by_key(|(index, _)| index))
    {
        return Err("the values of a proposer are not in its order".into());
    }
    let mut expected = appended.concat();
    expected.sort_by_key(|(index, _)| *index);
    for (position, (index, _)) in (0..).zip(&expected) {
        if *index != position {
            let wrong = position.min(*index);
            return Err(format!(
                "index {wrong} was returned by no append, or by several"
            ));
        }
    }
    for history in histories {
        for index in 0..history.len().max(expected.len()) {
            let (read, written) = (history.get(index), expected.get(index));
            if read != written {
                return Err(format!("a proposer read {read:?} instead of {written:?}"));
            }
        }
    }
    Ok(())
}
