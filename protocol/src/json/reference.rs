//! Replaces `{"$ref":"$.path"}` with the value at that path (`RemotingSerializable` of RocketMQ 4.9.8).
//!
//! If an object occurs twice, fastjson writes the second occurrence as a reference to the first. A [`Value::Reference`]
//! stays unresolved if it is circular, or if its target is missing or too large to copy within the limits. References
//! to the root (`$`), the parent (`..`) and the object itself (`@`) are always circular.

use super::reader::Limits;
use super::value::Value;

/// References beyond this number stay unresolved.
const MAX_REFERENCES: usize = 10_000;

/// Replaces the references in `root`, in the order of the text.
pub(super) fn resolve(root: &mut Value<'_>, limits: Limits) {
    let mut positions = Vec::new();
    find_references(root, &mut Vec::new(), &mut positions);
    // The number of nodes that may still be visited. Searching and copying share this budget, so that many references
    // to a large table cost no more than reading a text of the allowed size.
    let mut budget = limits.nodes;
    for position in positions {
        let Some(Value::Reference(path)) = value_at(root, &position) else {
            continue;
        };
        let Some(target) = lookup(root, path, &mut budget) else {
            continue;
        };
        let Some(depth) = measure_depth(target, &mut budget) else {
            continue;
        };
        if position.len() + depth > limits.depth {
            continue;
        }
        let copy = target.clone();
        if let Some(slot) = value_at_mut(root, &position) {
            *slot = copy;
        }
    }
}

/// Collects the positions of all references. A position lists the index of the child to take at each level, starting at
/// the root.
fn find_references(value: &Value<'_>, position: &mut Vec<usize>, positions: &mut Vec<Vec<usize>>) {
    let children: &mut dyn Iterator<Item = &Value<'_>> = match value {
        Value::Reference(_) if positions.len() < MAX_REFERENCES => {
            return positions.push(position.clone());
        }
        Value::Array(items) => &mut items.iter(),
        Value::Object(members) => &mut members.iter().map(|(_, child)| child),
        _ => return,
    };
    for (index, child) in children.enumerate() {
        position.push(index);
        find_references(child, position, positions);
        position.pop();
    }
}

fn value_at<'v, 'a>(mut value: &'v Value<'a>, position: &[usize]) -> Option<&'v Value<'a>> {
    for index in position {
        value = match value {
            Value::Array(items) => items.get(*index)?,
            Value::Object(members) => &members.get(*index)?.1,
            _ => return None,
        };
    }
    Some(value)
}

fn value_at_mut<'v, 'a>(
    mut value: &'v mut Value<'a>,
    position: &[usize],
) -> Option<&'v mut Value<'a>> {
    for index in position {
        value = match value {
            Value::Array(items) => items.get_mut(*index)?,
            Value::Object(members) => &mut members.get_mut(*index)?.1,
            _ => return None,
        };
    }
    Some(value)
}

/// Returns the depth of `value`, and deducts its nodes from `budget`. `None` if `value` contains a reference, or the
/// budget is used up.
fn measure_depth(value: &Value<'_>, budget: &mut usize) -> Option<usize> {
    *budget = budget.checked_sub(1)?;
    let mut deepest = 0;
    match value {
        Value::Reference(_) => return None,
        // A string costs as many nodes as would fill the same memory.
        Value::Text(text) | Value::Decimal(text) => {
            *budget = budget.checked_sub(text.len() / size_of::<Value<'_>>())?;
            return Some(0);
        }
        Value::Array(items) => {
            for item in items {
                deepest = deepest.max(measure_depth(item, budget)?);
            }
        }
        Value::Object(members) => {
            for (key, child) in members {
                deepest = deepest
                    .max(measure_depth(key, budget)?)
                    .max(measure_depth(child, budget)?);
            }
        }
        _ => return Some(0),
    }
    Some(deepest + 1)
}

/// Finds the value at a path such as `$.name.other[0]`. Names may contain escapes (`\-`) or be written as `['…']`.
fn lookup<'v, 'a>(root: &'v Value<'a>, path: &str, budget: &mut usize) -> Option<&'v Value<'a>> {
    let mut unparsed = path.strip_prefix('$')?;
    let mut value = root;
    while !unparsed.is_empty() {
        let step;
        if let Some(after) = unparsed.strip_prefix('.') {
            (step, unparsed) = split_name(after);
        } else {
            let after = unparsed.strip_prefix('[')?;
            let (inside, after) = after.split_once(']')?;
            (step, unparsed) = (inside.trim_matches(['\'', '"']).to_owned(), after);
        }
        value = child(value, &step, budget)?;
    }
    Some(value)
}

/// Splits off the name before the next `.` or `[`, and removes its backslashes.
fn split_name(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '.' | '[' => return (name, text.get(at..).unwrap_or_default()),
            '\\' => name.extend(characters.next().map(|(_, escaped)| escaped)),
            other => name.push(other),
        }
    }
    (name, "")
}

fn child<'v, 'a>(value: &'v Value<'a>, step: &str, budget: &mut usize) -> Option<&'v Value<'a>> {
    match value {
        Value::Array(items) => items.get(step.parse::<usize>().ok()?),
        Value::Object(members) => {
            *budget = budget.checked_sub(members.len())?;
            let number = step.parse().ok().map(Value::Integer);
            let matches_step =
                |key: &Value<'_>| key.as_text() == Some(step) || number.as_ref() == Some(key);
            members
                .iter()
                .find(|(key, _)| matches_step(key))
                .map(|(_, child)| child)
        }
        _ => None,
    }
}
