// The accesses of one launch to global memory, checked for races.
//
// No kernel passes data between threads through global memory, so it is a race if two threads use the same bytes and
// one of them writes. Addresses are those of the host: the fake driver puts an inaccessible page after each allocation.
#pragma once

#include <unordered_map>
#include <vector>

#include "numbers.h"
#include "violation.h"

namespace ptx {

class GlobalMemory {
  public:
    // `thread` counts over all blocks of the launch.
    const uint8_t* read(u32 thread, u64 address, size_t size) {
        return access(address, size, [&](Cell& cell) {
            check_only_user(cell.writer, thread);
            cell.reader = cell.reader == NOBODY || cell.reader == thread ? thread : SEVERAL;
        });
    }

    uint8_t* write(u32 thread, u64 address, size_t size) {
        return access(address, size, [&](Cell& cell) {
            check_only_user(cell.writer, thread);
            check_only_user(cell.reader, thread);
            cell.writer = thread;
        });
    }

  private:
    static constexpr u32 NOBODY = 0xffffffff;
    static constexpr u32 SEVERAL = 0xfffffffe;
    static constexpr size_t CELL_BYTES = 2;  // the smallest number
    static constexpr size_t PAGE_BYTES = 4096;
    static constexpr int ADDRESS_BITS = 48;

    struct Cell {
        u32 writer = NOBODY;
        u32 reader = NOBODY;
    };

    static void check_only_user(u32 user, u32 thread) {
        if (user != NOBODY && user != thread) throw Violation("race: two threads use global memory that one writes");
    }

    template <class Visit>
    uint8_t* access(u64 address, size_t size, Visit visit) {
        if (address & (size - 1)) throw Violation("misaligned address in global memory");
        if (address < PAGE_BYTES || address >> ADDRESS_BITS) throw Violation("invalid address of global memory");

        if (address / PAGE_BYTES != last_page_) {
            last_page_ = address / PAGE_BYTES;
            last_cells_ = pages_.try_emplace(last_page_, PAGE_BYTES / CELL_BYTES).first->second.data();
        }
        Cell* cells = last_cells_ + address % PAGE_BYTES / CELL_BYTES;
        std::for_each(cells, cells + size / CELL_BYTES, visit);
        return reinterpret_cast<uint8_t*>(address);
    }

    std::unordered_map<u64, std::vector<Cell>> pages_;
    // most accesses are to the same page as the one before
    u64 last_page_ = 0;
    Cell* last_cells_ = nullptr;
};

}  // namespace ptx
