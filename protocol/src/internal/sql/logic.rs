//! SQL's three-valued AND and OR, in which `None` means unknown. Subscriptions and where expressions share them.

use std::convert::Infallible;

/// AND (`decisive` false) and OR (`decisive` true). Evaluation stops at the first decisive operand, or at the first error.
pub(super) fn try_chain<E>(
    operands: impl IntoIterator<Item = Result<Option<bool>, E>>,
    decisive: bool,
) -> Result<Option<bool>, E> {
    let mut result = Some(!decisive);
    for operand in operands {
        match operand? {
            Some(value) if value == decisive => return Ok(Some(decisive)),
            Some(_) => {}
            None => result = None,
        }
    }
    Ok(result)
}

/// [`try_chain`] for operands that cannot fail.
pub(super) fn chain(
    operands: impl IntoIterator<Item = Option<bool>>,
    decisive: bool,
) -> Option<bool> {
    let Ok(result) = try_chain(operands.into_iter().map(Ok::<_, Infallible>), decisive);
    result
}
