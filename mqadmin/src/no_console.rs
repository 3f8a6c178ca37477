//! A stub of the web console for builds without the feature `console`.

use minimq_ops::failure::Failure;

use crate::syntax::command::{CommandSpec, Run};

const MISSING: &str = "this program was built without the feature `console`";

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "console",
    about: "Show the cluster in a browser (not in this build)",
    example: "console",

    confirmation: None,
    run: &Run::of(async |_, (): &()| Err(Failure::Refused(MISSING.to_owned()))),
}];
