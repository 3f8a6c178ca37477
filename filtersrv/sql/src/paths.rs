//! Stores the JSON paths of a where expression in a trie, so that one pass over a message's body finds the values of
//! all paths. For example, `$.order.total` and `$.order.id` share the node for `$.order`.

use std::fmt;

/// One part of a path: `.name`, `[3]` or `[*]`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    Member(String),
    Element(usize),
    /// `[*]`. The pass over the body does not follow this step, because the evaluator visits the array's elements
    /// itself.
    Wildcard,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = |name: &str| {
            name.starts_with(|c: char| !c.is_ascii_digit())
                && name.chars().all(|c| c.is_alphanumeric() || c == '_')
        };
        match self {
            Self::Member(name) if is_plain(name) => write!(f, ".{name}"),
            Self::Member(name) => write!(f, ".'{}'", name.replace('\'', "''")),
            Self::Element(index) => write!(f, "[{index}]"),
            Self::Wildcard => f.write_str("[*]"),
        }
    }
}

/// A path's index in [`Paths::nodes`].
pub(crate) type PathId = usize;

/// The path `$`.
pub(crate) const ROOT: PathId = 0;

/// One path, with links to the paths that are one step longer.
#[derive(Debug, Clone, Default)]
pub(crate) struct PathNode {
    pub(crate) parent: PathId,
    /// The step from the parent. `None` for the root.
    pub(crate) step: Option<Step>,
    wildcard: Option<PathId>,
    /// Children by member name. Sorted by length first, which distinguishes most names cheaply.
    members: Vec<(String, PathId)>,
    /// Children by array index, sorted.
    elements: Vec<(usize, PathId)>,
}

impl PathNode {
    pub(crate) fn member(&self, name: &str) -> Option<PathId> {
        self.search_member(name).ok().map(|at| self.members[at].1)
    }

    pub(crate) fn element(&self, index: usize) -> Option<PathId> {
        self.search_element(index)
            .ok()
            .map(|at| self.elements[at].1)
    }

    fn search_member(&self, name: &str) -> Result<usize, usize> {
        self.members
            .binary_search_by_key(&(name.len(), name), |(key, _)| (key.len(), key))
    }

    fn search_element(&self, index: usize) -> Result<usize, usize> {
        self.elements.binary_search_by_key(&index, |(key, _)| *key)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Paths {
    /// Each node comes after its parent. Empty if the expression has no path.
    pub(crate) nodes: Vec<PathNode>,
}

impl Paths {
    pub(crate) fn add(&mut self, steps: &[Step]) -> PathId {
        if self.nodes.is_empty() {
            self.nodes.push(PathNode::default());
        }
        steps
            .iter()
            .fold(ROOT, |parent, step| self.add_step(parent, step))
    }

    /// The nodes from the root down to `path`, excluding the root and including `path`.
    fn nodes_from_root(&self, mut path: PathId) -> Vec<PathId> {
        let mut chain = Vec::new();
        while path != ROOT {
            chain.push(path);
            path = self.nodes[path].parent;
        }
        chain.reverse();
        chain
    }

    /// The nodes from the first `[*]` down to `path`, both included. `None` if the path has no `[*]`.
    pub(crate) fn nodes_from_wildcard(&self, path: PathId) -> Option<Vec<PathId>> {
        let mut chain = self.nodes_from_root(path);
        let first = chain
            .iter()
            .position(|id| self.nodes[*id].step == Some(Step::Wildcard))?;
        Some(chain.split_off(first))
    }

    /// The path as an expression would write it.
    pub(crate) fn text(&self, path: PathId) -> String {
        let steps = self
            .nodes_from_root(path)
            .into_iter()
            .flat_map(|id| &self.nodes[id].step);
        format!("${}", String::from_iter(steps.map(Step::to_string)))
    }

    fn add_step(&mut self, parent: PathId, step: &Step) -> PathId {
        let new_id = self.nodes.len();
        let node = &mut self.nodes[parent];
        match step {
            Step::Wildcard => match node.wildcard {
                Some(existing) => return existing,
                None => node.wildcard = Some(new_id),
            },
            Step::Member(name) => match node.search_member(name) {
                Ok(at) => return node.members[at].1,
                Err(at) => node.members.insert(at, (name.clone(), new_id)),
            },
            Step::Element(index) => match node.search_element(*index) {
                Ok(at) => return node.elements[at].1,
                Err(at) => node.elements.insert(at, (*index, new_id)),
            },
        }
        self.nodes.push(PathNode {
            parent,
            step: Some(step.clone()),
            ..PathNode::default()
        });
        new_id
    }
}
