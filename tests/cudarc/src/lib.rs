//! Compares our declarations of CUDA, cuBLASLt and NCCL with those that bindgen has generated for cudarc.
//!
//! `generate.py` writes a test for each function, constant and struct. None loads a library. A function that cudarc
//! lacks, or declares with other pointers or another number of parameters, does not compile.

#![cfg(test)]
#![expect(non_snake_case, reason = "the tests have NVIDIA's names")]

/// cudarc's functions, types and constants under their names in C.
mod theirs {
    pub use cudarc::cublas::sys::cublasOperation_t::*;
    pub use cudarc::cublaslt::sys::{
        cublasComputeType_t::*, cublasLtMatmulAlgoConfigAttributes_t::*, cublasLtMatmulDescAttributes_t::*,
        cublasLtMatmulPreferenceAttributes_t::*, cublasStatus_t::*, cudaDataType_t::*, *,
    };
    pub use cudarc::driver::sys::{
        CUdevice_attribute_enum::*, CUevent_flags_enum::*, CUfunction_attribute_enum::*, CUstream_flags_enum::*,
        cudaError_enum::*, *,
    };
    pub use cudarc::nccl::sys::{ncclDataType_t::*, ncclResult_t::*, *};
}

fn size_of_field<Struct, Field>(_: fn(&Struct) -> &Field) -> usize {
    size_of::<Field>()
}

include!(concat!(env!("OUT_DIR"), "/tests.rs"));
