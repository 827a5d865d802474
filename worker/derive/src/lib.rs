//! The macros of `windlass-worker`. They are documented at their re-exports there.

mod attributes;
mod debug_handler;
mod expand;

use proc_macro::TokenStream;

#[proc_macro_derive(Job, attributes(job))]
#[expect(missing_docs, reason = "documented at the re-export in windlass-worker, where its examples compile")]
pub fn derive_job(input: TokenStream) -> TokenStream {
    let input = syn::parse_macro_input!(input as syn::DeriveInput);
    expand::job(&input).unwrap_or_else(syn::Error::into_compile_error).into()
}

#[proc_macro_attribute]
#[expect(missing_docs, reason = "documented at the re-export in windlass-worker, where its examples compile")]
pub fn debug_handler(arguments: TokenStream, item: TokenStream) -> TokenStream {
    syn::parse_macro_input!(arguments as syn::parse::Nothing);
    let handler = syn::parse_macro_input!(item as syn::ItemFn);
    let checks = debug_handler::checks(&handler).unwrap_or_else(syn::Error::into_compile_error);
    quote::quote!(#handler #checks).into()
}
