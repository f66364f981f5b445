//! Translates statements. It also tracks loops, scopes and assignments, to refuse those that minijinja would treat
//! differently than Jinja.

use minijinja::machinery::Span;
use minijinja::machinery::ast::{Expr, ForLoop, IfCond, Macro, Set, SetBlock, Spanned, Stmt, WithBlock};

use super::expression::Precedence;
use super::{LoopState, Result, Translator, unsupported};

impl Translator {
    fn write_statements(&mut self, statements: &[Stmt<'_>]) -> Result {
        statements.iter().try_for_each(|statement| self.write_statement(statement))
    }

    /// Writes statements in their own scope, as Jinja does. `break` and `continue` cannot leave it.
    fn write_scope(&mut self, name: &'static str, statements: &[Stmt<'_>]) -> Result {
        self.push("{% with %}");
        let outer_scope = self.loops.last_mut().map(|enclosing| enclosing.open_scope.replace(name));
        self.scope_depth += 1;
        self.write_statements(statements)?;
        self.scope_depth -= 1;
        if let (Some(enclosing), Some(outer_scope)) = (self.loops.last_mut(), outer_scope) {
            enclosing.open_scope = outer_scope;
        }
        self.push("{% endwith %}");
        Ok(())
    }

    pub(super) fn write_statement(&mut self, statement: &Stmt<'_>) -> Result {
        match statement {
            Stmt::Template(template) => self.write_statements(&template.children),
            Stmt::EmitRaw(raw) => {
                // a brace in the text could start a tag in the translation, so such a text becomes a string literal
                if raw.raw.contains('{') {
                    self.open_tag("{{ ", raw.span());
                    self.write_string(raw.raw);
                    self.push(" }}");
                } else {
                    self.push(raw.raw);
                }
                Ok(())
            }
            Stmt::EmitExpr(emit) => {
                self.open_tag("{{ ", emit.span());
                self.write_expr(&emit.expr, Precedence::If)?;
                self.push(" }}");
                Ok(())
            }
            Stmt::ForLoop(for_loop) => self.write_for(for_loop),
            Stmt::IfCond(cond) => {
                self.open_tag("{% if ", cond.span());
                self.write_if(cond)
            }
            Stmt::WithBlock(with) => self.write_with(with),
            Stmt::Set(set) => self.write_set(set),
            Stmt::SetBlock(set) => self.write_set_block(set),
            Stmt::FilterBlock(filter) => {
                self.open_tag("{% filter ", filter.span());
                self.write_filters(&filter.filter)?;
                self.push(" %}");
                self.write_scope("filter", &filter.body)?;
                self.push("{% endfilter %}");
                Ok(())
            }
            Stmt::Macro(definition) => {
                self.open_tag("{% macro ", definition.span());
                self.push(definition.name);
                self.write_signature(definition)?;
                self.write_macro_body(definition)?;
                self.push("{% endmacro %}");
                Ok(())
            }
            Stmt::CallBlock(block) => {
                self.open_tag("{% call", block.macro_decl.span());
                self.write_signature(&block.macro_decl)?;
                self.push(" ");
                self.write_call(&block.call)?;
                self.write_macro_body(&block.macro_decl)?;
                self.push("{% endcall %}");
                Ok(())
            }
            Stmt::Continue(tag) => self.write_loop_control(tag.span(), "continue"),
            Stmt::Break(tag) => self.write_loop_control(tag.span(), "break"),
            Stmt::AutoEscape(tag) => unsupported(tag.span(), "autoescape"),
            Stmt::Do(tag) => Err(format!("line {}: transformers does not support the do tag", tag.span().start_line)),
        }
    }

    fn write_with(&mut self, with: &Spanned<WithBlock<'_>>) -> Result {
        self.open_tag("{% with ", with.span());
        for (index, (target, value)) in with.assignments.iter().enumerate() {
            self.push_comma_before(index);
            self.write_target(target)?;
            self.push(" = ");
            self.write_expr(value, Precedence::If)?;
        }
        self.push(" %}");
        self.write_scope("with or generation", &with.body)?;
        self.push("{% endwith %}");
        Ok(())
    }

    fn write_set(&mut self, set: &Spanned<Set<'_>>) -> Result {
        // a macro captures only the outer variables that it reads, so read this one
        if self.macro_depth > 0
            && let Expr::GetAttr(attr) = &set.target
        {
            self.push("{% if ");
            self.write_target(&attr.expr)?;
            self.push(" %}{% endif %}");
        }

        self.open_tag("{% set ", set.span());
        self.write_target(&set.target)?;
        self.push(" = ");
        self.write_expr(&set.expr, Precedence::If)?;
        self.push(" %}");
        self.record_assignment(&set.target)
    }

    fn write_set_block(&mut self, set: &Spanned<SetBlock<'_>>) -> Result {
        self.open_tag("{% set ", set.span());
        self.write_target(&set.target)?;
        if let Some(filter) = &set.filter {
            self.push(" | ");
            self.write_filters(filter)?;
        }
        self.push(" %}");
        self.write_scope("set", &set.body)?;
        self.push("{% endset %}");
        self.record_assignment(&set.target)
    }

    /// Records the names that are assigned. If a template sets a caller's variable after a loop or macro that reads it,
    /// Jinja treats the variable as undefined there. Such templates are refused.
    fn record_assignment(&mut self, target: &Expr<'_>) -> Result {
        match target {
            Expr::List(list) => list.items.iter().try_for_each(|item| self.record_assignment(item)),
            Expr::Var(var) => {
                if let Some(enclosing) = self.loops.last_mut() {
                    enclosing.assigned_names.insert(var.id.to_owned());
                }

                let is_unconditional = self.macro_depth + self.scope_depth + self.branch_depth == 0;
                let was_read_in_scope = self.scoped_reads.contains(var.id) && !self.top_level_names.contains(var.id);
                let is_from_caller = self.caller_variables.iter().any(|name| name == var.id);
                if is_unconditional && was_read_in_scope && is_from_caller {
                    return unsupported(var.span(), &format!("{}, set after a loop or macro that reads it,", var.id));
                }

                if self.macro_depth + self.scope_depth == 0 {
                    self.top_level_names.insert(var.id.to_owned());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn write_for(&mut self, for_loop: &Spanned<ForLoop<'_>>) -> Result {
        if !for_loop.else_body.is_empty() && has_loop_control(&for_loop.body) {
            return unsupported(for_loop.span(), "a loop with else that has break or continue");
        }

        self.open_tag("{% for ", for_loop.span());
        self.write_target(&for_loop.target)?;
        self.push(" in ");
        self.write_iterable(&for_loop.iter)?;
        if let Some(filter) = &for_loop.filter_expr {
            self.push(" if ");
            self.write_expr(filter, Precedence::Or)?;
        }
        self.push(if for_loop.recursive { " recursive %}" } else { " %}" });

        self.loops.push(LoopState::default());
        self.scope_depth += 1;
        self.write_statements(&for_loop.body)?;
        self.scope_depth -= 1;

        let state = self.loops.pop().unwrap_or_default();
        if let Some(name) = state.assigned_names.intersection(&state.macro_reads).next() {
            return unsupported(for_loop.span(), &format!("a macro in a loop that reads {name}, which the loop sets,"));
        }

        if !for_loop.else_body.is_empty() {
            self.push("{% else %}");
            self.write_scope("else", &for_loop.else_body)?;
        }
        self.push("{% endfor %}");
        Ok(())
    }

    /// Writes the rest of an `if` or `elif` tag after its name, and the branches.
    fn write_if(&mut self, cond: &IfCond<'_>) -> Result {
        self.write_expr(&cond.expr, Precedence::Or)?;
        self.push(" %}");

        self.branch_depth += 1;
        self.write_statements(&cond.true_body)?;
        self.branch_depth -= 1;

        match cond.false_body.as_slice() {
            [] => {}
            [Stmt::IfCond(next_branch)] => {
                self.open_tag("{% elif ", next_branch.span());
                return self.write_if(next_branch);
            }
            body => {
                self.push("{% else %}");
                self.branch_depth += 1;
                self.write_statements(body)?;
                self.branch_depth -= 1;
            }
        }
        self.push("{% endif %}");
        Ok(())
    }

    /// Writes `break` or `continue`.
    fn write_loop_control(&mut self, span: Span, tag: &str) -> Result {
        match self.loops.last() {
            Some(LoopState { open_scope: None, .. }) => {
                self.push(&format!("{{% {tag} %}}"));
                Ok(())
            }
            Some(LoopState { open_scope: Some(scope), .. }) => unsupported(span, &format!("{tag} inside {scope}")),
            None => Err(format!("line {}: {tag} outside of a loop", span.start_line)),
        }
    }

    /// Writes the parameters. Defaults are set in the body, where they can use the parameters before them.
    fn write_signature(&mut self, definition: &Macro<'_>) -> Result {
        self.push("(");
        for (index, argument) in definition.args.iter().enumerate() {
            self.push_comma_before(index);
            self.write_target(argument)?;
        }
        self.push(")");
        Ok(())
    }

    /// Closes the tag that starts a macro, and writes the defaults of its parameters and its statements.
    fn write_macro_body(&mut self, definition: &Macro<'_>) -> Result {
        self.push(" %}");

        // loops outside of the macro are not visible inside
        let outer_loops = std::mem::take(&mut self.loops);
        let outer_reads = std::mem::take(&mut self.macro_reads);
        self.macro_depth += 1;

        let first_with_default = definition.args.len() - definition.defaults.len();
        for (argument, default) in definition.args[first_with_default..].iter().zip(&definition.defaults) {
            self.push("{% if ");
            self.write_target(argument)?;
            self.push(" is undefined() %}{% set ");
            self.write_target(argument)?;
            self.push(" = ");
            self.write_expr(default, Precedence::If)?;
            self.push(" %}{% endif %}");
        }

        self.write_statements(&definition.body)?;
        self.macro_depth -= 1;

        self.loops = outer_loops;
        if let Some(enclosing) = self.loops.last_mut() {
            enclosing.macro_reads.extend(self.macro_reads.iter().cloned());
        }
        self.macro_reads.extend(outer_reads);
        Ok(())
    }

    /// Writes the left side of an assignment, or the variables of a loop.
    fn write_target(&mut self, target: &Expr<'_>) -> Result {
        match target {
            Expr::Var(var) => self.push(var.id),
            Expr::GetAttr(attr) => {
                self.write_target(&attr.expr)?;
                self.push(".");
                self.push(attr.name);
            }
            Expr::List(list) => {
                for (index, item) in list.items.iter().enumerate() {
                    self.push_comma_before(index);
                    let is_nested = matches!(item, Expr::List(_));
                    self.push(if is_nested { "(" } else { "" });
                    self.write_target(item)?;
                    self.push(if is_nested { ")" } else { "" });
                }
                self.push(if list.items.len() == 1 { "," } else { "" });
            }
            other => return unsupported(other.span(), "such a target"),
        }
        Ok(())
    }
}

/// True if a loop's body contains `break` or `continue` for this loop.
fn has_loop_control(body: &[Stmt<'_>]) -> bool {
    body.iter().any(|statement| match statement {
        Stmt::Break(_) | Stmt::Continue(_) => true,
        Stmt::IfCond(cond) => has_loop_control(&cond.true_body) || has_loop_control(&cond.false_body),
        _ => false,
    })
}
