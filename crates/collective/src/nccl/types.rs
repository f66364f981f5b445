//! The types of NCCL's functions, with the names and layouts of nccl.h.

#![expect(non_camel_case_types, non_snake_case, reason = "the names are those of nccl.h")]

use std::ffi::{c_char, c_int, c_uint, c_void};

/// Size of a unique id in bytes.
pub(super) const ID_BYTES: usize = 128;

/// A stream of the driver.
pub(super) type cudaStream_t = *mut c_void;
/// A communicator.
pub(super) type ncclComm_t = *mut c_void;

/// The unique id of a communicator. It is passed by value.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct ncclUniqueId {
    pub(super) internal: [c_char; ID_BYTES],
}

/// The types of numbers that are sent. NCCL never returns one, so the others need no variant.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) enum ncclDataType_t {
    ncclFloat16 = 6,
    ncclFloat32 = 7,
    ncclBfloat16 = 9,
}

/// The configuration of a communicator in NCCL 2.28.
#[repr(C)]
pub(super) struct ncclConfig_t {
    pub(super) size: usize,
    pub(super) magic: c_uint,
    pub(super) version: c_uint,
    pub(super) blocking: c_int,
    pub(super) cgaClusterSize: c_int,
    pub(super) minCTAs: c_int,
    pub(super) maxCTAs: c_int,
    pub(super) netName: *const c_char,
    pub(super) splitShare: c_int,
    pub(super) trafficClass: c_int,
    pub(super) commName: *const c_char,
    pub(super) collnetEnable: c_int,
    pub(super) CTAPolicy: c_int,
    pub(super) shrinkShare: c_int,
    pub(super) nvlsCTAs: c_int,
    pub(super) nChannelsPerNetPeer: c_int,
    pub(super) nvlinkCentricSched: c_int,
}
