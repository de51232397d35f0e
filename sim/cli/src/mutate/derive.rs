//! Generates the mutants of a source file, and an instrumented copy of the file with a runtime
//! switch for each mutant.
//!
//! A switch wraps the original code and never duplicates it, so the instrumented code grows with
//! the number of mutants and not with the nesting depth of expressions:
//!
//! | original | instrumented | effect when enabled |
//! |---|---|---|
//! | `a < b` | `less(n, &(a), &(b))` | `a <= b`; likewise the other comparisons, `min` and `max` |
//! | `a == b`, `!a`, `matches!(…)` | `(awake(n) != (a == b))` | negated |
//! | `a && b` | `a && (awake(n) \|\| (b))` | `b` is omitted; likewise with `\|\|` |
//! | `if a {`, `while a {`, `a if b =>` | `if !awake(n) && (awake(m) \|\| (a)) {` | always false; always true |
//! | `7` | `(if awake(n) { 8 } else { 7 })` | incremented |
//! | `self.x = y;`, `self.f();` | `if !awake(n) { self.x = y; }` | the statement is skipped |
//! | `fn f(…) {` | `fn f(…) { if awake(n) { return; }` | the function returns immediately |
//!
//! Tests, constants, patterns, `Debug` and `Display` implementations and macro arguments are not
//! mutated. Some mutants do not compile, for example because a variable is left uninitialized.
//! Those are identified from the compiler's errors and removed.

pub(super) mod probes;

use std::collections::BTreeSet;
use std::ops::Range;

use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{
    Attribute, BinOp, Block, Expr, ExprIf, ExprMatch, ImplItemFn, ItemFn, ItemImpl, ItemMod, Lit,
    Pat, ReturnType, Signature, Stmt, TraitItemFn, Type, UnOp,
};

/// Maximum number of source characters quoted in a mutant's description.
const TEXT_MAX: usize = 48;

/// A change to the source that can be enabled at run time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mutant {
    pub(super) id: u32,
    /// Line number, starting at 1.
    pub(super) line: usize,
    /// Column number, starting at 1.
    pub(super) column: usize,
    /// Description of the change. It is also a key in the reasons file, so its wording must not
    /// change.
    pub(super) change: String,
    /// The name of the function that contains it. Only probes have one.
    pub(super) function: String,
}

/// An instrumented source file and its mutants.
#[derive(Clone, Debug, Default)]
pub(super) struct Instrumented {
    pub(super) text: String,
    pub(super) mutants: Vec<Mutant>,
    /// The first mutant ID that this file does not use.
    pub(super) next: u32,
    /// The byte range of each mutant's switch in `text`.
    switch_ranges: Vec<(Range<usize>, u32)>,
    functions: Vec<Range<usize>>,
}

/// Instruments `source` with a switch for each mutant, numbered from `first`. A mutant in `refused`
/// keeps its ID but gets no switch. `switch` is the path by which the code refers to
/// `quorate_machine::mutant`.
pub(super) fn instrument(
    source: &str,
    switch: &str,
    first: u32,
    refused: &BTreeSet<u32>,
) -> syn::Result<Instrumented> {
    let file = syn::parse_file(source)?;
    let mut weaver = Instrumenter::new(source, switch, first, refused);
    weaver.visit_file(&file);
    weaver.add_test_prologues(&file);
    Ok(weaver.apply_edits(source))
}

/// Instruments only the tests in `source`: each test first enables the mutant that is selected for
/// its process.
pub(super) fn instrument_tests(source: &str, switch: &str) -> syn::Result<String> {
    let file = syn::parse_file(source)?;
    let none = BTreeSet::new();
    let mut weaver = Instrumenter::new(source, switch, 1, &none);
    weaver.add_test_prologues(&file);
    Ok(weaver.apply_edits(source).text)
}

/// Returns the test-only modules that have their own file, such as `#[cfg(test)] mod tests;`, each
/// with its `#[path]` if it has one.
pub(super) fn test_modules(source: &str) -> Vec<(String, Option<String>)> {
    let Ok(file) = syn::parse_file(source) else { return Vec::new() };
    let mut found = Vec::new();
    for item in &file.items {
        if let syn::Item::Mod(module) = item
            && module.content.is_none()
            && is_test(&module.attrs)
        {
            let path = module.attrs.iter().find_map(|attr| match &attr.meta {
                syn::Meta::NameValue(value) if value.path.is_ident("path") => match &value.value {
                    Expr::Lit(literal) => match &literal.lit {
                        Lit::Str(path) => Some(path.value()),
                        _ => None,
                    },
                    _ => None,
                },
                _ => None,
            });
            found.push((module.ident.to_string(), path));
        }
    }
    found
}

/// Returns whether `source` implements `Machine` outside tests.
pub(super) fn has_machine(source: &str) -> bool {
    // If the file does not parse, guess from its text. The syntax error is reported when the file
    // is instrumented.
    let Ok(file) = syn::parse_file(source) else { return source.contains("Machine for ") };
    file.items.iter().any(|item| match item {
        syn::Item::Impl(item) => {
            let of = item.trait_.as_ref().and_then(|(.., path, _)| path.segments.last());
            of.is_some_and(|of| of.ident == "Machine") && !is_test(&item.attrs)
        }
        _ => false,
    })
}

/// Returns whether `source` is the module that implements the switches.
pub(super) fn is_switch(source: &str) -> bool {
    source.contains("pub fn awake(mutant: u32) -> bool")
}

impl Instrumented {
    /// Returns the mutants to blame for a compiler error in the byte range `part`: the innermost
    /// one that contains it, or else those inside it, or else all in the enclosing function.
    pub(super) fn blamed_for(&self, part: &Range<usize>) -> Vec<u32> {
        let around = self
            .switch_ranges
            .iter()
            .filter(|(range, _)| range.start <= part.start && part.end <= range.end);
        if let Some((_, id)) = around.min_by_key(|(range, _)| range.len()) {
            return vec![*id];
        }
        match self.inside(part) {
            meant if !meant.is_empty() => meant,
            _ => self.in_same_function(part),
        }
    }

    /// Returns all mutants of the function that contains the byte range `part`.
    pub(super) fn in_same_function(&self, part: &Range<usize>) -> Vec<u32> {
        self.function(part).map_or_default(|function| self.inside(&function))
    }

    fn inside(&self, whole: &Range<usize>) -> Vec<u32> {
        let inside = |range: &Range<usize>| whole.start <= range.start && range.end <= whole.end;
        self.switch_ranges.iter().filter(|(range, _)| inside(range)).map(|(_, id)| *id).collect()
    }

    fn function(&self, part: &Range<usize>) -> Option<Range<usize>> {
        let around = self
            .functions
            .iter()
            .filter(|function| function.start <= part.start && part.start < function.end);
        around.min_by_key(|function| function.len()).cloned()
    }
}

/// The start or end of a mutant's switch or of a function, which an edit can mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Boundary {
    None,
    Opens(u32),
    Closes(u32),
    Function(bool),
}

/// Replaces `removes` bytes at offset `at` with `text`.
#[derive(Clone, Debug)]
struct Edit {
    at: usize,
    removes: usize,
    text: String,
    mark: Boundary,
}

/// The context of a condition, which determines how the condition is mutated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConditionContext {
    By(BinaryJoin),
    Alone,
    /// A loop condition. It is never forced to true, because the loop would not end.
    Loop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BinaryJoin {
    And,
    Or,
}

struct Instrumenter<'a> {
    source: &'a str,
    switch: &'a str,
    refused: &'a BTreeSet<u32>,
    next: u32,
    edits: Vec<Edit>,
    mutants: Vec<Mutant>,
    /// Whether an enclosing mutant already covers the negation of the next expression to be
    /// visited.
    negation_covered: bool,
}

impl<'a> Instrumenter<'a> {
    fn new(
        source: &'a str,
        switch: &'a str,
        first: u32,
        refused: &'a BTreeSet<u32>,
    ) -> Instrumenter<'a> {
        Instrumenter {
            source,
            switch,
            refused,
            next: first,
            edits: Vec::new(),
            mutants: Vec::new(),
            negation_covered: false,
        }
    }

    /// Inserts code at the start of each test that enables the mutant selected for the process.
    fn add_test_prologues(&mut self, file: &syn::File) {
        let mut tests = TestFinder::default();
        tests.visit_file(file);
        for at in tests.begin {
            self.edit(at, 0, super::units::prologue(self.switch), Boundary::None);
        }
    }

    /// Registers a mutant at `at` and returns its ID, or `None` if the ID is in `refused`.
    fn mutant(&mut self, at: Span, change: impl Into<String>) -> Option<u32> {
        let id = self.next;
        self.next += 1;
        if self.refused.contains(&id) {
            return None;
        }
        let start = at.start();
        let (line, column) = (start.line, start.column + 1);
        let text = self.source.get(bytes(at)).unwrap_or_default();
        let change = format!("`{}` {}", shortened(text), change.into());
        self.mutants.push(Mutant { id, line, column, change, function: String::new() });
        Some(id)
    }

    fn edit(&mut self, at: usize, removes: usize, text: String, mark: Boundary) {
        self.edits.push(Edit { at, removes, text, mark });
    }

    /// Wraps `span` in `before` and `after`, and calls `inside` to visit the wrapped expression.
    fn around(
        &mut self,
        id: Option<u32>,
        span: &Range<usize>,
        (before, after): (&str, &str),
        inside: impl FnOnce(&mut Self),
    ) {
        let Some(id) = id else { return inside(self) };
        let before = before.replace("AWAKE", &format!("{}::awake({id})", self.switch));
        self.edit(span.start, 0, before, Boundary::Opens(id));
        inside(self);
        self.edit(span.end, 0, after.to_owned(), Boundary::Closes(id));
    }

    /// Inserts the switch `text` at offset `at`.
    fn before(&mut self, id: Option<u32>, at: usize, text: &str) {
        if let Some(id) = id {
            self.around(Some(id), &(at..at), (text, ""), |_| ());
        }
    }

    /// Applies all edits to `source`.
    fn apply_edits(mut self, source: &str) -> Instrumented {
        // Edits are recorded in source order, except for those that wrap an expression. The sort is
        // stable, so edits at the same offset keep their order.
        self.edits.sort_by_key(|edit| edit.at);
        let mut woven =
            Instrumented { mutants: self.mutants, next: self.next, ..Instrumented::default() };
        let (mut from, mut open, mut functions) = (0, Vec::new(), Vec::new());
        for Edit { at, removes, text, mark } in self.edits {
            woven.text += source.get(from..at).unwrap_or_default();
            from = at + removes;
            let start = woven.text.len();
            woven.text += &text;
            match mark {
                Boundary::None => {}
                Boundary::Opens(id) => open.push((id, start)),
                Boundary::Closes(id) => {
                    if let Some(n) = open.iter().rposition(|(other, _)| *other == id) {
                        let (id, start) = open.remove(n);
                        woven.switch_ranges.push((start..woven.text.len(), id));
                    }
                }
                Boundary::Function(true) => functions.push(start),
                Boundary::Function(false) => {
                    let opened = functions.pop().unwrap_or(start);
                    woven.functions.push(opened..start);
                }
            }
        }
        woven.text += source.get(from..).unwrap_or_default();
        woven
    }

    fn function(&mut self, attrs: &[Attribute], signature: &Signature, body: &Block) {
        if is_test(attrs) || signature.constness.is_some() {
            return;
        }
        let span = bytes(body.span());
        self.edit(span.start, 0, String::new(), Boundary::Function(true));
        let returns_nothing = matches!(signature.output, ReturnType::Default);
        if body.stmts.len() > 1 {
            for value in early_return_values(&signature.output) {
                let change = format!("returns {value}").trim_end().to_owned();
                let change = if value.is_empty() { "returns at once".to_owned() } else { change };
                let id = self.mutant(signature.ident.span(), change);
                let text = format!(" if AWAKE {{ return {value}; }}");
                self.before(id, span.start + 1, &text);
            }
        }
        self.block(body, returns_nothing);
        self.edit(span.end, 0, String::new(), Boundary::Function(false));
    }

    /// Instruments a block. `is_done` means that the block is evaluated only for its side effects.
    fn block(&mut self, block: &Block, is_done: bool) {
        for (n, statement) in block.stmts.iter().enumerate() {
            match statement {
                Stmt::Expr(expr, Some(semicolon)) if can_be_left_out(expr) => {
                    let span = bytes(expr.span()).start..bytes(semicolon.span()).end;
                    let id = self.mutant(expr.span(), "left out");
                    self.around(id, &span, ("if !AWAKE { ", " }"), |it| it.visit_expr(expr));
                }
                Stmt::Expr(expr, None) if is_done || n + 1 < block.stmts.len() => {
                    self.statement(expr);
                }
                other => self.visit_stmt(other),
            }
        }
    }

    /// Instruments an expression that is evaluated only for its side effects.
    fn statement(&mut self, expr: &Expr) {
        match expr {
            Expr::If(branch) => self.branch(branch, true),
            Expr::Match(choice) => self.match_expr(choice, true),
            Expr::Block(block) => self.block(&block.block, true),
            Expr::Call(_) | Expr::MethodCall(_) | Expr::Assign(_) => {
                let id = self.mutant(expr.span(), "left out");
                let span = bytes(expr.span());
                self.around(id, &span, ("{ if !AWAKE { ", " } }"), |it| it.visit_expr(expr));
            }
            other => self.visit_expr(other),
        }
    }

    fn branch(&mut self, branch: &ExprIf, is_done: bool) {
        // Do not mutate the code of a planted bug: planted bugs are tested separately.
        if !requires_planted_bug(&branch.cond) {
            self.condition(&branch.cond, ConditionContext::Alone);
            self.block(&branch.then_branch, is_done);
        }
        if let Some((_, otherwise)) = &branch.else_branch {
            if is_done { self.statement(otherwise) } else { self.visit_expr(otherwise) }
        }
    }

    fn match_expr(&mut self, choice: &ExprMatch, is_done: bool) {
        self.visit_expr(&choice.expr);
        for arm in &choice.arms {
            self.visit_pat(&arm.pat);
            if is_done { self.statement(&arm.body) } else { self.visit_expr(&arm.body) }
        }
    }

    /// Instruments a condition: one mutant makes it false, and others omit each of its operands.
    fn condition(&mut self, condition: &Expr, joined: ConditionContext) {
        let id = self.mutant(condition.span(), "never holds");
        let span = bytes(condition.span());
        if matches!(condition, Expr::Binary(binary) if matches!(binary.op, BinOp::Or(_))) {
            self.around(id, &span, ("!AWAKE && (", ")"), |it| it.part(condition, joined));
        } else {
            self.around(id, &span, ("!AWAKE && ", ""), |it| it.part(condition, joined));
        }
    }

    fn part(&mut self, part: &Expr, joined: ConditionContext) {
        let span = bytes(part.span());
        match part {
            Expr::Binary(binary) if matches!(binary.op, BinOp::And(_)) => {
                self.part(&binary.left, ConditionContext::By(BinaryJoin::And));
                self.part(&binary.right, ConditionContext::By(BinaryJoin::And));
            }
            Expr::Binary(binary) if matches!(binary.op, BinOp::Or(_)) => {
                self.part(&binary.left, ConditionContext::By(BinaryJoin::Or));
                self.part(&binary.right, ConditionContext::By(BinaryJoin::Or));
            }
            Expr::Let(binding) => self.visit_expr(&binding.expr),
            part if requires_planted_bug(part) => {}
            // `!bug!(…)` is always true when no bug is planted.
            Expr::Unary(not) if requires_planted_bug(&not.expr) => {}
            part => {
                let (change, text) = match joined {
                    ConditionContext::Loop => return self.visit_without_negation(part),
                    ConditionContext::Alone => ("always holds", ("(AWAKE || (", "))")),
                    ConditionContext::By(BinaryJoin::And) => ("left out", ("(AWAKE || (", "))")),
                    ConditionContext::By(BinaryJoin::Or) => ("left out", ("(!AWAKE && (", "))")),
                };
                let id = self.mutant(part.span(), change);
                self.around(id, &span, text, |it| it.visit_without_negation(part));
            }
        }
    }

    /// Visits an expression whose negation is already covered by an enclosing mutant.
    fn visit_without_negation(&mut self, expr: &Expr) {
        self.negation_covered = true;
        self.visit_expr(expr);
        self.negation_covered = false;
    }

    /// Replaces the comparison of `a` and `b` with a call to the switch `function`.
    fn compared(&mut self, expr: &Expr, function: &str, becomes: &str, [a, b]: [&Expr; 2]) {
        let (whole, a_span, b_span) = (bytes(expr.span()), bytes(a.span()), bytes(b.span()));
        let Some(id) = self.mutant(expr.span(), becomes) else {
            self.visit_expr(a);
            return self.visit_expr(b);
        };
        let opens = format!("{}::{function}({id}, &(", self.switch);
        self.edit(whole.start, 0, opens, Boundary::Opens(id));
        self.visit_expr(a);
        self.edit(a_span.end, b_span.start - a_span.end, "), &(".to_owned(), Boundary::None);
        self.visit_expr(b);
        self.edit(whole.end, 0, "))".to_owned(), Boundary::Closes(id));
    }

    fn opposite(&mut self, expr: &Expr, is_judged: bool) {
        if is_judged {
            return visit::visit_expr(self, expr);
        }
        let id = self.mutant(expr.span(), "turned round");
        let span = bytes(expr.span());
        self.around(id, &span, ("(AWAKE != (", "))"), |it| visit::visit_expr(it, expr));
    }
}

impl<'ast> Visit<'ast> for Instrumenter<'_> {
    fn visit_expr(&mut self, expr: &'ast Expr) {
        let is_judged = std::mem::take(&mut self.negation_covered);
        match expr {
            Expr::Paren(inner) if is_judged => self.visit_without_negation(&inner.expr),
            Expr::If(branch) => self.branch(branch, false),
            Expr::Match(choice) => self.match_expr(choice, false),
            Expr::While(round) => {
                self.condition(&round.cond, ConditionContext::Loop);
                self.block(&round.body, true);
            }
            Expr::ForLoop(round) => {
                self.visit_expr(&round.expr);
                self.block(&round.body, true);
            }
            Expr::Loop(round) => self.block(&round.body, true),
            Expr::Binary(binary) => {
                let sides = [&*binary.left, &*binary.right];
                match binary.op {
                    BinOp::And(_) | BinOp::Or(_) => self.part(expr, ConditionContext::Loop),
                    BinOp::Eq(_) | BinOp::Ne(_) => self.opposite(expr, is_judged),
                    BinOp::Lt(_) => self.compared(expr, "less", "with `<=`", sides),
                    BinOp::Le(_) => self.compared(expr, "at_most", "with `<`", sides),
                    BinOp::Gt(_) => self.compared(expr, "more", "with `>=`", sides),
                    BinOp::Ge(_) => self.compared(expr, "at_least", "with `>`", sides),
                    _ => visit::visit_expr(self, expr),
                }
            }
            Expr::Unary(unary) if matches!(unary.op, UnOp::Not(_)) => {
                self.opposite(expr, is_judged);
            }
            Expr::Macro(call) if call.mac.path.is_ident("matches") => {
                self.opposite(expr, is_judged);
            }
            Expr::MethodCall(call)
                if call.args.len() == 1 && (call.method == "min" || call.method == "max") =>
            {
                let (receiver, argument) = (&*call.receiver, &call.args[0]);
                let other = if call.method == "min" { "max" } else { "min" };
                let change = format!("becomes `{other}`");
                let Some(id) = self.mutant(call.method.span(), change) else {
                    return visit::visit_expr(self, expr);
                };
                let (from, to) = (bytes(receiver.span()), bytes(argument.span()));
                let opens = format!("{}::{}({id}, ", self.switch, call.method);
                self.edit(from.start, 0, opens, Boundary::Opens(id));
                self.visit_expr(receiver);
                self.edit(from.end, to.start - from.end, ", ".to_owned(), Boundary::None);
                self.visit_expr(argument);
                self.edit(bytes(expr.span()).end, 0, String::new(), Boundary::Closes(id));
            }
            Expr::Lit(literal) => {
                if let Lit::Int(number) = &literal.lit
                    && let Ok(value) = number.base10_parse::<u64>()
                    && let Some(more) = value.checked_add(1)
                {
                    let id = self.mutant(number.span(), format!("becomes {more}"));
                    let before = format!("(if AWAKE {{ {more}{} }} else {{ ", number.suffix());
                    self.around(id, &bytes(number.span()), (&before, " })"), |_| ());
                }
            }
            // Skip the array length, which must be a constant.
            Expr::Repeat(repeat) => self.visit_expr(&repeat.expr),
            Expr::Const(_) => {}
            _ => visit::visit_expr(self, expr),
        }
    }

    fn visit_block(&mut self, block: &'ast Block) {
        self.block(block, false);
    }

    /// Instruments a pattern's guard, the only part of a pattern that is evaluated.
    fn visit_pat(&mut self, pat: &'ast Pat) {
        if let Pat::Guard(guarded) = pat {
            self.condition(&guarded.guard, ConditionContext::Alone);
        }
    }

    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        self.function(&item.attrs, &item.sig, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast ImplItemFn) {
        self.function(&item.attrs, &item.sig, &item.block);
    }

    fn visit_trait_item_fn(&mut self, item: &'ast TraitItemFn) {
        if let Some(body) = &item.default {
            self.function(&item.attrs, &item.sig, body);
        }
    }

    fn visit_item_mod(&mut self, item: &'ast ItemMod) {
        if !is_test(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_impl(&mut self, item: &'ast ItemImpl) {
        let of = item.trait_.as_ref().and_then(|(.., path, _)| path.segments.last());
        let is_printing = of.is_some_and(|of| of.ident == "Debug" || of.ident == "Display");
        if !is_printing && !is_test(&item.attrs) {
            item.items.iter().for_each(|item| self.visit_impl_item(item));
        }
    }

    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_impl_item_const(&mut self, _: &'ast syn::ImplItemConst) {}
    fn visit_trait_item_const(&mut self, _: &'ast syn::TraitItemConst) {}
    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}
    fn visit_item_enum(&mut self, _: &'ast syn::ItemEnum) {}
    fn visit_type(&mut self, _: &'ast Type) {}
    fn visit_path(&mut self, _: &'ast syn::Path) {}
    fn visit_generic_argument(&mut self, _: &'ast syn::GenericArgument) {}
    fn visit_attribute(&mut self, _: &'ast Attribute) {}
}

/// Collapses the whitespace in `text` and truncates it to [`TEXT_MAX`] characters.
fn shortened(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let text = words.join(" ");
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Collects the offsets at which the bodies of test functions begin.
#[derive(Debug, Default)]
struct TestFinder {
    begin: Vec<usize>,
}

impl TestFinder {
    /// Finds tests inside a macro call such as `proptest!` by the tokens `#[test]` and `fn`.
    fn inside(&mut self, tokens: TokenStream) {
        let (mut is_test, mut is_function) = (false, false);
        for token in tokens {
            match token {
                TokenTree::Group(group) if group.delimiter() == Delimiter::Bracket => {
                    is_test |= group.stream().to_string() == "test";
                }
                TokenTree::Ident(ident) if ident == "fn" => is_function = is_test,
                TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                    if is_function {
                        self.begin.push(bytes(group.span_open()).end);
                    }
                    (is_test, is_function) = (false, false);
                }
                _ => {}
            }
        }
    }
}

impl<'ast> Visit<'ast> for TestFinder {
    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        if item.attrs.iter().any(|attr| attr.path().is_ident("test")) {
            self.begin.push(bytes(item.block.span()).start + 1);
        }
    }

    fn visit_item_macro(&mut self, item: &'ast syn::ItemMacro) {
        // Skip macro definitions: only invocations contain tests.
        if item.ident.is_none() {
            self.inside(item.mac.tokens.clone());
        }
    }
}

fn bytes(span: Span) -> Range<usize> {
    span.byte_range()
}

/// Returns whether `attrs` include `#[test]` or `#[cfg(test)]`.
fn is_test(attrs: &[Attribute]) -> bool {
    attrs.iter().any(|attr| {
        attr.path().is_ident("test")
            || attr.path().is_ident("cfg")
                && matches!(&attr.meta, syn::Meta::List(list)
                    if requires_test(&list.tokens.to_string().replace(' ', "")))
    })
}

fn requires_test(condition: &str) -> bool {
    condition == "test" || condition.starts_with("all(test,")
}

/// Returns whether `condition` can only be true when a planted bug is enabled.
fn requires_planted_bug(condition: &Expr) -> bool {
    match condition {
        Expr::Macro(call) => call.mac.path.segments.last().is_some_and(|name| name.ident == "bug"),
        Expr::Binary(binary) if matches!(binary.op, BinOp::And(_)) => {
            requires_planted_bug(&binary.left) || requires_planted_bug(&binary.right)
        }
        Expr::Paren(inner) => requires_planted_bug(&inner.expr),
        _ => false,
    }
}

/// Returns whether a mutant may skip the statement: a call or an assignment.
fn can_be_left_out(expr: &Expr) -> bool {
    match expr {
        Expr::Call(_) | Expr::MethodCall(_) | Expr::Assign(_) => true,
        Expr::Try(inner) => can_be_left_out(&inner.expr),
        Expr::Binary(binary) => matches!(
            binary.op,
            BinOp::AddAssign(_)
                | BinOp::SubAssign(_)
                | BinOp::MulAssign(_)
                | BinOp::DivAssign(_)
                | BinOp::BitXorAssign(_)
                | BinOp::BitAndAssign(_)
                | BinOp::BitOrAssign(_)
        ),
        _ => false,
    }
}

/// Returns the values that an early-return mutant can return for this return type.
fn early_return_values(output: &ReturnType) -> &'static [&'static str] {
    let ReturnType::Type(_, output) = output else { return &[""] };
    let Type::Path(path) = &**output else { return &[] };
    let name = path.path.segments.last().map(|name| name.ident.to_string());
    match name.as_deref() {
        Some("bool") => &["false", "true"],
        Some("Option") => &["None"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests;
