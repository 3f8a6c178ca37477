//! The attributes `#[filter]` and `#[init]` of the filter SDK. They leave the function unchanged. If the target is
//! WebAssembly, they add the export that a filter server calls.
#![forbid(unsafe_code)]

use proc_macro::{TokenStream, TokenTree};

/// Makes `fn NAME(message: &Message) -> bool` the module's filter. The function may also return `Result<bool, E>`,
/// where `E` is any type that implements `Display`.
#[proc_macro_attribute]
pub fn filter(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    export(
        function,
        "filter",
        "NAME(&::minimq_filter_sdk::Message::current())",
        // The name of this empty export tells the server which version of the interface the module uses.
        "#[unsafe(export_name = \"minimq_filter_abi_1\")] extern \"C\" fn minimq_filter_marker() {}",
    )
}

/// Makes `fn NAME() -> Result<(), E>` run once before the first message of each instance. `E` is any type that
/// implements `Display`.
#[proc_macro_attribute]
pub fn init(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    // `false` becomes the return value 0, which means success.
    export(function, "init", "NAME().map(|()| false)", "")
}

/// Returns `function`, followed by a WebAssembly export called `export` and by the source text `extra_items`. The
/// export evaluates `call`, in which `NAME` stands for the function. It returns 1 for true, 0 for false, and a negative
/// number for an error.
fn export(function: TokenStream, export: &str, call: &str, extra_items: &str) -> TokenStream {
    let mut names = function
        .clone()
        .into_iter()
        .skip_while(|token| token.to_string() != "fn")
        .skip(1);
    let Some(TokenTree::Ident(name)) = names.next() else {
        let text = format!("compile_error!(\"#[{export}] belongs on a function\");");
        return text.parse().unwrap_or_default();
    };
    let call = call.replace("NAME", &name.to_string());
    let exports = format!(
        "#[cfg(target_arch = \"wasm32\")] const _: () = {{
            #[unsafe(export_name = \"{export}\")]
            extern \"C\" fn minimq_filter_export() -> i32 {{
                use ::minimq_filter_sdk::returned::DisplayResult as _;
                ::minimq_filter_sdk::report_panics();
                ::minimq_filter_sdk::returned::Returned({call}).into_code()
            }}
            {extra_items}
        }};"
    );
    let exports: TokenStream = exports.parse().unwrap_or_default();
    function.into_iter().chain(exports).collect()
}
