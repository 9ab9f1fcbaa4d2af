//! An attribute for implementations of tonic's service traits that compiles faster than `async_trait`.
//!
//! The methods of those traits have bounds between lifetimes. Under such bounds, rustc does not reuse its
//! proofs that a type is `Send` or `Sync`, so each method pays for all the types that its future holds.
//! [`macro@grpc_service`] moves each body to a plain method without bounds, and forwards the call to it.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{
    Error, FnArg, ImplItem, ImplItemFn, ItemImpl, Path, ReturnType, TypePath, parse_macro_input,
    parse_quote,
};

/// Use it in place of `#[tonic::async_trait]` on `impl Service for Type`.
#[proc_macro_attribute]
pub fn grpc_service(_: TokenStream, item: TokenStream) -> TokenStream {
    expand(parse_macro_input!(item)).unwrap_or_else(|error| error.into_compile_error().into())
}

fn expand(mut block: ItemImpl) -> Result<TokenStream, Error> {
    let Some((service, _)) = block.trait_.clone() else {
        return Err(Error::new_spanned(
            &block.self_ty,
            "expected `impl Service for Type`",
        ));
    };
    let mut plain = Vec::new();
    for item in &mut block.items {
        if let ImplItem::Fn(method) = item {
            plain.extend(forward(&service, method)?);
        }
    }
    let server = &block.self_ty;
    Ok(quote!(#block impl #server { #(#plain)* }).into())
}

/// Replaces the body of `method` by a call, and returns the two plain methods behind that call.
fn forward(service: &Path, method: &mut ImplItemFn) -> Result<[ImplItemFn; 2], Error> {
    Qualify(service).visit_impl_item_fn_mut(method);
    let signature = method.sig.clone();
    let (Some(FnArg::Typed(request)), ReturnType::Type(_, output), Some(service)) = (
        signature.inputs.last(),
        &signature.output,
        service.segments.last(),
    ) else {
        return Err(Error::new_spanned(signature, "expected a gRPC method"));
    };
    let (name, request) = (&signature.ident, &request.ty);
    // One type may implement several services whose methods have the same names.
    let unboxed = format_ident!("grpc_{}_{name}", service.ident.to_string().to_lowercase());
    let boxed = format_ident!("{unboxed}_boxed");
    let future = quote!(dyn ::std::future::Future<Output = #output> + ::std::marker::Send);
    let forwarding = parse_quote! {
        fn #name<'this, 'future>(&'this self, request: #request) -> ::std::pin::Pin<Box<#future + 'future>>
        where
            'this: 'future,
            Self: 'future,
        {
            self.#boxed(request)
        }
    };
    let boxing = parse_quote! {
        fn #boxed(&self, request: #request) -> ::std::pin::Pin<Box<#future + '_>> {
            Box::pin(self.#unboxed(request))
        }
    };
    let mut body = std::mem::replace(method, forwarding);
    body.sig.ident = unboxed;
    Ok([boxing, body])
}

/// Writes `Self::WatchStream` as `<Self as Service>::WatchStream`, which is also valid in a plain method.
struct Qualify<'a>(&'a Path);

impl VisitMut for Qualify<'_> {
    fn visit_type_path_mut(&mut self, found: &mut TypePath) {
        let (service, segments) = (self.0, &found.path.segments);
        if segments.len() == 2 && segments[0].ident == "Self" {
            let name = &segments[1];
            *found = parse_quote!(<Self as #service>::#name);
        }
        visit_mut::visit_type_path_mut(self, found);
    }
}
