//! SQL's three-valued AND and OR.

/// As `short_circuit_on`: an AND stops at the first false operand.
pub(crate) const AND: bool = false;
/// As `short_circuit_on`: an OR stops at the first true operand.
pub(crate) const OR: bool = true;

/// Combines `operands` with [`AND`] or [`OR`].
///
/// Evaluation stops at the first operand equal to `short_circuit_on`, which is then the result. Otherwise the result is
/// unknown (`None`) if any operand is unknown.
pub(crate) fn chain(
    operands: impl IntoIterator<Item = Option<bool>>,
    short_circuit_on: bool,
) -> Option<bool> {
    let mut result = Some(!short_circuit_on);
    for operand in operands {
        match operand {
            Some(value) if value == short_circuit_on => return Some(short_circuit_on),
            Some(_) => {}
            None => result = None,
        }
    }
    result
}
