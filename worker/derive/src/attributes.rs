//! Parses the `#[job(…)]` attributes, and validates what can be checked at compile time.

use std::time::Duration;

use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::meta::ParseNestedMeta;
use syn::punctuated::Punctuated;
use syn::{Attribute, Error, Expr, ExprLit, Lit, LitStr, Path, Result, Token, Type, parenthesized};

/// The names of all options, for the error about an unknown option.
const NAMES: &str = "kind, aliases, queue, priority, delay, expires_in, timeout, max_attempts, backoff, \
    keep_expiry, live_log, redeliver, retention, unique, needs, tags, strict, result and crate";

/// The `#[job(…)]` options of one type.
#[derive(Default)]
pub(crate) struct Attributes {
    /// The job kind, as an expression of type `&'static str`.
    pub(crate) kind: Option<Expr>,
    /// The queue name, as an expression of type `&'static str`.
    pub(crate) queue: Option<Expr>,
    pub(crate) aliases: Vec<LitStr>,
    /// The calls to `Job`'s builder methods that the macro generates, such as `.priority(3)`.
    pub(crate) calls: Vec<TokenStream>,
    /// The path to the `windlass-worker` crate, if the `crate` option sets one.
    pub(crate) library: Option<Path>,
    /// Whether a payload that would not arrive equal is refused.
    pub(crate) is_strict: bool,
    pub(crate) result: Option<Type>,
    seen: Vec<String>,
}

impl Attributes {
    /// Parses all `#[job(…)]` attributes of a type.
    pub(crate) fn read(attributes: &[Attribute]) -> Result<Attributes> {
        let mut all = Attributes::default();
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("job")) {
            attribute.parse_nested_meta(|option| all.take(&option))?;
        }
        Ok(all)
    }

    fn take(&mut self, option: &ParseNestedMeta<'_>) -> Result<()> {
        let Some(name) = option.path.get_ident().map(ToString::to_string) else {
            return Err(option.error(format!("the options of a job are {NAMES}")));
        };
        if self.seen.contains(&name) {
            return Err(option.error(format!("`{name}` is given twice")));
        }
        match name.as_str() {
            "kind" => self.kind = Some(text(option)?),
            "queue" => self.queue = Some(text(option)?),
            "aliases" => self.aliases = texts(option)?,
            "strict" => self.is_strict = true,
            "result" => self.result = Some(option.value()?.parse()?),
            "crate" => self.library = Some(option.value()?.parse::<LitStr>()?.parse()?),
            "priority" | "max_attempts" | "backoff" | "unique" => {
                let value: Expr = option.value()?.parse()?;
                self.call(option, &value);
            }
            "redeliver" | "keep_expiry" | "live_log" if !option.input.peek(Token![=]) => {
                self.call(option, &true);
            }
            "redeliver" | "keep_expiry" | "live_log" => self.call(option, &option.value()?.parse::<Expr>()?),
            "delay" | "expires_in" | "timeout" | "retention" => {
                let value = duration(option)?;
                self.call(option, &value);
            }
            "needs" => {
                let labels = texts(option)?;
                self.calls.push(quote!(.needs::<&str>([#(#labels),*])));
            }
            "tags" => self.calls.extend(texts(option)?.iter().map(|tag| quote!(.tag(#tag)))),
            _ => return Err(option.error(format!("there is no option `{name}`; the options are {NAMES}"))),
        }
        self.seen.push(name);
        Ok(())
    }

    fn call(&mut self, option: &ParseNestedMeta<'_>, value: &impl ToTokens) {
        let method = &option.path;
        self.calls.push(quote!(.#method(#value)));
    }
}

/// Parses a name, which is a non-empty string literal or a constant.
fn text(option: &ParseNestedMeta<'_>) -> Result<Expr> {
    let value: Expr = option.value()?.parse()?;
    match &value {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) if text.value().trim().is_empty() => {
            Err(Error::new_spanned(text, "a name must not be empty"))
        }
        Expr::Lit(ExprLit { lit: Lit::Str(_), .. }) | Expr::Path(_) => Ok(value),
        other => {
            Err(Error::new_spanned(other, "expected a string literal or a constant of type `&'static str`"))
        }
    }
}

/// Parses a list of string literals in parentheses, as in `tags("a", "b")`.
fn texts(option: &ParseNestedMeta<'_>) -> Result<Vec<LitStr>> {
    let inside;
    parenthesized!(inside in option.input);
    let texts = Punctuated::<LitStr, Token![,]>::parse_terminated_with(&inside, |input| input.parse())?;
    Ok(texts.into_iter().collect())
}

/// Parses a duration, which is a string such as `"2m"` or an expression of type `Duration`.
fn duration(option: &ParseNestedMeta<'_>) -> Result<TokenStream> {
    let value: Expr = option.value()?.parse()?;
    let Expr::Lit(ExprLit { lit, .. }) = &value else { return Ok(value.into_token_stream()) };
    let wrong = || Error::new_spanned(lit, r#"write a duration as "250ms", "30s", "5m" or "1h 30m""#);
    let Lit::Str(text) = lit else { return Err(wrong()) };
    let text = text.value();
    // Reject upper case, because humantime reads `M` as months, and users almost always mean minutes.
    if text.contains(char::is_uppercase) {
        return Err(wrong());
    }
    let length: Duration = humantime::parse_duration(&text).map_err(|_| wrong())?;
    let (seconds, nanos) = (length.as_secs(), length.subsec_nanos());
    Ok(quote!(::core::time::Duration::new(#seconds, #nanos)))
}
