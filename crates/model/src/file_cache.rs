//! GPUs whose memory the system also uses for its file cache: GH200, GB200, and those with unified memory.
//!
//! The driver counts that cache as used. Weights that were read would then look like another program on the GPU.

/// True if the GPUs of this machine may be such ones. All of them have Arm hosts.
pub const GPUS_MAY_CACHE_FILES: bool = cfg!(target_arch = "aarch64");

/// The end of an error about too little free memory on a GPU.
pub const FILE_CACHE_ADVICE: &str = if GPUS_MAY_CACHE_FILES {
    "; on this host, cached files can count as used memory of the GPU: `dd if=FILE iflag=nocache count=0` frees one"
} else {
    ""
};
