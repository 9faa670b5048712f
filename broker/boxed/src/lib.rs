//! An attribute that turns an `async fn` into a `fn` that returns a boxed future.
//!
//! `async-trait` and `async-recursion` give each reference a lifetime of its own, with a `where`
//! clause. Under such clauses the compiler proves anew, for every function, that all types of a
//! node are `Send`, which takes minutes. One lifetime for all references needs no clause.

use proc_macro::TokenStream;
use quote::{ToTokens as _, quote};
use syn::{FnArg, ItemFn, ReceiverKind, ReturnType, Type, parse_macro_input, parse_quote};

/// Boxes the future. It borrows all arguments for the lifetime `'a`, which the function declares
/// itself if a type other than a plain reference needs it.
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let signature = &mut function.sig;
    if signature.generics.lifetimes().next().is_none() {
        signature.generics.params.insert(0, parse_quote!('a));
    }
    for input in &mut signature.inputs {
        let lifetime = match input {
            FnArg::Receiver(it) => match &mut it.kind {
                ReceiverKind::Reference(_, lifetime, _) => lifetime,
                _ => continue,
            },
            FnArg::Typed(it) => match &mut *it.ty {
                Type::Reference(reference) => &mut reference.lifetime,
                _ => continue,
            },
        };
        lifetime.get_or_insert(parse_quote!('a));
    }
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.asyncness = None;
    signature.output = parse_quote!(-> ::futures::future::BoxFuture<'a, #output>);
    let body = &function.block;
    function.block.stmts = parse_quote!(Box::pin(async move #body));
    function.into_token_stream().into()
}
