// The instructions that compute a lane's registers from its other registers.
#pragma once

#include "warp.h"

namespace ptx {

void compute(const Execution& execution);

}  // namespace ptx
