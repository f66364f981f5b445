//! Tests invalid and hostile templates, the fixed date, and the tags that transformers adds.

mod random;

use proptest::prelude::*;
use serde_json::json;

use super::*;

fn compile(source: &str) -> Result<Template, CompileError> {
    let globals = Map::from_iter([("tools".to_owned(), Json::Null)]);
    Template::compile(
        source,
        &CompileOptions { globals, variable_names: vec!["messages".to_owned()], date: Date::default() },
    )
}

fn render(source: &str) -> Result<String, RenderError> {
    let messages = json!([{"role": "user", "content": "hi"}, {"role": "assistant", "content": "<b>"}]);
    compile(source).unwrap().render(&json!({"messages": messages}))
}

fn check(source: &str, expected: &str) {
    assert_eq!(render(source).as_deref(), Ok(expected), "{source}");
}

/// Reports that a test is skipped because a tool is missing. In CI the test fails: `scripts/deps.sh` installs the
/// tools.
#[expect(clippy::disallowed_methods, reason = "CI sets this variable")]
fn skip(reason: &str) {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{reason}");
    eprintln!("SKIPPED: {reason}");
}

#[test]
fn one_trailing_newline_is_removed() {
    check("a\n", "a");
    check("a\n\n", "a\n");
}

#[test]
fn nothing_is_escaped_for_html() {
    check("{{ messages[1].content }}{{ messages[1] | tojson }}", "<b>{\"role\": \"assistant\", \"content\": \"<b>\"}");
}

#[test]
fn undefined_values_are_as_lenient_as_in_jinja() {
    check(
        "{{ missing }}|{{ messages[0].name }}|{% for x in missing %}x{% endfor %}{{ missing is defined }}",
        "||False",
    );
    assert!(matches!(render("{{ missing.name }}"), Err(RenderError::Failed(_))));
    assert!(matches!(render("{{ 'a' + missing }}"), Err(RenderError::Failed(_))));
}

#[test]
fn sorting_is_stable_and_refuses_keys_without_an_order() {
    check("{{ ['b', 'A', 'B', 'a', 'c'] | sort | join }}", "AabBc");
    check("{{ ['b', 'A', 'B', 'a', 'c'] | sort(reverse=true) | join }}", "cbBAa");

    for (other, problem) in [("'a'", "not supported between"), ("'nan' | float", "NaN cannot be sorted")] {
        let item = |index: usize| if index % 3 == 1 { other.to_owned() } else { (index * 37 % 101).to_string() };
        let items: Vec<_> = (0..100).map(item).collect();
        let error = render(&format!("{{{{ [{}] | sort }}}}", items.join(", "))).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn the_date_is_the_one_that_was_set() {
    let options = CompileOptions { date: "2025-01-09".parse().unwrap(), ..CompileOptions::default() };
    let template = Template::compile("{{ strftime_now('%d %b %Y %-d %A %H:%M') }}", &options).unwrap();
    assert_eq!(template.render(&json!({})).as_deref(), Ok("09 Jan 2025 9 Thursday 00:00"));

    check("{{ strftime_now('%d %b %Y') }}", "26 Jul 2024");
    assert_eq!(Date::default().to_string(), "2024-07-26");

    for invalid in ["", "26 Jul 2024", "2024-02-30", "2024-07-26x"] {
        assert!(invalid.parse::<Date>().is_err(), "{invalid}");
    }
    assert!(matches!(render("{{ strftime_now('%Q%') }}"), Err(RenderError::Failed(_))));
}

#[test]
fn raise_exception_messages_are_passed_on_unchanged() {
    let assert_raises = |source| assert_eq!(render(source), Err(RenderError::Raised("no: <x>".to_owned())), "{source}");
    assert_raises("{{ raise_exception('no: <x>') }}");
    assert_raises("{% macro f() %}{{ raise_exception('no: <x>') }}{% endmacro %}{{ f() }}");
    assert_raises(
        "{% for m in messages %}{% generation %}{{ raise_exception('no: <x>') }}{% endgeneration %}{% endfor %}",
    );
}

#[test]
fn generation_tags_have_a_scope_and_no_text() {
    check("{% set x = 1 %}{%- generation -%} {% set x = 2 %}{{ x }} {%- endgeneration %}{{ x }}", "21");
    check("{% generation %}\na\n{% endgeneration %}\nb", "a\nb");
    check(
        "{{ '{% generation %}' }}{# {% generation %} #}{% raw %}{% generation %}{% endraw %}",
        "{% generation %}{% generation %}",
    );
    check("{{ \"a'\\\"%}\" }}{% generation %}b{% endgeneration %}", "a'\"%}b");
}

#[test]
fn line_ends_of_the_source_are_line_feeds() {
    check("a\r\n{% if true %}\r\nb\r{{ 'c\r\nd' }}{{ 'e\\r' }}{% endif %}\r\n", "a\nb\nc\nde\r");
}

#[test]
fn unsupported_jinja_constructs_are_refused_with_their_line() {
    for (source, message) in [
        ("\n{% include 'x' %}", "unknown statement include (in chat:2)"),
        ("{% for m in messages %}{% break %}{% else %}x{% endfor %}", "line 1: a loop with else that has break"),
        ("{% for m in messages %}\n{% with a = 1 %}{% break %}{% endwith %}{% endfor %}", "line 2: break inside with"),
        ("{% macro f() %}{{ kwargs }}{% endmacro %}", "line 1: kwargs"),
        ("{{ messages | random }}", "line 1: random"),
        ("{{ messages.__class__ }}", "line 1: __class__"),
        ("\n\n{{ '\\N{BULLET}' }}", "line 3: the escape \\N"),
        ("{% do messages %}", "got variable (in chat:1)"),
        ("{% for m in messages %}{{ tools }}{% endfor %}{% set tools = 1 %}", "line 1: tools, set after a loop"),
        ("{% for m in messages %}{{ loop.cycle() }}{% endfor %}", "line 1: loop.cycle without items"),
    ] {
        let error = compile(source).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(message), "{source}: {error}");
    }
}

#[test]
fn a_long_conversation_is_not_out_of_fuel() {
    let source = "{% for m in messages %}{{ '<' + m.role + '>' + m.content + '\\n' ~ m.content ~ '' }}{% endfor %}";
    let messages = json!([{"role": "user", "content": "x".repeat(16_000_000)}, {"role": "assistant", "content": "y"}]);

    let text = compile(source).unwrap().render(&json!({"messages": messages}));
    assert!(text.is_ok_and(|text| text.len() > 32_000_000));
}

#[test]
fn errors_name_the_line_of_the_template() {
    let result = render(
        "a\n{% if true %}\n\n{% for m in messages %}\n{{ m.content }}{{ m.content.name.x }}{% endfor %}{% endif %}",
    );
    assert!(matches!(&result, Err(RenderError::Failed(message)) if message.contains("chat:5")), "{result:?}");
}

#[test]
fn endless_work_and_endless_memory_are_refused() {
    let nested_loops = "{% for a in range(9999) %}{% for b in range(9999) %}{% for c in range(9999) %}{% endfor %}{% endfor %}{% endfor %}";
    let doubled_text =
        "{% set ns = namespace(x='0123456789') %}{% for i in range(64) %}{% set ns.x = ns.x ~ ns.x %}{% endfor %}";
    let doubled_list =
        "{% set ns = namespace(x=[1]) %}{% for i in range(99) %}{% set ns.x = [ns.x, ns.x] %}{% endfor %}";
    let doubled_json = format!("{doubled_list}{{{{ ns.x | tojson }}}}");
    let recursive_macro = "{% macro f() %}{{ f() }}{% endmacro %}{{ f() }}";
    let repeated_text = "{{ 'x' * 10000000000 }}";

    for source in [nested_loops, doubled_text, recursive_macro, repeated_text, &doubled_json] {
        let result = render(source);
        assert!(matches!(result, Err(RenderError::Failed(_))), "{source}: {:?}", result.map(|text| text.len()));
    }
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let deep = "{% set ns = namespace(x=[1]) %}{% for i in range(1000) %}{% set ns.x = [ns.x] %}{% endfor %}";
    assert_eq!(render(deep).as_deref(), Ok(""));
    assert!(matches!(render(&format!("{deep}{{{{ ns.x | tojson }}}}")), Err(RenderError::Failed(_))));

    for nested in ["(", "[", "{'a':", "not ", "-", "a if b else "] {
        let source = format!("{{{{ {} 1 }}}}", nested.repeat(100_000 / nested.len()));
        let _ = compile(&source);
    }

    assert!(compile(&" ".repeat(MAX_SOURCE_BYTES + 1)).is_err());
    assert!(compile(&"{% if a %}".repeat(10_000)).is_err());
}

proptest! {
    #[test]
    fn no_template_panics(pieces in prop::collection::vec(prop::sample::select(vec![
        "{{", "}}", "{%", "%}", "{#", "#}", "-", " generation ", " endgeneration ", " raw ", " endraw ", "'", "\"", "\\",
        " messages", "[0]", ".content", " | ", "tojson", "trim", "(indent=", "-1", ")", " for m in ", " endfor ", " if ", "é",
        ".split(", "None", "'x'", ".rsplit(' ', 1)", "[::-1]", "[1:]", "strftime_now(", "'%'", "{", "}", "\n",
    ]), 0..24)) {
        let source = pieces.concat();
        if let Ok(template) = compile(&source) {
            let _ = template.render(&json!({"messages": ["x"]}));
        }
    }
}
