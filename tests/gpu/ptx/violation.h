// The error that ends the interpreter: a kernel has broken a rule of PTX, or uses something that is not implemented.
#pragma once

#include <stdexcept>

namespace ptx {

// Callers add the thread, the line and the kernel to the message as it passes them.
struct Violation : std::runtime_error {
    using std::runtime_error::runtime_error;
};

}  // namespace ptx
