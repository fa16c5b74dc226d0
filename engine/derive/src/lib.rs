//! `#[derive(Coded)]`: gives each variant of an error its code as a value.
//!
//! People need the code of an error, such as E0150, in its message, and programs need it as a value. Two
//! copies of the code could differ. So each variant states its code once, in its `#[error]` attribute, and
//! this macro takes the code from there at compile time. `tidelog_wire::codes::Coded` has the rules.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::{Attribute, Data, DeriveInput, Error, Ident, Index, LitStr, Member, parse_macro_input};

/// Implements `tidelog_wire::codes::Coded`.
#[proc_macro_derive(Coded, attributes(code))]
pub fn derive_coded(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    implement(&input).unwrap_or_else(Error::into_compile_error).into()
}

/// Where the code of a variant comes from.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// The message begins with this code.
    Number(u16),
    /// The field with this name or index has the code.
    Field(String),
    /// The message is only a part of other messages.
    Nowhere,
}

fn implement(input: &DeriveInput) -> syn::Result<TokenStream> {
    let mut arms = Vec::new();
    match &input.data {
        Data::Struct(data) => {
            let source = source_of(&input.ident, &input.attrs, &data.fields)?;
            arms.push(arm(&quote!(Self), &source, input.ident.span()));
        }
        Data::Enum(data) => {
            for variant in &data.variants {
                let name = &variant.ident;
                let source = source_of(name, &variant.attrs, &variant.fields)?;
                arms.push(arm(&quote!(Self::#name), &source, name.span()));
            }
        }
        Data::Union(_) => return Err(Error::new_spanned(&input.ident, "an error is a struct or an enum")),
    }

    let name = &input.ident;
    let (parameters, arguments, bounds) = input.generics.split_for_impl();
    Ok(quote! {
        #[automatically_derived]
        impl #parameters ::tidelog_wire::codes::Coded for #name #arguments #bounds {
            fn code(&self) -> ::core::option::Option<::tidelog_wire::codes::Code> {
                match self { #(#arms)* }
            }
        }
    })
}

/// One arm of the `match`. The compiler reports a field without a code at `place`.
fn arm(path: &TokenStream, source: &Source, place: Span) -> TokenStream {
    match source {
        Source::Number(number) => quote! {
            #path { .. } => ::core::option::Option::Some(::tidelog_wire::codes::Code::new(#number)),
        },
        Source::Field(name) => {
            let field = match name.parse::<usize>() {
                Ok(index) => Member::Unnamed(Index::from(index)),
                Err(_) => Member::Named(Ident::new(name, Span::call_site())),
            };
            quote_spanned! { place => #path { #field: inner, .. } => ::tidelog_wire::codes::Coded::code(inner), }
        }
        Source::Nowhere => quote! { #path { .. } => ::core::option::Option::None, },
    }
}

fn source_of(name: &Ident, attributes: &[Attribute], fields: &syn::Fields) -> syn::Result<Source> {
    if let Some(word) = first_argument(attributes, "code") {
        let word = word.to_string();
        return Ok(if word == "none" { Source::Nowhere } else { Source::Field(word) });
    }

    let Some(message) = first_argument(attributes, "error") else {
        return Err(Error::new_spanned(name, "expected `#[error(..)]` or `#[code(..)]`"));
    };
    if message.to_string() == "transparent" {
        let only_field = fields.iter().next().and_then(|field| field.ident.as_ref());
        return Ok(Source::Field(only_field.map_or_else(|| "0".to_owned(), Ident::to_string)));
    }

    let template: LitStr = syn::parse2(message.into())?;
    let unclear =
        "the message passes on an argument: name the field with `#[code(field)]`, or write `#[code(none)]`";
    source_in(&template.value()).ok_or_else(|| Error::new_spanned(template, unclear))
}

fn first_argument(attributes: &[Attribute], name: &str) -> Option<TokenTree> {
    let attribute = attributes.iter().find(|attribute| attribute.path().is_ident(name))?;
    attribute.meta.require_list().ok()?.tokens.clone().into_iter().next()
}

/// The source that the template of a message names. `None` if it passes on an argument that is no field.
fn source_in(template: &str) -> Option<Source> {
    let first_clause = template.split([';', '(']).next().unwrap_or_default().trim_end();
    let argument = first_clause.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    if let Some(field) = argument.filter(|argument| !argument.contains('}')) {
        return (!field.is_empty()).then(|| Source::Field(field.to_owned()));
    }

    // Such a message begins with the code of its cause, so the code must not get lost without notice.
    if ["{source}", "{cause}", "{error}"].iter().any(|cause| template.starts_with(cause)) {
        return None;
    }

    let digits = template.split(' ').next().and_then(|word| word.strip_prefix('E'));
    let digits =
        digits.filter(|digits| digits.len() == 4 && digits.bytes().all(|byte| byte.is_ascii_digit()));
    Some(digits.and_then(|digits| digits.parse().ok()).map_or(Source::Nowhere, Source::Number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_word_of_a_template_is_its_code() {
        assert_eq!(source_in("E0102 {path} is damaged"), Some(Source::Number(102)));
        for template in ["", "E12 short", "E12345 long", "E+123 sign", "Error in a file", "see E0102"] {
            assert_eq!(source_in(template), Some(Source::Nowhere), "{template}");
        }
    }

    #[test]
    fn a_template_that_passes_on_another_message_must_name_its_field() {
        assert_eq!(source_in("{0}; open the log again"), Some(Source::Field("0".to_owned())));
        assert_eq!(source_in("{cause} (log {log})"), Some(Source::Field("cause".to_owned())));
        assert_eq!(source_in("{}"), None);
        assert_eq!(source_in("{source}: open the log again"), None);
        assert_eq!(source_in("{name} is longer than {max}"), Some(Source::Nowhere));
    }
}
