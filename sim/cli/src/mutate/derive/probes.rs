//! Instruments a source file with probes: switches that change nothing, and only record that they
//! were reached. There is one at the start of each function, each block of an `if` or a
//! `let … else`, and each arm of a `match`. Code that no passing run can enter gets none: a `match`
//! on a type without values, and a branch that only panics.

use std::collections::BTreeSet;

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Block, Expr, Signature, Stmt, Visibility};

use super::{Instrumented, Instrumenter, bytes, is_test};

/// Ends the description of a probe at the start of a public function, after its quoted name.
pub(in crate::mutate) const PUBLIC_FUNCTION: &str = "is called";
const BRANCH: &str = "is entered";

/// Like [`instrument`](super::instrument), with probes in place of mutants.
pub(in crate::mutate) fn instrument(
    source: &str,
    switch: &str,
    first: u32,
    refused: &BTreeSet<u32>,
) -> syn::Result<Instrumented> {
    let mut prober = Prober(Instrumenter::new(source, switch, first, refused));
    prober.visit_file(&syn::parse_file(source)?);
    Ok(prober.0.apply_edits(source))
}

fn is_dead_end(block: &Block) -> bool {
    matches!(&block.stmts[..], [Stmt::Expr(only, _)] if never_completes(only))
}

fn never_completes(expr: &Expr) -> bool {
    match expr {
        Expr::Match(it) => it.arms.is_empty(),
        Expr::Macro(it) => it.mac.path.is_ident("panic") || it.mac.path.is_ident("unreachable"),
        Expr::Block(it) => is_dead_end(&it.block),
        _ => false,
    }
}

struct Prober<'a>(Instrumenter<'a>);

impl Prober<'_> {
    fn probe(&mut self, block: &Block, named: Span, description: &str) {
        if is_dead_end(block) {
            return;
        }
        let id = self.0.mutant(named, description);
        self.0.before(id, bytes(block.span()).start + 1, " let _ = AWAKE;");
    }

    fn branch(&mut self, expr: &Expr) {
        if let Expr::Block(it) = expr {
            self.probe(&it.block, it.span(), BRANCH);
        }
    }

    fn function(&mut self, attrs: &[Attribute], vis: &Visibility, sig: &Signature, body: &Block) {
        if !is_test(attrs) && sig.constness.is_none() {
            let is_public = matches!(vis, Visibility::Public(_));
            let first = self.0.mutants.len();
            self.probe(body, sig.ident.span(), if is_public { PUBLIC_FUNCTION } else { BRANCH });
            self.visit_block(body);
            self.0.mutants[first..].iter_mut().for_each(|it| it.function = sig.ident.to_string());
        }
    }
}

impl<'ast> Visit<'ast> for Prober<'_> {
    fn visit_expr_if(&mut self, it: &'ast syn::ExprIf) {
        self.probe(&it.then_branch, it.then_branch.span(), BRANCH);
        it.else_branch.iter().for_each(|(_, otherwise)| self.branch(otherwise));
        visit::visit_expr_if(self, it);
    }

    fn visit_local_init(&mut self, it: &'ast syn::LocalInit) {
        it.diverge.iter().for_each(|(_, otherwise)| self.branch(otherwise));
        visit::visit_local_init(self, it);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        if never_completes(&arm.body) {
            return;
        }
        let (id, body) = (self.0.mutant(arm.pat.span(), BRANCH), bytes(arm.body.span()));
        self.0.before(id, body.start, "{ let _ = AWAKE; ");
        self.visit_expr(&arm.body);
        if id.is_some() {
            self.0.edit(body.end, 0, " }".to_owned(), super::Boundary::None);
        }
    }

    fn visit_item_fn(&mut self, it: &'ast syn::ItemFn) {
        self.function(&it.attrs, &it.vis, &it.sig, &it.block);
    }

    fn visit_impl_item_fn(&mut self, it: &'ast syn::ImplItemFn) {
        self.function(&it.attrs, &it.vis, &it.sig, &it.block);
    }

    fn visit_trait_item_fn(&mut self, it: &'ast syn::TraitItemFn) {
        if let Some(body) = &it.default {
            self.function(&it.attrs, &Visibility::Inherited, &it.sig, body);
        }
    }

    fn visit_item_mod(&mut self, it: &'ast syn::ItemMod) {
        if !is_test(&it.attrs) {
            visit::visit_item_mod(self, it);
        }
    }

    fn visit_item_impl(&mut self, it: &'ast syn::ItemImpl) {
        let of = it.trait_.as_ref().and_then(|(.., path, _)| path.segments.last());
        let is_printing = of.is_some_and(|of| of.ident == "Debug" || of.ident == "Display");
        if !is_printing && !is_test(&it.attrs) {
            visit::visit_item_impl(self, it);
        }
    }

    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_impl_item_const(&mut self, _: &'ast syn::ImplItemConst) {}
    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}
    fn visit_expr_const(&mut self, _: &'ast syn::ExprConst) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_function_and_branch_gets_a_probe() {
        let source = "pub fn f() { let A = a else { return }; match b { B => if c {1} else {2}, } }
            const fn g() { if d {} } fn h() { match e {} } fn i() { unreachable!() }
            #[cfg(all(test, unix))] fn j() {}";
        let Instrumented { text, mutants, .. } = instrument(source, "m", 1, &[4].into()).unwrap();
        let expected = "pub fn f() {P1 let A = a else {P2 return }; \
            match b { B => {P3 if c {1} else {P52} }, } }";
        let probe = |text: String, id| {
            text.replace(&format!(" let _ = m::awake({id});"), &format!("P{id}"))
        };
        let text = (1..=5).fold(text, probe);
        assert_eq!(text.lines().next(), Some(expected));
        assert_eq!((mutants.len(), &*mutants[0].change), (4, "`f` is called"));
        assert!(mutants.iter().all(|it| it.function == "f"));
    }
}
