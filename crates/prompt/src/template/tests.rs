//! Tests the variables, the probes and the errors of chat templates. The encoder's tests compare valid templates with
//! transformers, and crates/jinja tests the language.

use super::*;
use crate::config::Sources;

fn compile(source: &str) -> Result<ChatTemplate, Error> {
    let config = json!({"chat_template": source, "bos_token": {"content": "<s>"}, "eos_token": "</s>"});
    let sources = Sources { tokenizer_config: Some(config.to_string().into_bytes()), ..Sources::default() };
    let config = Config::new(&sources)?;
    ChatTemplate::new(&config, Date::default()).map(Option::unwrap)
}

fn render(source: &str) -> Result<String, ItemErrorKind> {
    let messages = [json!({"role": "user", "content": "hi"}), json!({"role": "assistant", "content": "<b>"})];
    compile(source).unwrap().render(&messages)
}

fn check(source: &str, expected: &str) {
    assert_eq!(render(source).as_deref(), Ok(expected), "{source}");
}

#[test]
fn template_variables_match_transformers() {
    check("{{ bos_token }}{{ eos_token }}{{ add_generation_prompt }}{{ tools is none }}", "<s></s>FalseTrue");
    check("{{ documents is none }}{{ pad_token is defined }}{{ date_string is defined }}", "TrueFalseFalse");
    check("{% set bos_token = 'x' %}{{ bos_token }}", "x");
}

#[test]
fn raise_exception_refuses_the_conversation() {
    assert_eq!(render("{{ raise_exception('no: <x>') }}"), Err(ItemErrorKind::Refused("no: <x>".to_owned())));
}

#[test]
fn a_template_that_fails_its_probe_is_reported_but_still_used() {
    let failure = |source: &str| compile(source).unwrap().failure().map(str::to_owned);
    let prefix = "it failed on the test conversations: ";
    assert!(failure("{{ missing.name }}").unwrap().starts_with(&format!("{prefix}undefined value")));
    assert_eq!(failure("{{ raise_exception('no') }}").unwrap(), format!("{prefix}no"));
    assert_eq!(failure("{% if messages[0].role == 'system' %}{{ raise_exception('no') }}{% endif %}"), None);

    let needs_names = "{% for m in messages %}{{ m.name.upper() }}: {{ m.content }}{% endfor %}";
    assert!(failure(needs_names).is_some());

    let template = compile(needs_names).unwrap();
    let with_name = template.render(&[json!({"role": "user", "name": "ann", "content": "hi"})]);
    assert_eq!(with_name.as_deref(), Ok("ANN: hi"));
    let without_name = template.render(&[json!({"role": "user", "content": "hi"})]);
    assert!(matches!(without_name, Err(ItemErrorKind::TemplateFailed(_))), "{without_name:?}");
}

#[test]
fn roles_whose_content_the_template_reads_in_parts_are_detected() {
    let roles = |source: &str| compile(source).unwrap().roles_with_parts;

    let all_roles = "{% for m in messages %}{% if m.content is string %}{{ m.content }}{% else %}{% for p in m.content %}{{ p.text | trim }}{% endfor %}{% endif %}{% endfor %}";
    assert_eq!(roles(all_roles), Role::ALL);

    assert_eq!(roles("{% for m in messages %}{{ m.content }}{% endfor %}"), []);
    assert_eq!(roles("{% for m in messages %}{{ m.content | trim }}{% endfor %}"), []);
    assert_eq!(roles("{% for m in messages %}{{ m.content | tojson }}{% endfor %}"), []);

    let only_user = "{% for m in messages %}{% if m.role == 'user' and m.content is not string %}{{ m.content | map(attribute='text') | join }}{% else %}{{ m.content }}{% endif %}{% endfor %}";
    assert_eq!(roles(only_user), [Role::User]);
}

#[test]
fn a_template_that_does_not_compile_names_its_file() {
    for source in
        ["{% if %}", "{{ ", "{% for x in y %}", "{{ x | nosuchfilter }}", "{% generation %}", "{% nosuchtag %}"]
    {
        match compile(source) {
            Err(Error::Template { file, .. }) => assert_eq!(file, "tokenizer_config.json"),
            Ok(template) => assert!(matches!(template.render(&[]), Err(ItemErrorKind::TemplateFailed(_))), "{source}"),
            Err(other) => panic!("{source}: {other}"),
        }
    }
}
