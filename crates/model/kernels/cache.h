// The rows on the path of a conversation, which may begin in the pool of the prefix cache, and the kernel that copies
// rows to that pool.
#pragma once

#include "args.h"
#include "machine.h"

constexpr uint32_t NO_PARENT = 0xffffffffu;

// Finds the row of a position on the path to a segment. Positions must not increase between calls.
struct PathCursor {
    const Segment* segments;
    Segment segment;

    DEVICE PathCursor(const Segment* segments, uint32_t number) : segments(segments), segment(segments[number]) {}

    // Moves to the segment that has the position. Returns false if it is before the root.
    DEVICE bool seek(int position) {
        while (position < static_cast<int>(segment.position)) {
            if (segment.parent == NO_PARENT) return false;
            segment = segments[segment.parent];
        }
        return true;
    }

    // Returns the row of a position in the current segment.
    DEVICE int64_t step_row(int position) const {
        return static_cast<int64_t>(segment.row) + position - segment.position;
    }

    // Returns a row of the step, or a CACHED row of the pages before the root.
    DEVICE int64_t row(int position, const uint32_t* pages) {
        if (seek(position)) return step_row(position);
        const int64_t page = pages[segment.pages + position / PAGE_TOKENS];
        return CACHED + page * PAGE_TOKENS + position % PAGE_TOKENS;
    }
};

// Block x is the write, block y the row within its slot. The step has computed all of these rows.
template <class T>
DEVICE void cache_rows(const CacheRowsArgs& args, char*) {
    const CacheWrite write = args.writes[block_x()];
    const int position = static_cast<int>(write.position + 1 - args.rows) + block_y();
    PathCursor cursor(args.segments, write.segment);
    if (!cursor.seek(position)) return;
    const T* from = static_cast<const T*>(args.x) + cursor.step_row(position) * args.stride;
    T* to = static_cast<T*>(args.out) + (write.slot * args.rows + block_y()) * args.width;
    for (int64_t i = thread() * 4; i < args.width; i += threads() * 4) {
        *reinterpret_cast<Four<T>*>(to + i) = *reinterpret_cast<const Four<T>*>(from + i);
    }
}
