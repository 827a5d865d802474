//! Generates the code for `#[debug_handler]`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Error, FnArg, ItemFn, Result};

/// Returns functions that check each requirement of a handler separately, so that the compiler explains the
/// one that is not met.
pub(crate) fn checks(handler: &ItemFn) -> Result<TokenStream> {
    let signature = &handler.sig;
    if !signature.generics.params.is_empty() || signature.asyncness.is_none() {
        return Err(Error::new_spanned(
            signature,
            "`debug_handler` needs an async function without generics",
        ));
    }
    let types = signature.inputs.iter().map(|input| match input {
        FnArg::Typed(argument) => Ok(&argument.ty),
        FnArg::Receiver(receiver) => Err(Error::new_spanned(receiver, "a handler cannot take `self`")),
    });
    let types = types.collect::<Result<Vec<_>>>()?;
    let names: Vec<_> = (0..types.len()).map(|index| format_ident!("argument_{index}")).collect();
    let name = &signature.ident;
    let output = quote_spanned!(signature.output.span()=> outcome(#name(#(#names),*).await););
    let future = quote_spanned!(name.span()=> send(#name(#(#names),*)););
    Ok(quote! {
        const _: () = {
            fn argument<Via, T: ::windlass_worker::FromJob<Via>>(_: &T) {}
            fn outcome<Via, T: ::windlass_worker::IntoVerdict<Via>>(_: T) {}
            fn send<T: ::core::marker::Send>(_: T) {}
            async fn _check_types(#(#names: #types),*) {
                #(argument(&#names);)*
                #output
            }
            fn _check_future(#(#names: #types),*) {
                #future
            }
        };
    })
}
