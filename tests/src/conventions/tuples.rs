//! Checks that tuples do not hide several things in one statement or one parameter. Clippy has no lint for this.

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Expr, ExprAssign, FnArg, Local, Pat, PatType, Signature, Type};

use crate::support::sources::{assert_no_problems, sources};

/// Collects the lines of a file that misuse a tuple, each with its remedy.
#[derive(Default)]
struct TupleVisitor {
    problems: Vec<(usize, &'static str)>,
}

// === impl TupleVisitor ===

impl TupleVisitor {
    fn report(&mut self, node: &impl Spanned, remedy: &'static str) {
        self.problems.push((node.span().start().line, remedy));
    }
}

impl Visit<'_> for TupleVisitor {
    fn visit_local(&mut self, local: &Local) {
        // `let ... else` matches its values together, as `match` does
        let value = local.init.as_ref().filter(|init| init.diverge.is_none()).map(|init| &*init.expr);
        if is_tuple_pattern(&local.pat) && matches!(value, Some(Expr::Tuple(_))) {
            self.report(local, "use one `let` for each value");
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &ExprAssign) {
        if let (Expr::Tuple(_), Expr::Tuple(_)) = (&*assignment.left, &*assignment.right) {
            self.report(assignment, "use one assignment for each value");
        }
        visit::visit_expr_assign(self, assignment);
    }

    fn visit_signature(&mut self, signature: &Signature) {
        for parameter in &signature.inputs {
            if let FnArg::Typed(PatType { pat, ty, .. }) = parameter
                && (is_tuple_pattern(pat) || matches!(&**ty, Type::Tuple(tuple) if tuple.elems.len() > 1))
            {
                self.report(parameter, "use plain parameters, or a struct with a name");
            }
        }
    }
}

fn is_tuple_pattern(pattern: &Pat) -> bool {
    match pattern {
        Pat::Tuple(tuple) => tuple.elems.len() > 1,
        Pat::Type(typed) => is_tuple_pattern(&typed.pat),
        _ => false,
    }
}

fn misused_tuples(source: &str) -> Vec<(usize, &'static str)> {
    let mut visitor = TupleVisitor::default();
    visitor.visit_file(&syn::parse_file(source).unwrap());
    visitor.problems
}

#[test]
fn a_let_binds_one_thing_and_parameters_are_no_tuples() {
    let mut problems = Vec::new();
    for (name, source) in sources() {
        problems.extend(misused_tuples(&source).iter().map(|(line, remedy)| format!("{name}:{line}: {remedy}")));
    }
    assert_no_problems(&problems);
}

#[test]
fn only_tuples_that_hide_several_things_are_reported() {
    let source = "
        fn reported((a, b): (u8, u8), pair: (u8, u8)) {
            let (mut c, mut d): (u8, u8) = (1, 2);
            (c, d) = (d, c);
        }

        fn accepted(pairs: &[(u8, u8)]) {
            let (sender, receiver) = channel();
            let (Some(a), Some(b)) = (first(), second()) else { return };
            pairs.iter().map(|(a, b)| a + b);
        }";

    let lines: Vec<usize> = misused_tuples(source).iter().map(|(line, _)| *line).collect();
    assert_eq!(lines, [2, 2, 3, 4]);
}
