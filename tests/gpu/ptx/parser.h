// Parses PTX as nvcc writes it: one declaration or label a line, and statements that end in their line.
#pragma once

#include <string>
#include <vector>

#include "program.h"

namespace ptx {

// Throws a Violation for instructions, modifiers and operands that the interpreter does not know.
Program parse(const std::vector<std::string>& lines);

// Returns the name of the kernel that begins in this line, or an empty string.
std::string entry_name(const std::string& line);

}  // namespace ptx
