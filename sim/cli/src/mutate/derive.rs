//! From a source file to its mutants: where something can be changed, and the same text with a switch at each such place.
//!
//! Every change is made by writing around what is there, never by writing it twice, so that what is compiled grows with
//! the number of mutants and not with how deep expressions lie in each other:
//!
//! | in the source | with a switch | awake |
//! |---|---|---|
//! | `a < b` | `less(n, &(a), &(b))` | `a <= b`; likewise the other comparisons, `min` and `max` |
//! | `a == b`, `!a`, `matches!(…)` | `(awake(n) != (a == b))` | the opposite |
//! | `a && b` | `a && (awake(n) \|\| (b))` | `b` is left out; likewise with `\|\|` |
//! | `if a {`, `while a {`, `a if b =>` | `if !awake(n) && (awake(m) \|\| (a)) {` | never; always |
//! | `7` | `(if awake(n) { 8 } else { 7 })` | one more |
//! | `self.x = y;`, `self.f();` | `if !awake(n) { self.x = y; }` | the statement is left out |
//! | `fn f(…) {` | `fn f(…) { if awake(n) { return; }` | the function returns at once |
//!
//! Left alone are tests, constants, patterns, how things are printed, and what is inside of macros. Some changes do not
//! compile, such as a variable that is then never set: the compiler says so, and they are taken out again.

use std::collections::BTreeSet;
use std::ops::Range;

use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{
    Attribute, BinOp, Block, Expr, ExprIf, ExprMatch, ImplItemFn, ItemFn, ItemImpl, ItemMod, Lit,
    Pat, ReturnType, Signature, Stmt, TraitItemFn, Type, UnOp,
};

/// So many characters are told of what is changed.
const TEXT_MAX: usize = 48;

/// A change that can be woken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mutant {
    pub(super) id: u32,
    /// From 1.
    pub(super) line: usize,
    /// From 1.
    pub(super) column: usize,
    /// What is different when it is awake.
    pub(super) change: String,
}

/// A file with its switches.
#[derive(Clone, Debug, Default)]
pub(super) struct Woven {
    pub(super) text: String,
    pub(super) mutants: Vec<Mutant>,
    /// The first number that is free after it.
    pub(super) next: u32,
    /// Where in the text each mutant stands, and each function.
    places: Vec<(Range<usize>, u32)>,
    functions: Vec<Range<usize>>,
}

/// Writes a switch at each place of a file, numbered from `first` on; what is in `refused` keeps its number and gets none.
/// The code calls `switch`, a path to `quorate_machine::mutant`.
pub(super) fn weave(
    source: &str,
    switch: &str,
    first: u32,
    refused: &BTreeSet<u32>,
) -> syn::Result<Woven> {
    let file = syn::parse_file(source)?;
    let mut weaver = Weaver::new(source, switch, first, refused);
    weaver.visit_file(&file);
    weaver.wake_tests(&file);
    Ok(weaver.written(source))
}

/// The same file, but each test wakes the mutant that its process is told of.
pub(super) fn waken(source: &str, switch: &str) -> syn::Result<String> {
    let file = syn::parse_file(source)?;
    let none = BTreeSet::new();
    let mut weaver = Weaver::new(source, switch, 1, &none);
    weaver.wake_tests(&file);
    Ok(weaver.written(source).text)
}

/// The files of modules that only tests have, such as `tests` of `#[cfg(test)] mod tests;`; with their own path, if they
/// are given one.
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

/// Whether something in this file implements `Machine`.
pub(super) fn has_machine(source: &str) -> bool {
    // What is wrong with a file that seems to have one is said when it is to be changed.
    let Ok(file) = syn::parse_file(source) else { return source.contains("Machine for ") };
    file.items.iter().any(|item| match item {
        syn::Item::Impl(item) => {
            let of = item.trait_.as_ref().and_then(|(.., path, _)| path.segments.last());
            of.is_some_and(|of| of.ident == "Machine") && !is_test(&item.attrs)
        }
        _ => false,
    })
}

/// Whether this file is the switches themselves.
pub(super) fn is_switch(source: &str) -> bool {
    source.contains("pub fn awake(mutant: u32) -> bool")
}

impl Woven {
    /// The mutants that the compiler means when it complains about this part of the text: the one there, or those
    /// inside of it; if there are none, all of the function.
    pub(super) fn meant(&self, part: &Range<usize>) -> Vec<u32> {
        let around = self
            .places
            .iter()
            .filter(|(place, _)| place.start <= part.start && part.end <= place.end);
        if let Some((_, id)) = around.min_by_key(|(place, _)| place.len()) {
            return vec![*id];
        }
        match self.inside(part) {
            meant if !meant.is_empty() => meant,
            _ => self.all_around(part),
        }
    }

    /// All mutants of the function that this part of the text is in.
    pub(super) fn all_around(&self, part: &Range<usize>) -> Vec<u32> {
        self.function(part).map(|function| self.inside(&function)).unwrap_or_default()
    }

    fn inside(&self, whole: &Range<usize>) -> Vec<u32> {
        let inside = |place: &Range<usize>| whole.start <= place.start && place.end <= whole.end;
        self.places.iter().filter(|(place, _)| inside(place)).map(|(_, id)| *id).collect()
    }

    fn function(&self, part: &Range<usize>) -> Option<Range<usize>> {
        let around = self
            .functions
            .iter()
            .filter(|function| function.start <= part.start && part.start < function.end);
        around.min_by_key(|function| function.len()).cloned()
    }
}

/// What an edit begins or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    None,
    Opens(u32),
    Closes(u32),
    Function(bool),
}

/// Instead of `removes` bytes from `at` on comes `text`.
#[derive(Clone, Debug)]
struct Edit {
    at: usize,
    removes: usize,
    text: String,
    mark: Mark,
}

/// Where a condition stands, which says what it means to leave it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joined {
    By(BinaryJoin),
    Alone,
    /// Of a loop, which would never end if it always held.
    Loop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BinaryJoin {
    And,
    Or,
}

struct Weaver<'a> {
    source: &'a str,
    switch: &'a str,
    refused: &'a BTreeSet<u32>,
    next: u32,
    edits: Vec<Edit>,
    mutants: Vec<Mutant>,
    /// Whether somebody already tries the opposite of the expression that is visited next.
    is_judged: bool,
}

impl<'a> Weaver<'a> {
    fn new(source: &'a str, switch: &'a str, first: u32, refused: &'a BTreeSet<u32>) -> Weaver<'a> {
        Weaver {
            source,
            switch,
            refused,
            next: first,
            edits: Vec::new(),
            mutants: Vec::new(),
            is_judged: false,
        }
    }

    /// Has each test wake what its process is told of.
    fn wake_tests(&mut self, file: &syn::File) {
        let mut tests = Tests::default();
        tests.visit_file(file);
        for at in tests.begin {
            self.edit(at, 0, super::units::beginning(self.switch), Mark::None);
        }
    }

    /// A mutant at this place; none if it was refused.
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
        self.mutants.push(Mutant { id, line, column, change });
        Some(id)
    }

    fn edit(&mut self, at: usize, removes: usize, text: String, mark: Mark) {
        self.edits.push(Edit { at, removes, text, mark });
    }

    /// Writes before and after an expression, and goes into it between.
    fn around(
        &mut self,
        id: Option<u32>,
        span: &Range<usize>,
        (before, after): (&str, &str),
        inside: impl FnOnce(&mut Self),
    ) {
        let Some(id) = id else { return inside(self) };
        let before = before.replace("AWAKE", &format!("{}::awake({id})", self.switch));
        self.edit(span.start, 0, before, Mark::Opens(id));
        inside(self);
        self.edit(span.end, 0, after.to_owned(), Mark::Closes(id));
    }

    /// Writes only before something.
    fn before(&mut self, id: Option<u32>, at: usize, text: &str) {
        if let Some(id) = id {
            self.around(Some(id), &(at..at), (text, ""), |_| ());
        }
    }

    /// The text with all edits made.
    fn written(mut self, source: &str) -> Woven {
        // They were noted in the order of the text, but for what is written before and after a whole; what stands at one
        // place keeps its order.
        self.edits.sort_by_key(|edit| edit.at);
        let mut woven = Woven { mutants: self.mutants, next: self.next, ..Woven::default() };
        let (mut from, mut open, mut functions) = (0, Vec::new(), Vec::new());
        for Edit { at, removes, text, mark } in self.edits {
            woven.text += source.get(from..at).unwrap_or_default();
            from = at + removes;
            let start = woven.text.len();
            woven.text += &text;
            match mark {
                Mark::None => {}
                Mark::Opens(id) => open.push((id, start)),
                Mark::Closes(id) => {
                    if let Some(n) = open.iter().rposition(|(other, _)| *other == id) {
                        let (id, start) = open.remove(n);
                        woven.places.push((start..woven.text.len(), id));
                    }
                }
                Mark::Function(true) => functions.push(start),
                Mark::Function(false) => {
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
        self.edit(span.start, 0, String::new(), Mark::Function(true));
        let returns_nothing = matches!(signature.output, ReturnType::Default);
        if body.stmts.len() > 1 {
            for value in at_once(&signature.output) {
                let change = format!("returns {value}").trim_end().to_owned();
                let change = if value.is_empty() { "returns at once".to_owned() } else { change };
                let id = self.mutant(signature.ident.span(), change);
                let text = format!(" if AWAKE {{ return {value}; }}");
                self.before(id, span.start + 1, &text);
            }
        }
        self.block(body, returns_nothing);
        self.edit(span.end, 0, String::new(), Mark::Function(false));
    }

    /// A block; `is_done` if it is there for what it does, and not for a value.
    fn block(&mut self, block: &Block, is_done: bool) {
        for (n, statement) in block.stmts.iter().enumerate() {
            match statement {
                Stmt::Expr(expr, Some(semicolon)) if can_be_left_out(expr) => {
                    let span = bytes(expr.span()).start..bytes(semicolon.span()).end;
                    let id = self.mutant(expr.span(), "left out");
                    self.around(id, &span, ("if !AWAKE { ", " }"), |it| it.visit_expr(expr));
                }
                Stmt::Expr(expr, None) if is_done || n + 1 < block.stmts.len() => self.done(expr),
                other => self.visit_stmt(other),
            }
        }
    }

    /// An expression that is there for what it does.
    fn done(&mut self, expr: &Expr) {
        match expr {
            Expr::If(branch) => self.branch(branch, true),
            Expr::Match(choice) => self.choice(choice, true),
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
        // What a planted bug does wrong is tried elsewhere.
        if !asks_for_a_bug(&branch.cond) {
            self.condition(&branch.cond, Joined::Alone);
            self.block(&branch.then_branch, is_done);
        }
        if let Some((_, otherwise)) = &branch.else_branch {
            if is_done { self.done(otherwise) } else { self.visit_expr(otherwise) }
        }
    }

    fn choice(&mut self, choice: &ExprMatch, is_done: bool) {
        self.visit_expr(&choice.expr);
        for arm in &choice.arms {
            self.visit_pat(&arm.pat);
            if is_done { self.done(&arm.body) } else { self.visit_expr(&arm.body) }
        }
    }

    /// A condition as a whole: it never holds, or each part of it is left out.
    fn condition(&mut self, condition: &Expr, joined: Joined) {
        let id = self.mutant(condition.span(), "never holds");
        let span = bytes(condition.span());
        if matches!(condition, Expr::Binary(binary) if matches!(binary.op, BinOp::Or(_))) {
            self.around(id, &span, ("!AWAKE && (", ")"), |it| it.part(condition, joined));
        } else {
            self.around(id, &span, ("!AWAKE && ", ""), |it| it.part(condition, joined));
        }
    }

    fn part(&mut self, part: &Expr, joined: Joined) {
        let span = bytes(part.span());
        match part {
            Expr::Binary(binary) if matches!(binary.op, BinOp::And(_)) => {
                self.part(&binary.left, Joined::By(BinaryJoin::And));
                self.part(&binary.right, Joined::By(BinaryJoin::And));
            }
            Expr::Binary(binary) if matches!(binary.op, BinOp::Or(_)) => {
                self.part(&binary.left, Joined::By(BinaryJoin::Or));
                self.part(&binary.right, Joined::By(BinaryJoin::Or));
            }
            Expr::Let(binding) => self.visit_expr(&binding.expr),
            part if asks_for_a_bug(part) => {}
            // That none is planted always holds.
            Expr::Unary(not) if asks_for_a_bug(&not.expr) => {}
            part => {
                let (change, text) = match joined {
                    Joined::Loop => return self.judged(part),
                    Joined::Alone => ("always holds", ("(AWAKE || (", "))")),
                    Joined::By(BinaryJoin::And) => ("left out", ("(AWAKE || (", "))")),
                    Joined::By(BinaryJoin::Or) => ("left out", ("(!AWAKE && (", "))")),
                };
                let id = self.mutant(part.span(), change);
                self.around(id, &span, text, |it| it.judged(part));
            }
        }
    }

    /// An expression whose opposite is tried already.
    fn judged(&mut self, expr: &Expr) {
        self.is_judged = true;
        self.visit_expr(expr);
        self.is_judged = false;
    }

    /// Two operands that a function compares in place of the operator between them.
    fn compared(&mut self, expr: &Expr, function: &str, becomes: &str, [a, b]: [&Expr; 2]) {
        let (whole, a_span, b_span) = (bytes(expr.span()), bytes(a.span()), bytes(b.span()));
        let Some(id) = self.mutant(expr.span(), becomes) else {
            self.visit_expr(a);
            return self.visit_expr(b);
        };
        let opens = format!("{}::{function}({id}, &(", self.switch);
        self.edit(whole.start, 0, opens, Mark::Opens(id));
        self.visit_expr(a);
        self.edit(a_span.end, b_span.start - a_span.end, "), &(".to_owned(), Mark::None);
        self.visit_expr(b);
        self.edit(whole.end, 0, "))".to_owned(), Mark::Closes(id));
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

impl<'ast> Visit<'ast> for Weaver<'_> {
    fn visit_expr(&mut self, expr: &'ast Expr) {
        let is_judged = std::mem::take(&mut self.is_judged);
        match expr {
            Expr::Paren(inner) if is_judged => self.judged(&inner.expr),
            Expr::If(branch) => self.branch(branch, false),
            Expr::Match(choice) => self.choice(choice, false),
            Expr::While(round) => {
                self.condition(&round.cond, Joined::Loop);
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
                    BinOp::And(_) | BinOp::Or(_) => self.part(expr, Joined::Loop),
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
                self.edit(from.start, 0, opens, Mark::Opens(id));
                self.visit_expr(receiver);
                self.edit(from.end, to.start - from.end, ", ".to_owned(), Mark::None);
                self.visit_expr(argument);
                self.edit(bytes(expr.span()).end, 0, String::new(), Mark::Closes(id));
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
            // A length is a constant.
            Expr::Repeat(repeat) => self.visit_expr(&repeat.expr),
            Expr::Const(_) => {}
            _ => visit::visit_expr(self, expr),
        }
    }

    fn visit_block(&mut self, block: &'ast Block) {
        self.block(block, false);
    }

    /// Of a pattern, only its guard is an expression that runs.
    fn visit_pat(&mut self, pat: &'ast Pat) {
        if let Pat::Guard(guarded) = pat {
            self.condition(&guarded.guard, Joined::Alone);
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

/// As much of an expression as a line has room for.
fn shortened(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let text = words.join(" ");
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Where the bodies of tests begin.
#[derive(Debug, Default)]
struct Tests {
    begin: Vec<usize>,
}

impl Tests {
    /// Tests inside of a macro, such as `proptest!`, are told by their first words.
    fn inside(&mut self, tokens: TokenStream) {
        let (mut is_test, mut is_function) = (false, false);
        for token in tokens {
            match token {
                TokenTree::Group(group) if group.delimiter() == Delimiter::Bracket => {
                    is_test |= group.stream().to_string() == "test";
                }
                TokenTree::Ident(word) if word == "fn" => is_function = is_test,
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

impl<'ast> Visit<'ast> for Tests {
    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        if item.attrs.iter().any(|attr| attr.path().is_ident("test")) {
            self.begin.push(bytes(item.block.span()).start + 1);
        }
    }

    fn visit_item_macro(&mut self, item: &'ast syn::ItemMacro) {
        // What a macro is made of is no test yet.
        if item.ident.is_none() {
            self.inside(item.mac.tokens.clone());
        }
    }
}

fn bytes(span: Span) -> Range<usize> {
    span.byte_range()
}

/// Whether something is there for tests alone.
fn is_test(attrs: &[Attribute]) -> bool {
    attrs.iter().any(|attr| {
        attr.path().is_ident("test")
            || attr.path().is_ident("cfg")
                && matches!(&attr.meta, syn::Meta::List(list)
                    if list.tokens.to_string() == "test")
    })
}

/// Whether a condition holds only when a planted bug is there.
fn asks_for_a_bug(condition: &Expr) -> bool {
    match condition {
        Expr::Macro(call) => call.mac.path.segments.last().is_some_and(|name| name.ident == "bug"),
        Expr::Binary(binary) if matches!(binary.op, BinOp::And(_)) => {
            asks_for_a_bug(&binary.left) || asks_for_a_bug(&binary.right)
        }
        Expr::Paren(inner) => asks_for_a_bug(&inner.expr),
        _ => false,
    }
}

/// Whether a statement can be missing.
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

/// What a function of this type can return without doing anything.
fn at_once(output: &ReturnType) -> &'static [&'static str] {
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
