//! Tests the option for system messages, with templates that refuse all, some or none of them.

use conversation::{Input, MessageOptions};

use super::*;
use crate::{Encoder, Options, Sources};

/// Renders `role:content` pairs with a template that refuses a message if `condition` holds for it, as `m`.
fn render(condition: &str, choice: SystemMessage, turns: &str) -> String {
    let check = format!("{{% if {condition} %}}{{{{ raise_exception('no') }}}}{{% endif %}}");
    let template = ["{% for m in messages %}", &check, "{{ m.role }}:{{ m.content }} {% endfor %}"].concat();
    let tokenizer = include_bytes!("../../tests-data/qwen.json").to_vec();
    let encoder = Encoder::new(&Sources { tokenizer, chat_template: Some(template.into()), ..Sources::default() });

    let turns = turns.split(' ').map(|turn| turn.split_once(':').unwrap());
    let input = Input::messages(turns.map(|(role, text)| Message::new(Role::from_name(role).unwrap(), text)).collect());
    let options = Options {
        messages: MessageOptions { system_message: Some(choice), ..MessageOptions::default() },
        ..Options::default()
    };
    let text = encoder.unwrap().render(&input, &options).remove(0);
    text.map_or_else(|error| error.to_string(), |text| text.trim_end().replace(SEPARATOR, "+"))
}

const ALL: &str = "m.role in ['system', 'developer']";

#[test]
fn refused_system_messages_are_joined_or_dropped() {
    for (condition, turns, joined, dropped) in [
        (ALL, "system:s user:u assistant:a", "user:s+u assistant:a", "user:u assistant:a"),
        (ALL, "system:s developer:d user:u assistant:a", "user:s+d+u assistant:a", "user:u assistant:a"),
        (ALL, "system: user:u assistant:a", "user:u assistant:a", "user:u assistant:a"),
        (ALL, "user:u system:s assistant:a", "user:u+s assistant:a", "user:u assistant:a"),
        (ALL, "system:s assistant:a", "user:s assistant:a", "assistant:a"),
        (
            "m.role == 'system' and not loop.first",
            "system:s system:t user:u assistant:a",
            "system:s user:t+u assistant:a",
            "system:s user:u assistant:a",
        ),
        ("false", "system:s user:u assistant:a", "system:s user:u assistant:a", "system:s user:u assistant:a"),
    ] {
        assert_eq!(render(condition, SystemMessage::Join, turns), joined);
        assert_eq!(render(condition, SystemMessage::Drop, turns), dropped);
    }
}

#[test]
fn a_refusal_names_the_option_only_if_it_helps() {
    let turns = "system:s user:u tool:t assistant:a";
    assert!(render(ALL, SystemMessage::Refuse, turns).contains("no; set system_message (--system-message) to join"));
    for choice in [SystemMessage::Refuse, SystemMessage::Join] {
        assert_eq!(render("m.role == 'tool'", choice, turns), "the chat template refuses the conversation: no");
    }
}
