// Adds the declarations of glibc 2.42 that conflict with those of CUDA 13.0, so that `make lint` meets them everywhere.
#include_next <bits/mathcalls.h>

#ifdef __USE_GNU
extern double rsqrt(double) noexcept(true);
extern float rsqrtf(float) noexcept(true);
#endif
