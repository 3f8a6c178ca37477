//! `mqadmin filter new`: creates a starter project for a WebAssembly message filter. The project includes a copy of the
//! SDK or the C header, so that it can be built anywhere.

use std::path::Path;

use clap::{Args, ValueEnum};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::options::values::{WrongValue, variant};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const NEW: CommandSpec = CommandSpec {
    name: "filter new",
    about: "Create a small project with a filter",
    example: "filter new big-orders",
    confirmation: None,
    run: &Run::offline(async |cx, args: &FilterNewArgs| create_project(cx, args)),
};

#[derive(Args)]
struct FilterNewArgs {
    /// Name of the project, or the path of its new folder
    name: String,
    /// Project template: rust (reads properties), json (Rust, reads a JSON body), go, c or assemblyscript
    #[arg(long, default_value = "rust", value_parser = language)]
    template: Language,
}

/// `NAME` stands for the project's name, and `PARSER` for the dependency on a JSON parser, if the template has one.
const MANIFEST: &str = r#"[package]
name = "NAME"
version = "0.1.0"
edition = "2024"

# The module that filter servers run is the cdylib.
[lib]
crate-type = ["cdylib"]

[dependencies]
minimq-filter-sdk = { path = "sdk", features = ["borrowed-texts", "panic-text"] }
PARSER
[profile.release]
opt-level = "s"
lto = true
panic = "abort"
strip = true

[workspace]
"#;

const SDK_MANIFEST: &str = r#"[package]
name = "minimq-filter-sdk"
version = "VERSION"
edition = "2024"
license = "Apache-2.0"

[features]
borrowed-texts = []
panic-text = []

[dependencies]
minimq-filter-sdk-macros = { path = "macros" }
"#;

const MACROS_MANIFEST: &str = r#"[package]
name = "minimq-filter-sdk-macros"
version = "VERSION"
edition = "2024"
license = "Apache-2.0"

[lib]
proc-macro = true
"#;

const PACKAGE_JSON: &str = r#"{
  "private": true,
  "devDependencies": {
    "assemblyscript": "0.28.20"
  }
}
"#;

/// The file name and content of sample messages, on which the filter of every template can be tried.
const SAMPLES: (&str, &str) = ("orders.jsonl", include_str!("../../templates/orders.jsonl"));

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Language {
    Rust,
    Json,
    Go,
    C,
    Assemblyscript,
}

fn language(text: &str) -> Result<Language, WrongValue> {
    let expected = "rust, json, go, c or assemblyscript";
    variant(text).map_err(|_| WrongValue(format!("is {expected}, not {text:?}")))
}

struct Template {
    /// Path and content of each file. The first file has the filter's source.
    files: Vec<(&'static str, String)>,
    build_commands: Vec<String>,
    module_path: String,
}

impl Template {
    fn for_language(language: Language, name: &str) -> Self {
        let module_path = format!("{name}.wasm");
        match language {
            Language::Rust => Self::rust(name, include_str!("../../templates/properties.rs"), ""),
            Language::Json => Self::rust(
                name,
                include_str!("../../templates/json.rs"),
                "serde_json = \"1\"\n",
            ),
            Language::Go => Self {
                files: vec![
                    (
                        "filter.go",
                        include_str!("../../templates/go/filter.go").into(),
                    ),
                    (
                        "filter_test.go",
                        include_str!("../../templates/go/filter_test.go").into(),
                    ),
                    (
                        "minimq.go",
                        include_str!("../../templates/go/minimq.go").into(),
                    ),
                    (
                        "minimq_wasip1.go",
                        include_str!("../../templates/go/minimq_wasip1.go").into(),
                    ),
                    // `filters/` keeps the module name from clashing with a package of Go's standard library.
                    ("go.mod", format!("module filters/{name}\n\ngo 1.24.0\n")),
                ],
                build_commands: vec![
                    "go test".into(),
                    format!(
                        "GOOS=wasip1 GOARCH=wasm go build -buildmode=c-shared -buildvcs=false -ldflags=-s -o \
                         {module_path}"
                    ),
                ],
                module_path,
            },
            Language::C => Self {
                files: vec![
                    ("filter.c", include_str!("../../templates/filter.c").into()),
                    (
                        "minimq_filter.h",
                        include_str!("../../sdk/minimq_filter.h").into(),
                    ),
                ],
                build_commands: vec![format!(
                    "clang --target=wasm32 -O2 -nostdlib -Wl,--no-entry -o {module_path} filter.c"
                )],
                module_path,
            },
            Language::Assemblyscript => Self {
                files: vec![
                    (
                        "filter.ts",
                        include_str!("../../templates/filter.ts").into(),
                    ),
                    ("package.json", PACKAGE_JSON.into()),
                    (".gitignore", "/node_modules\n".into()),
                ],
                build_commands: vec![
                    "npm install".into(),
                    format!("npx asc filter.ts -O --runtime incremental -o {module_path}"),
                ],
                module_path,
            },
        }
    }

    /// `extra_dependency` is a line for the project's manifest, or empty.
    fn rust(name: &str, filter_source: &str, extra_dependency: &str) -> Self {
        let versioned = |manifest: &str| manifest.replace("VERSION", env!("CARGO_PKG_VERSION"));
        let target = "wasm32-unknown-unknown";
        // Override `CARGO_TARGET_DIR`, so that the module is built at the path that we print.
        let target_dir_option =
            std::env::var_os("CARGO_TARGET_DIR").map_or("", |_| " --target-dir target");
        Self {
            files: vec![
                ("src/lib.rs", filter_source.into()),
                (
                    "Cargo.toml",
                    MANIFEST
                        .replace("PARSER", extra_dependency)
                        .replace("NAME", name),
                ),
                (".gitignore", "/target\n".into()),
                ("sdk/Cargo.toml", versioned(SDK_MANIFEST)),
                ("sdk/src/lib.rs", include_str!("../../sdk/lib.rs").into()),
                (
                    "sdk/src/guest.rs",
                    include_str!("../../sdk/guest.rs").into(),
                ),
                (
                    "sdk/src/native.rs",
                    include_str!("../../sdk/native.rs").into(),
                ),
                (
                    "sdk/src/returned.rs",
                    include_str!("../../sdk/returned.rs").into(),
                ),
                ("sdk/macros/Cargo.toml", versioned(MACROS_MANIFEST)),
                (
                    "sdk/macros/src/lib.rs",
                    include_str!("../../sdk/macros.rs").into(),
                ),
            ],
            build_commands: vec![
                "cargo test".into(),
                format!("rustup target add {target}"),
                format!("cargo build --release --target {target}{target_dir_option}"),
            ],
            module_path: format!("target/{target}/release/{}.wasm", name.replace('-', "_")),
        }
    }
}

/// The shell command that runs this mqadmin from any working directory.
fn mqadmin_command() -> String {
    let program_path = std::env::args()
        .next()
        .filter(|program| program.contains('/'));
    let path = program_path.and_then(|program| std::path::absolute(program).ok());
    path.map_or("mqadmin".to_owned(), |path| {
        text::quoted(&path.to_string_lossy())
    })
}

/// Checks that the name is valid for a package and a crate.
fn check_name(name: &str) -> Result<(), Failure> {
    let has_valid_chars = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    if has_valid_chars && name.len() <= 64 {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "\"{name}\" is not a valid project name: use up to 64 letters, digits, - and _, with a letter first"
    )))
}

fn create_project(cx: &Context, args: &FilterNewArgs) -> Outcome {
    let folder = Path::new(&args.name);
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    check_name(&name)?;
    let display_path = folder.display();
    if folder.exists() {
        return Err(Failure::Refused(format!(
            "{display_path} exists already: give another name, or remove it"
        )));
    }
    let Template {
        mut files,
        build_commands,
        module_path,
    } = Template::for_language(args.template, &name);
    files.push((SAMPLES.0, SAMPLES.1.into()));
    for (path, text) in files.iter().filter(|_| !cx.dry_run) {
        let path = folder.join(path);
        let parent = path.parent().unwrap_or(folder);
        std::fs::create_dir_all(parent)
            .and_then(|()| std::fs::write(&path, text))
            .map_err(cannot("write", path.display()))?;
    }
    let files: Vec<&str> = files.iter().map(|(path, _)| *path).collect();
    let (tool, source) = (mqadmin_command(), files[0]);
    let connection_option = cx
        .common
        .name_servers
        .as_ref()
        .map(|addrs| format!(" -n {}", text::quoted(addrs)))
        .or_else(|| Some(format!(" --context {}", cx.common.context.as_ref()?)));
    let mut commands = vec![format!("cd {}", text::quoted(&folder.to_string_lossy()))];
    commands.extend(build_commands);
    commands.push(format!("{tool} filter test {module_path} -f {}", SAMPLES.0));
    commands.push(format!(
        "{tool} filter deploy {name} {module_path}{}",
        connection_option.unwrap_or_default()
    ));
    let first_line = match cx.dry_run {
        true => format!("would make {display_path}, with the filter in {source}. Next:"),
        false => format!("{display_path}: the filter is in {source}. Next:"),
    };
    let json = json!({ "folder": folder.to_string_lossy(), "files": files, "module": module_path });
    Ok(Report::new(json)
        .line(first_line)
        .lines(commands.iter().map(|command| format!("  {command}")))
        .line("Then `filter attach` gives it to a group."))
}
