//! Generates the code for `#[derive(Job)]`.

use heck::ToSnakeCase;
use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::{DeriveInput, Error, Result, parse_quote};

use crate::attributes::Attributes;

/// Generates the implementations of `JobKind` and `IntoJob` for a type.
pub(crate) fn job(input: &DeriveInput) -> Result<TokenStream> {
    if !input.generics.params.is_empty() {
        let text =
            "`Job` cannot be derived for a generic type, because a job kind has exactly one payload type";
        return Err(Error::new_spanned(&input.generics, text));
    }
    let Attributes { kind, queue, aliases, calls, library, is_strict, result, .. } =
        Attributes::read(&input.attrs)?;
    let name = &input.ident;
    let library = library.unwrap_or_else(|| parse_quote!(::windlass_worker));
    // A kind that the user has chosen may be shared on purpose.
    let note = kind.is_none().then(|| {
        quote! {
            static OWNER: ::std::sync::OnceLock<::core::option::Option<&'static str>> = ::std::sync::OnceLock::new();
            let job = #library::check_derived_kind::<Self>(job, &OWNER);
        }
    });
    let kind = kind.map_or_else(
        || name.unraw().to_string().to_snake_case().into_token_stream(),
        ToTokens::into_token_stream,
    );
    let queue = queue.map(|queue| quote!(const QUEUE: &'static str = #queue;));
    let strict = is_strict.then(|| {
        quote! {
            fn job_without_defaults(&self) -> ::core::result::Result<#library::Job, #library::Error> {
                #library::Job::strict(<Self as #library::JobKind>::KIND, self)
            }
        }
    });
    let into_job = quote! {
        fn into_job(self) -> ::core::result::Result<#library::Job, #library::Error> {
            ::core::result::Result::Ok(#library::JobKind::job(::core::borrow::Borrow::<#name>::borrow(&self)))
        }
    };
    let result = result.map(|result| quote!(impl #library::HasResult for #name { type Result = #result; }));
    Ok(quote! {
        #result

        #[automatically_derived]
        impl #library::JobKind for #name {
            const KIND: &'static str = #kind;
            #queue
            const ALIASES: &'static [&'static str] = &[#(#aliases),*];
            #strict

            fn with_defaults(job: #library::Job) -> #library::Job {
                #note
                job #(#calls)*
            }
        }

        #[automatically_derived]
        impl #library::IntoJob for #name {
            #into_job
        }

        #[automatically_derived]
        impl #library::IntoJob for &#name {
            #into_job
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the generated code for a type, or the error message.
    fn expanded(input: &str) -> String {
        let input = syn::parse_str(input).expect("a type");
        job(&input).map_or_else(|e| e.to_string(), |tokens| tokens.to_string())
    }

    #[test]
    fn job_kind_defaults_to_the_type_name_in_snake_case() {
        let cases = [
            ("struct SendEmail;", "send_email"),
            ("struct HTTPFetch(String);", "http_fetch"),
            ("enum r#Type { A }", "type"),
            (r#"#[job(kind = "mail.send")] struct Mail;"#, "mail.send"),
        ];
        for (input, kind) in cases {
            assert_eq!(expanded(input).split('"').nth(1), Some(kind), "{input}");
        }
    }

    #[test]
    fn invalid_job_attributes_produce_errors_that_explain_the_mistake() {
        let cases = [
            ("#[job(max_attempt = 5)] struct A;", "there is no option `max_attempt`; the options are kind"),
            ("#[job(a::b = 5)] struct A;", "the options of a job are kind"),
            (r#"#[job(queue = "a", queue = "b")] struct A;"#, "`queue` is given twice"),
            (r#"#[job(queue = "a")] #[job(queue = "b")] struct A;"#, "`queue` is given twice"),
            (r#"#[job(queue = " ")] struct A;"#, "a name must not be empty"),
            ("#[job(kind = 5)] struct A;", "expected a string literal"),
            (r#"#[job(timeout = "2M")] struct A;"#, "write a duration as"),
            ("#[job(timeout = 2)] struct A;", "write a duration as"),
            (r#"#[job(timeout = "soon")] struct A;"#, "write a duration as"),
            ("struct A<T>(T);", "cannot be derived for a generic type"),
        ];
        for (input, expected) in cases {
            let error = expanded(input);
            assert!(error.contains(expected), "{input}: {error}");
        }
    }
}
