//! The paths of an expression, joined into a tree, so that one pass over a body finds them all.

/// One step into a JSON value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Member(String),
    Element(usize),
}

/// A path's place in [`Paths::nodes`].
pub(super) type PathId = usize;

/// The path `$`.
pub(super) const ROOT: PathId = 0;

/// A path, and those that are one step longer.
#[derive(Debug, Clone, Default)]
pub(super) struct PathNode {
    pub(super) parent: PathId,
    /// Sorted by length first, which tells most names apart.
    members: Vec<(String, PathId)>,
    /// Sorted.
    elements: Vec<(usize, PathId)>,
}

impl PathNode {
    pub(super) fn member(&self, name: &str) -> Option<PathId> {
        self.search_member(name).ok().map(|at| self.members[at].1)
    }

    pub(super) fn element(&self, index: usize) -> Option<PathId> {
        self.search_element(index)
            .ok()
            .map(|at| self.elements[at].1)
    }

    fn search_member(&self, name: &str) -> Result<usize, usize> {
        self.members
            .binary_search_by_key(&(name.len(), name), |(own, _)| (own.len(), own))
    }

    fn search_element(&self, index: usize) -> Result<usize, usize> {
        self.elements.binary_search_by_key(&index, |(own, _)| *own)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Paths {
    /// Each comes after its parent. Empty if the expression has no path.
    pub(super) nodes: Vec<PathNode>,
}

impl Paths {
    pub(super) fn add(&mut self, steps: &[Step]) -> PathId {
        if self.nodes.is_empty() {
            self.nodes.push(PathNode::default());
        }
        steps
            .iter()
            .fold(ROOT, |parent, step| self.add_step(parent, step))
    }

    fn add_step(&mut self, parent: PathId, step: &Step) -> PathId {
        let new = self.nodes.len();
        let node = &mut self.nodes[parent];
        match step {
            Step::Member(name) => match node.search_member(name) {
                Ok(at) => return node.members[at].1,
                Err(at) => node.members.insert(at, (name.clone(), new)),
            },
            Step::Element(index) => match node.search_element(*index) {
                Ok(at) => return node.elements[at].1,
                Err(at) => node.elements.insert(at, (*index, new)),
            },
        }
        self.nodes.push(PathNode {
            parent,
            ..PathNode::default()
        });
        new
    }
}
