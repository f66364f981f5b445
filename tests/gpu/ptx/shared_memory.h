// The shared memory of a block, which checks every access for races.
//
// Two accesses are ordered by a barrier of the block, or by one of the warp if both threads are in it. Clocks count
// these barriers, and each word remembers its last accesses with their clocks.
#pragma once

#include <string>
#include <vector>

#include "program.h"
#include "violation.h"

namespace ptx {

// A thread at the time of an access.
struct Accessor {
    int thread = -1;  // -1 if there was no access
    u32 block_clock = 0;
    u32 warp_clock = 0;

    int warp() const { return thread / WARP_LANES; }

    // Returns true if no barrier is between this access and a later one of another thread.
    bool races_with(const Accessor& later) const {
        if (thread < 0 || thread == later.thread || block_clock != later.block_clock) return false;
        return warp() != later.warp() || warp_clock == later.warp_clock;
    }
};

class SharedMemory {
  public:
    // Forgets all contents, for a new block.
    void reset(size_t bytes) {
        bytes_.resize(bytes);
        words_.assign((bytes + WORD_BYTES - 1) / WORD_BYTES, Word{});
    }

    const uint8_t* read(const Accessor& accessor, u32 address, size_t size) {
        return access(address, size, [&](Word& word) { word.read(accessor); });
    }

    uint8_t* write(const Accessor& accessor, u32 address, size_t size) {
        return access(address, size, [&](Word& word) { word.write(accessor); });
    }

    // Begins a write by cp.async. Every access to these bytes is a race until finish_copy.
    void start_copy(const Accessor& accessor, u32 address, size_t size) {
        access(address, size, [&](Word& word) {
            word.write(accessor);
            word.is_copying = true;
        });
    }

    uint8_t* finish_copy(const Accessor& accessor, u32 address, size_t size) {
        return access(address, size, [&](Word& word) {
            word.is_copying = false;
            word.write(accessor);
        });
    }

  private:
    static constexpr size_t WORD_BYTES = 4;

    struct Word {
        Accessor writer;
        Accessor reader;
        bool is_copying = false;
        bool is_read_by_other_warps = false;  // than the reader's, since the last barrier of the block
        bool is_read_by_other_lanes = false;  // than the reader, since the last barrier of its warp

        void read(const Accessor& accessor) {
            check_last_write(accessor);
            if (writer.thread < 0) throw Violation("shared memory is read before it is written");

            const bool is_same_phase = reader.thread >= 0 && reader.block_clock == accessor.block_clock;
            const bool is_same_warp_phase = is_same_phase && reader.warp_clock == accessor.warp_clock;
            is_read_by_other_warps = is_same_phase && (is_read_by_other_warps || reader.warp() != accessor.warp());
            is_read_by_other_lanes = is_same_warp_phase && (is_read_by_other_lanes || reader.thread != accessor.thread);
            reader = accessor;
        }

        void write(const Accessor& accessor) {
            check_last_write(accessor);

            const bool has_racing_lanes = is_read_by_other_lanes && reader.warp_clock == accessor.warp_clock;
            const bool has_racing_readers =
                reader.block_clock == accessor.block_clock && (is_read_by_other_warps || has_racing_lanes);
            if (has_racing_readers || reader.races_with(accessor)) {
                throw Violation("race: no barrier since another thread read this shared memory");
            }
            writer = accessor;
        }

        void check_last_write(const Accessor& accessor) const {
            if (is_copying) throw Violation("race: shared memory is used before the wait for its cp.async");
            if (writer.races_with(accessor)) {
                throw Violation("race: no barrier since thread " + std::to_string(writer.thread) + " wrote here");
            }
        }
    };

    template <class Visit>
    uint8_t* access(u32 address, size_t size, Visit visit) {
        // an address below the base wraps around, and is then outside
        const size_t offset = static_cast<u32>(address - SHARED_BASE);
        if (offset & (size - 1)) throw Violation("misaligned address in shared memory");
        if (offset + size > bytes_.size()) throw Violation("address outside of shared memory");

        for (size_t i = offset / WORD_BYTES; i <= (offset + size - 1) / WORD_BYTES; i++) visit(words_[i]);
        return &bytes_[offset];
    }

    std::vector<uint8_t> bytes_;
    std::vector<Word> words_;
};

}  // namespace ptx
