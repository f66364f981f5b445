//! Translates expressions. Operators that minijinja implements differently than Python become filters or functions:
//! `a % b` becomes `a|_modulo(b)`, and `a + b` becomes `_add(a, b)`.

use minijinja::machinery::Span;
use minijinja::machinery::ast::{
    BinOp, BinOpKind, Call, CallArg, Compare, CompareOpKind, Const, Expr, GetAttr, GetItem, Slice, Spanned, UnaryOpKind,
};

use super::{Result, Translator, unsupported};
use crate::builtins::NOT_IMPLEMENTED;
use crate::method::is_method_name;

/// The precedence of a translated expression, from the loosest to the tightest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    If,
    Or,
    And,
    Not,
    Compare,
    Filter,
    Primary,
}

impl Translator {
    /// Writes an expression, in parentheses if it binds less tightly than `min_precedence`.
    pub(super) fn write_expr(&mut self, expr: &Expr<'_>, min_precedence: Precedence) -> Result {
        if precedence(expr) < min_precedence {
            self.push("(");
            self.write_without_parentheses(expr)?;
            self.push(")");
            return Ok(());
        }
        self.write_without_parentheses(expr)
    }

    fn write_without_parentheses(&mut self, expr: &Expr<'_>) -> Result {
        match expr {
            Expr::Var(var) => self.write_variable(var.id, var.span()),
            Expr::Const(value) => self.write_constant(value),
            Expr::List(list) => self.write_sequence("[", &list.items, "]"),
            Expr::Tuple(tuple) => {
                self.write_sequence("(", &tuple.items, if tuple.items.len() == 1 { ",)" } else { ")" })
            }
            Expr::Map(map) => self.write_map(&map.keys, &map.values),
            Expr::IfExpr(cond) => {
                self.write_expr(&cond.true_expr, Precedence::Or)?;
                self.push(" if ");
                self.write_expr(&cond.test_expr, Precedence::Or)?;
                if let Some(alternative) = &cond.false_expr {
                    self.push(" else ");
                    self.write_expr(alternative, Precedence::If)?;
                }
                Ok(())
            }
            Expr::UnaryOp(op) => match op.op {
                UnaryOpKind::Not => {
                    self.push("not ");
                    self.write_expr(&op.expr, Precedence::Not)
                }
                UnaryOpKind::Neg => {
                    self.write_expr(&op.expr, Precedence::Filter)?;
                    self.push("|_negate");
                    Ok(())
                }
            },
            Expr::BinOp(op) => self.write_operator(op),
            Expr::Compare(compare) => self.write_comparison(compare),
            Expr::GetAttr(attr) => self.write_attribute(attr),
            Expr::GetItem(item) if is_plain_key(item) => {
                self.write_expr(&item.expr, Precedence::Primary)?;
                self.write_sequence("[", std::slice::from_ref(&item.subscript_expr), "]")
            }
            Expr::GetItem(item) => self.write_as_filter("_item", &item.expr, &item.subscript_expr),
            Expr::Slice(slice) => self.write_slice(slice),
            Expr::Call(call) => self.write_call(call),
            Expr::Filter(_) => self.write_filters(expr),
            Expr::Test(test) => {
                check_implemented(test.name, test.span())?;
                self.write_expr(&test.expr, Precedence::Filter)?;
                self.push(" is ");
                self.push(test.name);
                self.write_arguments(&test.args)
            }
        }
    }

    /// Writes the name of a variable, and records where it is read.
    fn write_variable(&mut self, name: &str, span: Span) -> Result {
        let is_in_macro = self.macro_depth > 0;
        if is_in_macro && matches!(name, "varargs" | "kwargs") {
            return unsupported(span, name);
        }
        self.push(name);

        let is_in_scope = is_in_macro || self.scope_depth > 0;
        let names = if is_in_scope { &mut self.scoped_reads } else { &mut self.top_level_names };
        names.insert(name.to_owned());
        if is_in_macro {
            self.macro_reads.insert(name.to_owned());
        }
        Ok(())
    }

    fn write_map(&mut self, keys: &[Expr<'_>], values: &[Expr<'_>]) -> Result {
        self.push("{");
        for (index, (key, value)) in keys.iter().zip(values).enumerate() {
            self.push_comma_before(index);
            self.write_expr(key, Precedence::If)?;
            self.push(": ");
            self.write_expr(value, Precedence::If)?;
        }
        self.push("}");
        Ok(())
    }

    /// Writes the sequence of a loop, with a check that Python can iterate over it.
    pub(super) fn write_iterable(&mut self, iter: &Expr<'_>) -> Result {
        self.write_expr(iter, Precedence::Filter)?;
        self.push("|_iterable");
        Ok(())
    }

    fn write_attribute(&mut self, attr: &Spanned<GetAttr<'_>>) -> Result {
        if attr.name.starts_with("__") {
            return unsupported(attr.span(), attr.name);
        }

        if is_method_name(attr.name) {
            self.write_expr(&attr.expr, Precedence::Filter)?;
            self.push("|_attribute('");
            self.push(attr.name);
            self.push("')");
            return Ok(());
        }

        self.write_expr(&attr.expr, Precedence::Primary)?;
        self.push(".");
        self.push(attr.name);
        Ok(())
    }

    fn write_constant(&mut self, constant: &Const) -> Result {
        let value = &constant.value;
        if let Some(text) = value.as_str() {
            self.write_string(text);
        } else if value.is_number() && !value.is_integer() {
            // infinity has no literal
            let number = f64::try_from(value.clone()).unwrap_or(f64::INFINITY);
            self.push(&if number.is_finite() { format!("{number:?}") } else { "1e999".to_owned() });
        } else if value.is_none() {
            self.push("none");
        } else {
            self.push(&value.to_string());
        }
        Ok(())
    }

    /// Writes a string literal.
    pub(super) fn write_string(&mut self, text: &str) {
        self.push("\"");
        self.push(&text.replace('\\', "\\\\").replace('"', "\\\""));
        self.push("\"");
    }

    fn write_sequence(&mut self, open: &str, items: &[Expr<'_>], close: &str) -> Result {
        self.push(open);
        for (index, item) in items.iter().enumerate() {
            self.push_comma_before(index);
            self.write_expr(item, Precedence::If)?;
        }
        self.push(close);
        Ok(())
    }

    /// Writes `operand|name(argument)`.
    fn write_as_filter(&mut self, name: &str, operand: &Expr<'_>, argument: &Expr<'_>) -> Result {
        self.write_expr(operand, Precedence::Filter)?;
        self.push("|");
        self.push(name);
        self.write_sequence("(", std::slice::from_ref(argument), ")")
    }

    fn write_operator(&mut self, op: &BinOp<'_>) -> Result {
        let (symbol, left_min, right_min) = match op.op {
            BinOpKind::ScOr => (" or ", Precedence::Or, Precedence::And),
            BinOpKind::ScAnd => (" and ", Precedence::And, Precedence::Not),
            BinOpKind::Eq => (" == ", Precedence::Filter, Precedence::Filter),
            BinOpKind::Ne => (" != ", Precedence::Filter, Precedence::Filter),
            BinOpKind::Sub => return self.write_native("-", op),
            BinOpKind::Div => return self.write_native("/", op),
            BinOpKind::FloorDiv => return self.write_native("//", op),
            BinOpKind::Pow => return self.write_native("**", op),
            BinOpKind::Add => return self.write_chain("_add", op),
            BinOpKind::Mul => return self.write_as_filter("_multiply", &op.left, &op.right),
            BinOpKind::Rem => return self.write_as_filter("_modulo", &op.left, &op.right),
            BinOpKind::Concat => return self.write_chain("_concat", op),
            BinOpKind::Lt => return self.write_compare_chain(&op.left, [("<", &op.right)]),
            BinOpKind::Lte => return self.write_compare_chain(&op.left, [("<=", &op.right)]),
            BinOpKind::Gt => return self.write_compare_chain(&op.left, [(">", &op.right)]),
            BinOpKind::Gte => return self.write_compare_chain(&op.left, [(">=", &op.right)]),
            BinOpKind::In => return self.write_compare_chain(&op.left, [("in", &op.right)]),
        };
        self.write_expr(&op.left, left_min)?;
        self.push(symbol);
        self.write_expr(&op.right, right_min)
    }

    /// Writes a chain such as `a ~ b ~ c` or `a + b + c` as one call, so that long texts are not copied for each
    /// operator. It calls a function, because a filter costs fuel for each byte of its input.
    fn write_chain(&mut self, name: &str, op: &BinOp<'_>) -> Result {
        let kind = std::mem::discriminant(&op.op);
        let mut first = &op.left;
        let mut others = vec![&op.right];
        while let Expr::BinOp(op) = first
            && std::mem::discriminant(&op.op) == kind
        {
            others.push(&op.right);
            first = &op.left;
        }

        self.push(name);
        self.push("(");
        self.write_expr(first, Precedence::If)?;
        for other in others.into_iter().rev() {
            self.push(", ");
            self.write_expr(other, Precedence::If)?;
        }
        self.push(")");
        Ok(())
    }

    /// Writes an operator on numbers that minijinja implements itself.
    fn write_native(&mut self, symbol: &str, op: &BinOp<'_>) -> Result {
        self.push("(");
        self.write_expr(&op.left, Precedence::Filter)?;
        self.push(symbol);
        self.write_expr(&op.right, Precedence::Filter)?;
        self.push(")");
        Ok(())
    }

    fn write_comparison(&mut self, compare: &Compare<'_>) -> Result {
        let symbol = |op: CompareOpKind| match op {
            CompareOpKind::Eq => "==",
            CompareOpKind::Ne => "!=",
            CompareOpKind::Lt => "<",
            CompareOpKind::Lte => "<=",
            CompareOpKind::Gt => ">",
            CompareOpKind::Gte => ">=",
            CompareOpKind::In => "in",
            CompareOpKind::NotIn => "not in",
        };
        self.write_compare_chain(&compare.expr, compare.ops.iter().map(|op| (symbol(op.op), &op.expr)))
    }

    /// Writes `first|_compare(symbol, operand, ...)`.
    fn write_compare_chain<'e, 's: 'e>(
        &mut self,
        first: &'e Expr<'s>,
        others: impl IntoIterator<Item = (&'static str, &'e Expr<'s>)>,
    ) -> Result {
        let others: Vec<_> = others.into_iter().collect();
        if let [(symbol, second), rest @ ..] = others.as_slice()
            && !rest.is_empty()
            && is_repeatable(second)
        {
            // evaluate the third operand only if the first comparison holds, like Python
            self.push("(");
            self.write_compare_chain(first, [(*symbol, *second)])?;
            self.push(" and ");
            self.write_compare_chain(second, rest.iter().copied())?;
            self.push(")");
            return Ok(());
        }

        self.write_expr(first, Precedence::Filter)?;
        self.push("|_compare(");
        for (index, (symbol, other)) in others.into_iter().enumerate() {
            self.push(if index > 0 { ", '" } else { "'" });
            self.push(symbol);
            self.push("', ");
            self.write_expr(other, Precedence::If)?;
        }
        self.push(")");
        Ok(())
    }

    fn write_slice(&mut self, slice: &Slice<'_>) -> Result {
        // Jinja reports this error only in places where it folds constants
        if matches!(&slice.expr, Expr::Const(constant) if constant.value.as_str().is_none())
            || matches!(slice.expr, Expr::Map(_))
        {
            return unsupported(slice.expr.span(), "a slice of a constant that is not a sequence");
        }

        self.write_expr(&slice.expr, Precedence::Filter)?;
        self.push("|_slice(");
        for (index, bound) in [&slice.start, &slice.stop, &slice.step].into_iter().enumerate() {
            self.push_comma_before(index);
            match bound {
                Some(bound) => self.write_expr(bound, Precedence::If)?,
                None => self.push("none"),
            }
        }
        self.push(")");
        Ok(())
    }

    pub(super) fn write_call(&mut self, call: &Call<'_>) -> Result {
        match (&call.expr, call.args.as_slice()) {
            (Expr::Var(var), [CallArg::Pos(items)]) if var.id == "loop" => {
                self.push("loop(");
                self.write_iterable(items)?;
                self.push(")");
                return Ok(());
            }
            // this would be a division by zero
            (Expr::GetAttr(attr), [] | [CallArg::PosSplat(_) | CallArg::KwargSplat(_), ..]) if attr.name == "cycle" => {
                return unsupported(attr.span(), "loop.cycle without items");
            }
            (Expr::GetAttr(attr), _) => {
                self.write_expr(&attr.expr, Precedence::Primary)?;
                self.push(".");
                self.push(attr.name);
            }
            (callee, _) => self.write_expr(callee, Precedence::Primary)?,
        }

        self.write_arguments(&call.args)
    }

    fn write_arguments(&mut self, args: &[CallArg<'_>]) -> Result {
        self.push("(");
        for (index, arg) in args.iter().enumerate() {
            self.push_comma_before(index);
            let value = match arg {
                CallArg::Pos(value) => value,
                CallArg::Kwarg(name, value) => {
                    self.push(name);
                    self.push("=");
                    value
                }
                CallArg::PosSplat(value) => {
                    self.push("*");
                    value
                }
                CallArg::KwargSplat(value) => {
                    self.push("**");
                    value
                }
            };
            self.write_expr(value, Precedence::If)?;
        }
        self.push(")");
        Ok(())
    }

    /// Writes a chain of filters and its operand. In a tag that takes filters, there is no operand.
    pub(super) fn write_filters(&mut self, expr: &Expr<'_>) -> Result {
        let Expr::Filter(filter) = expr else { return self.write_expr(expr, Precedence::Filter) };
        check_implemented(filter.name, filter.span())?;

        if let Some(operand) = &filter.expr {
            self.write_filters(operand)?;
            self.push("|");
        }
        self.push(filter.name);
        self.write_arguments(&filter.args)
    }
}

/// Returns the precedence that an expression has once it is translated.
fn precedence(expr: &Expr<'_>) -> Precedence {
    match expr {
        Expr::IfExpr(_) => Precedence::If,
        Expr::BinOp(op) => match op.op {
            BinOpKind::ScOr => Precedence::Or,
            BinOpKind::ScAnd => Precedence::And,
            BinOpKind::Eq | BinOpKind::Ne => Precedence::Compare,
            BinOpKind::Add | BinOpKind::Concat => Precedence::Primary,
            _ => Precedence::Filter,
        },
        Expr::UnaryOp(op) if matches!(op.op, UnaryOpKind::Not) => Precedence::Not,
        Expr::Const(value) if value.value.is_number() => Precedence::Filter,
        Expr::UnaryOp(_) | Expr::Compare(_) | Expr::Filter(_) | Expr::Test(_) | Expr::Slice(_) => Precedence::Filter,
        Expr::GetAttr(attr) if is_method_name(attr.name) => Precedence::Filter,
        Expr::GetItem(item) if !is_plain_key(item) => Precedence::Filter,
        _ => Precedence::Primary,
    }
}

/// True if minijinja looks up this key like Jinja.
fn is_plain_key(item: &GetItem<'_>) -> bool {
    match &item.subscript_expr {
        Expr::Const(key) => match key.value.as_str() {
            Some(name) => !is_method_name(name),
            None => key.value.is_integer(),
        },
        _ => false,
    }
}

/// True if an expression can be evaluated twice without another effect.
fn is_repeatable(expr: &Expr<'_>) -> bool {
    match expr {
        Expr::Var(_) | Expr::Const(_) => true,
        Expr::GetAttr(attr) => is_repeatable(&attr.expr),
        Expr::GetItem(item) => is_repeatable(&item.expr) && is_repeatable(&item.subscript_expr),
        _ => false,
    }
}

/// Refuses the filters of Jinja that are not implemented. Names that Jinja does not know fail when they are evaluated.
fn check_implemented(name: &str, span: Span) -> Result {
    if NOT_IMPLEMENTED.contains(&name) { unsupported(span, name) } else { Ok(()) }
}
