//! Tests the fields of adapter_config.json.

use super::*;

fn parse(mut fields: Value) -> std::result::Result<AdapterConfig, String> {
    fields["peft_type"] = json!("LORA");
    AdapterConfig::parse(Path::new("adapter_config.json"), &fields.to_string()).map_err(|error| error.to_string())
}

#[test]
fn patterns_name_a_module_or_the_end_of_its_name() {
    let module = "model.layers.10.self_attn.q_proj";
    let fits = |text: &str| parse(json!({"alpha_pattern": {text: 1}})).unwrap().scale(module, 1) == 1.0;
    for pattern in [
        module,
        "q_proj",
        "self_attn.q_proj",
        "^model.layers.10.self_attn.q_proj$",
        r"layers\.10\.self_attn\.q_proj",
        r"layers\.(9|1\d)\..*",
        "[qk]_proj",
    ] {
        assert!(fits(pattern), "{pattern}");
    }
    for pattern in ["proj", "0.self_attn.q_proj", "k_proj", "model"] {
        assert!(!fits(pattern), "{pattern}");
    }
}

#[test]
fn the_first_pattern_that_fits_decides() {
    let config = |patterns: Value| parse(json!({"lora_alpha": 8, "alpha_pattern": patterns}));
    let both = config(json!({"q_proj": 12, ".*_proj": 4})).unwrap();
    assert_eq!((both.scale("q_proj", 2), both.scale("k_proj", 2), both.scale("score", 2)), (6.0, 2.0, 4.0));
    assert_eq!(config(json!({".*_proj": 4, "q_proj": 12})).unwrap().scale("q_proj", 2), 2.0);
    assert_eq!(config(Value::Null).unwrap().scale("q_proj", 2), 4.0);
    for (patterns, problem) in [(json!({"(q": 1}), "unclosed group"), (json!({"q": "1"}), "expected a number")] {
        let error = config(patterns).unwrap_err();
        assert!(error.contains("alpha_pattern: ") && error.contains(problem), "{error}");
    }
}

#[test]
fn alpha_has_the_default_of_peft() {
    assert_eq!(parse(json!({})).unwrap().scale("q_proj", 2), 4.0);
}

#[test]
fn initializations_that_change_the_base_are_refused() {
    for name in ["pissa", "pissa_niter_4", "olora", "OLoRA", "corda", "astra", "loftq", "lora_ga", "a_later_one"] {
        let error = parse(json!({"init_lora_weights": name})).unwrap_err();
        assert!(error.contains(&format!("init_lora_weights is \"{name}\"")), "{error}");
    }
    for value in json!([true, false, "gaussian", "Gaussian", "eva", "orthogonal", "mica", "nora"]).as_array().unwrap() {
        parse(json!({"init_lora_weights": value})).unwrap();
    }
}

#[test]
fn an_unknown_field_is_refused_unless_it_is_off() {
    for name in ["use_dora", "lora_bias", "kasa_config", "use_bdlora", "arrow_config", "a_later_variant"] {
        assert!(parse(json!({name: true})).unwrap_err().contains(&format!("{name} is true")));
        for off in json!([false, null, [], {}]).as_array().unwrap() {
            parse(json!({name: off})).unwrap();
        }
    }
}

#[test]
fn the_task_or_the_saved_modules_declare_a_head() {
    let declares = |fields| parse(fields).unwrap().declares_head;
    assert!(declares(json!({"task_type": "SEQ_CLS"})) && declares(json!({"modules_to_save": ["score"]})));
    assert!(!declares(json!({"task_type": "CAUSAL_LM", "modules_to_save": ["embed_tokens"]})));
}
