// Plants faults in the text of PTX, so that tests can show that a wrong kernel is noticed.
#pragma once

#include <string>
#include <vector>

namespace ptx {

// Throws a Violation if no fault has this name, or if the fault changes no line.
void plant_fault(const std::string& name, std::vector<std::string>& lines);

}  // namespace ptx
