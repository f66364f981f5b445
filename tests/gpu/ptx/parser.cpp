// Parses the text of PTX. The tables at the top list all that the interpreter knows.
#include "parser.h"

#include <set>

#include "violation.h"

namespace ptx {
namespace {

using std::string;

const std::map<string, Opcode> OPCODES{
    {"abs", Opcode::ABS}, {"add", Opcode::ADD}, {"and", Opcode::AND}, {"bar", Opcode::BAR}, {"bfi", Opcode::BFI},
    {"bra", Opcode::BRA}, {"copysign", Opcode::COPYSIGN}, {"cp", Opcode::CP}, {"cvt", Opcode::CVT},
    {"cvta", Opcode::CVTA}, {"div", Opcode::DIV}, {"ex2", Opcode::EX2}, {"fma", Opcode::FMA}, {"ld", Opcode::LD},
    {"ldmatrix", Opcode::LDMATRIX}, {"mad", Opcode::MAD}, {"max", Opcode::MAX}, {"min", Opcode::MIN},
    {"mma", Opcode::MMA}, {"mov", Opcode::MOV}, {"mul", Opcode::MUL}, {"neg", Opcode::NEG}, {"not", Opcode::NOT},
    {"or", Opcode::OR}, {"rcp", Opcode::RCP}, {"rem", Opcode::REM}, {"ret", Opcode::RET}, {"selp", Opcode::SELP},
    {"setp", Opcode::SETP}, {"shfl", Opcode::SHFL}, {"shl", Opcode::SHL}, {"shr", Opcode::SHR},
    {"sqrt", Opcode::SQRT}, {"st", Opcode::ST}, {"sub", Opcode::SUB}, {"xor", Opcode::XOR},
};

const std::map<string, u32> MODIFIERS{
    {"rn", RN}, {"rz", RZ}, {"rm", RM}, {"rni", RNI}, {"sat", SAT}, {"approx", APPROX}, {"ftz", FTZ},
    {"lo", LO}, {"wide", WIDE},
    {"eq", EQUAL}, {"ne", LESS | GREATER}, {"lt", LESS}, {"le", LESS | EQUAL}, {"gt", GREATER}, {"ge", GREATER | EQUAL},
    {"equ", EQUAL | UNORDERED}, {"neu", LESS | GREATER | UNORDERED}, {"ltu", LESS | UNORDERED},
    {"leu", LESS | EQUAL | UNORDERED}, {"gtu", GREATER | UNORDERED}, {"geu", GREATER | EQUAL | UNORDERED},
    {"param", PARAM}, {"shared", SHARED}, {"local", LOCAL}, {"commit_group", COMMIT_GROUP}, {"wait_group", WAIT_GROUP},
    {"trans", TRANS}, {"warp", WARP}, {"aligned", ALIGNED}, {"m16n8k8", HALF_DEPTH},
};

// Parts of names that are hints, follow from the operands, or name the only form of an instruction that is implemented.
const std::set<string> IMPLIED_MODIFIERS{
    "global", "to", "nc", "uni", "v2", "v4", "sync", "bfly", "async", "cg", "m8n8", "x4", "m16n8k16", "row", "col",
};

const std::map<string, Type> TYPES{
    {"pred", {Type::UNSIGNED, 1}},
    {"b16", {Type::UNSIGNED, 16}}, {"b32", {Type::UNSIGNED, 32}}, {"b64", {Type::UNSIGNED, 64}},
    {"u16", {Type::UNSIGNED, 16}}, {"u32", {Type::UNSIGNED, 32}}, {"u64", {Type::UNSIGNED, 64}},
    {"s16", {Type::SIGNED, 16}}, {"s32", {Type::SIGNED, 32}}, {"s64", {Type::SIGNED, 64}},
    {"f32", {Type::FLOAT, 32}}, {"f64", {Type::FLOAT, 64}},
    {"f16", {Type::F16, 16}}, {"f16x2", {Type::F16, 32}}, {"bf16", {Type::BF16, 16}}, {"bf16x2", {Type::BF16, 32}},
};

const std::map<string, int> SPECIAL_REGISTER_NAMES{
    {"%tid.x", THREAD_X}, {"%ntid.x", THREADS_X}, {"%ctaid.x", BLOCK_X}, {"%ctaid.y", BLOCK_Y},
};

constexpr char PUNCTUATION[] = " \t,;:=(){}[]";

// Returns the parts of a text that are not empty.
std::vector<string> split(const string& text, const char* separators) {
    std::vector<string> parts;
    for (size_t start = 0; (start = text.find_first_not_of(separators, start)) != string::npos;) {
        parts.push_back(text.substr(start, text.find_first_of(separators, start) - start));
        start += parts.back().size();
    }
    return parts;
}

bool contains(const string& text, const char* part) { return text.find(part) != string::npos; }
bool starts_with(const string& text, const char* prefix) { return text.rfind(prefix, 0) == 0; }

// Returns an instruction without operands for a name such as "fma.rn.f32".
Instruction parse_name(const string& name) {
    const auto parts = split(name, ".");
    if (!OPCODES.count(parts[0])) throw Violation("unknown instruction " + name);

    Instruction instruction;
    instruction.opcode = OPCODES.at(parts[0]);
    for (auto part = parts.begin() + 1; part != parts.end(); ++part) {
        if (MODIFIERS.count(*part)) {
            instruction.modifiers |= MODIFIERS.at(*part);
        } else if (TYPES.count(*part)) {
            instruction.types.push_back(TYPES.at(*part));
        } else if (!IMPLIED_MODIFIERS.count(*part)) {
            throw Violation("unknown instruction " + name);
        }
    }
    return instruction;
}

// Parses the lines of one kernel, after the line with its name.
class KernelParser {
  public:
    explicit KernelParser(const Program& program) : program_(program) {}

    void add_line(const string& line, int number) {
        const auto words = split(line, PUNCTUATION);
        if (words.empty()) return;

        if (words[0] == ".param") {
            kernel_.argument_bytes = std::stoul(words.back());
        } else if (words[0] == ".maxntid") {
            kernel_.max_threads = std::stoul(words[1]);
        } else if (words[0][0] == '$') {
            labels_[words[0]] = kernel_.instructions.size();
        } else {
            for (const string& statement : split(line, ";")) add_statement(statement, number);
        }
    }

    Kernel finish() {
        for (const auto& [index, label] : branches_) kernel_.instructions[index].target = labels_.at(label);
        kernel_.registers = registers_.size();
        return std::move(kernel_);
    }

  private:
    // Adds "[@guard] name operands". Only registers whose names lack a "%" need their declaration.
    void add_statement(const string& statement, int line) {
        const auto words = split(statement, PUNCTUATION);
        for (size_t i = 2; i < words.size() && words[0] == ".reg"; i++) {
            if (words[i][0] != '%') registers_.emplace(words[i], registers_.size());
        }
        if (words.empty() || words[0][0] == '.') return;

        const bool is_guarded = words[0][0] == '@';
        const string& name = words[is_guarded];
        Instruction instruction = parse_name(name);
        instruction.line = line;
        if (is_guarded) {
            instruction.guard = {parse_value(words[0].substr(words[0].find('%')))};
            instruction.is_guard_negated = words[0][1] == '!';
        }

        if (instruction.opcode == Opcode::BRA) {
            branches_[kernel_.instructions.size()] = words.back();
        } else {
            parse_operands(statement.substr(statement.find(name) + name.size()), instruction);
        }
        kernel_.instructions.push_back(std::move(instruction));
    }

    void parse_operands(const string& text, Instruction& instruction) {
        bool is_in_braces = false;
        for (const string& piece : split(text, ",")) {
            const auto names = split(piece, " \t{}[]|+");
            if (names.empty()) continue;

            if (!is_in_braces) instruction.operands.emplace_back();
            Operand& operand = instruction.operands.back();
            operand.push_back(parse_value(names[0]));
            if (contains(piece, "|")) operand.push_back(parse_value(names[1]));
            if (contains(piece, "+")) instruction.address_offset = std::stoll(names[1]);
            is_in_braces = (is_in_braces || contains(piece, "{")) && !contains(piece, "}");
        }
    }

    Value parse_value(const string& text) {
        if (text[0] == '%' || registers_.count(text)) {
            if (contains(text, ".") && !registers_.count(text)) throw Violation("unknown special register " + text);
            return {false, registers_.emplace(text, registers_.size()).first->second};
        }

        const auto [constant, is_new] = constants_.emplace(parse_constant(text), constants_.size());
        if (is_new) kernel_.constants.emplace_back().fill(constant->first);
        return {true, constant->second};
    }

    u64 parse_constant(const string& text) const {
        if (starts_with(text, "0f") || starts_with(text, "0d")) return std::stoull(text.substr(2), nullptr, 16);
        if (isdigit(text[0]) || text[0] == '-') return std::stoull(text, nullptr, 0);
        if (text == "shared") return SHARED_BASE;
        if (program_.tables.count(text)) return reinterpret_cast<u64>(program_.tables.at(text).data());

        // a kernel has one parameter and one local array, each at the start of its address space
        if (contains(text, "_param_0") || starts_with(text, "__local_depot")) return 0;
        throw Violation("unknown operand " + text);
    }

    const Program& program_;
    Kernel kernel_;
    std::map<string, int> registers_ = SPECIAL_REGISTER_NAMES;
    std::map<u64, int> constants_;
    std::map<string, int> labels_;
    std::map<size_t, string> branches_;  // the label of each branch, by its index
};

// Adds ".global .align 4 .b8 NAME[SIZE] = {BYTES};".
void add_table(const string& line, Program& program) {
    constexpr size_t TYPE = 3, NAME = 4, FIRST_BYTE = 6;
    const auto words = split(line, PUNCTUATION);
    if (words.size() <= FIRST_BYTE || words[TYPE] != ".b8") throw Violation("unknown kind of global variable: " + line);

    auto& table = program.tables[words[NAME]];
    for (size_t i = FIRST_BYTE; i < words.size(); i++) table.push_back(std::stoi(words[i]));
}

// Parses the kernel that begins in the line `index`, and moves `index` to its last line.
Kernel parse_kernel(const std::vector<string>& lines, size_t& index, const Program& program) {
    KernelParser parser(program);
    while (index + 1 < lines.size() && entry_name(lines[index + 1]).empty()) {
        index++;
        try {
            parser.add_line(lines[index].substr(0, lines[index].find("//")), index + 1);
        } catch (const Violation& violation) {
            throw Violation("line " + std::to_string(index + 1) + ": " + violation.what());
        }
    }
    return parser.finish();
}

}  // namespace

string entry_name(const string& line) {
    return starts_with(line, ".visible .entry ") ? split(line, PUNCTUATION)[2] : "";
}

Program parse(const std::vector<string>& lines) {
    Program program;
    for (size_t index = 0; index < lines.size(); index++) {
        if (starts_with(lines[index], ".global")) add_table(lines[index], program);

        const string name = entry_name(lines[index]);
        if (!name.empty()) program.kernels[name] = parse_kernel(lines, index, program);
    }
    return program;
}

}  // namespace ptx
