// The places of a lane's values in the matrices of mma.m16n8k16, mma.m16n8k8 and ldmatrix.x4.
#pragma once

namespace ptx {

// Each table is indexed by the lane and by the number of its value.
struct Layouts {
    int a[32][8];  // m + 16 k
    int b[32][4];  // n + 8 k
    int c[32][4];  // m + 16 n
    // the same for m16n8k8
    int half_a[32][4];
    int half_b[32][2];
    // 8 x the lane that gives the address of the row + the place in that row
    int load[32][8];
    int transposed_load[32][8];
};

const Layouts& nvidia_layouts();

}  // namespace ptx
