//! Lists the gRPC protocols from their descriptors: methods, fields with their numbers and types, and values of enums.

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet};
use proto::Message as _;

/// Returns an entry for each method, message, field and enum value.
pub(super) fn protocols() -> Vec<String> {
    let files = FileDescriptorSet::decode(proto::DESCRIPTORS).unwrap().file;
    files.iter().flat_map(|file| [services(file), types(file)].concat()).collect()
}

fn services(file: &FileDescriptorProto) -> Vec<String> {
    let stream_prefix = |is_stream: bool| if is_stream { "stream " } else { "" };
    let mut entries = Vec::new();
    for service in &file.service {
        for method in &service.method {
            let path = format!("{}.{}/{}", file.package(), service.name(), method.name());
            let request = format!("{}{}", stream_prefix(method.client_streaming()), &method.input_type()[1..]);
            let response = format!("{}{}", stream_prefix(method.server_streaming()), &method.output_type()[1..]);
            entries.push(format!("rpc {path}({request}) returns {response}"));
        }
    }
    entries
}

/// Returns the messages and enums of a file. The names of types begin with a dot.
fn types(file: &FileDescriptorProto) -> Vec<String> {
    let messages = file.message_type.iter().flat_map(|message_type| message_entries(file.package(), message_type));
    messages.chain(file.enum_type.iter().flat_map(|enum_type| enum_entries(file.package(), enum_type))).collect()
}

fn message_entries(scope: &str, message_type: &DescriptorProto) -> Vec<String> {
    let path = format!("{scope}.{}", message_type.name());
    let mut entries = vec![format!("message {path}")];
    entries
        .extend(message_type.field.iter().map(|field| format!("{path}.{} = {}", field.name(), describe_field(field))));
    entries.extend(message_type.nested_type.iter().flat_map(|nested| message_entries(&path, nested)));
    entries.extend(message_type.enum_type.iter().flat_map(|nested| enum_entries(&path, nested)));
    entries
}

/// Returns the number and the type of a field.
fn describe_field(field: &FieldDescriptorProto) -> String {
    let label = match field.label() {
        Label::Repeated => "repeated ",
        _ if field.proto3_optional() => "optional ",
        _ => "",
    };
    let kind = match field.r#type() {
        Type::Message | Type::Enum => field.type_name()[1..].to_owned(),
        kind => kind.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    format!("{} {label}{kind}", field.number())
}

fn enum_entries(scope: &str, enum_type: &EnumDescriptorProto) -> Vec<String> {
    let entry = |value: &prost_types::EnumValueDescriptorProto| {
        format!("enum {scope}.{} {} = {}", enum_type.name(), value.name(), value.number())
    };
    enum_type.value.iter().map(entry).collect()
}
